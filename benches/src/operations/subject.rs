//! A server under measurement, and its tools for snapshots.

use std::io;
use std::path::PathBuf;

use crate::cluster::Program;

pub struct Subject {
    pub(super) program: Program,
    /// Saves snapshots.
    pub(super) client: PathBuf,
    /// Reads and restores them.
    pub(super) offline_tool: PathBuf,
}

impl Subject {
    /// Before 3.5, etcdctl also did the work of etcdutl.
    pub fn etcd(program: Program) -> io::Result<Subject> {
        let client = beside(&program, "etcdctl")?;
        let offline_tool = beside(&program, "etcdutl").unwrap_or_else(|_| client.clone());
        Ok(Subject { program, client, offline_tool })
    }

    pub fn urd(program: Program) -> io::Result<Subject> {
        Ok(Subject {
            client: beside(&program, "urdctl")?,
            offline_tool: beside(&program, "urdutl")?,
            program,
        })
    }
}

fn beside(program: &Program, tool: &str) -> io::Result<PathBuf> {
    let path = program.path.with_file_name(tool);
    let missing = format!("the operations need {tool} beside {}", program.path.display());
    if path.is_file() { Ok(path) } else { Err(io::Error::other(missing)) }
}
