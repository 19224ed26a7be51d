//! `localcluster clean`: removes the directory of a stopped cluster.

use crate::cluster::{Cluster, LOCK_FILE, STATE_FILE, TLS_DIR};
use crate::failure::Failure;
use crate::process::ProcessState;
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::Path;

pub(crate) fn run(dir: &Path, out: &mut impl Write) -> Result<(), Failure> {
    let cluster = Cluster::open(dir)?;
    let members = &cluster.settings.members;
    if let Some(member) = members.iter().find(|member| member.state() != ProcessState::Stopped) {
        return Err(Failure::Refused(format!("{} runs; stop it first", member.name)));
    }
    // Remove only the cluster's own files: the directory may contain files of the user.
    for member in cluster.launchers() {
        unless_missing(fs::remove_dir_all(&member.data)).map_err(Failure::at(&member.data))?;
        unless_missing(fs::remove_file(&member.log)).map_err(Failure::at(&member.log))?;
    }
    let certificates = cluster.dir.join(TLS_DIR);
    unless_missing(fs::remove_dir_all(&certificates)).map_err(Failure::at(&certificates))?;
    for name in [STATE_FILE, LOCK_FILE] {
        let path = cluster.dir.join(name);
        unless_missing(fs::remove_file(&path)).map_err(Failure::at(&path))?;
    }
    match fs::remove_dir(&cluster.dir) {
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
            let dir = dir.display();
            writeln!(out, "{dir} stays: there are files in it that are not the cluster's")?;
        }
        removed => {
            removed.map_err(Failure::at(dir))?;
            writeln!(out, "{} removed", dir.display())?;
        }
    }
    Ok(())
}

fn unless_missing(removed: std::io::Result<()>) -> std::io::Result<()> {
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
