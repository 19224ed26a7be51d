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
        remove_if_present(&member.data, fs::remove_dir_all)?;
        remove_if_present(&member.log, fs::remove_file)?;
    }
    remove_if_present(&cluster.dir.join(TLS_DIR), fs::remove_dir_all)?;
    for name in [STATE_FILE, LOCK_FILE] {
        remove_if_present(&cluster.dir.join(name), fs::remove_file)?;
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

fn remove_if_present<'a>(
    path: &'a Path,
    remove: fn(&'a Path) -> std::io::Result<()>,
) -> Result<(), Failure> {
    match remove(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(Failure::at(path)),
    }
}
