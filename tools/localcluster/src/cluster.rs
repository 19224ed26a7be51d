//! The cluster's directory. Its `cluster.json` has the members and their processes.
//!
//! Each command locks the directory, so commands run one after the other. `cluster.json` is
//! replaced as a whole, at once after the start of each process.

use crate::failure::Failure;
use crate::process::{Process, ProcessState};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use urd_tools::certificates::Certificates;
use urd_tools::member;

pub(crate) const STATE_FILE: &str = "cluster.json";
pub(crate) const LOCK_FILE: &str = "lock";
pub(crate) const TLS_DIR: &str = "tls";

/// The content of `cluster.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterFile {
    pub(crate) server: PathBuf,
    /// Flags that the user gave for every member.
    pub(crate) flags: Vec<String>,
    pub(crate) members: Vec<ClusterFileMember>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterFileMember {
    pub(crate) name: String,
    pub(crate) client_port: u16,
    pub(crate) peer_port: u16,
    /// Whether clients and peers connect with TLS. A `cluster.json` from an older release lacks
    /// this field.
    #[serde(default)]
    pub(crate) tls: bool,
    /// The process that was last started for this member. It may have exited since.
    pub(crate) process: Option<Process>,
}

/// A local cluster with the lock on its directory. Other commands wait until the `Cluster` is
/// dropped.
pub(crate) struct Cluster {
    pub(crate) dir: PathBuf,
    pub(crate) settings: ClusterFile,
    _lock: File,
}

impl ClusterFileMember {
    pub(crate) fn state(&self) -> ProcessState {
        self.process.as_ref().map_or(ProcessState::Stopped, Process::state)
    }

    pub(crate) fn client_url(&self) -> String {
        let scheme = if self.tls { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{}", self.client_port)
    }
}

impl Cluster {
    pub(crate) fn open(dir: &Path) -> Result<Cluster, Failure> {
        let none =
            || Failure::Refused(format!("{}: no cluster there; start makes one", dir.display()));
        if !dir.join(STATE_FILE).is_file() {
            return Err(none());
        }
        let lock = lock(dir)?;
        // `cluster.json` can still be missing: another command may have removed it while this
        // command waited for the lock.
        let settings = read(dir)?.ok_or_else(none)?;
        Ok(Cluster { dir: absolute(dir)?, settings, _lock: lock })
    }

    /// Opens the cluster in `dir` or creates it with `settings`. Returns whether it is new.
    pub(crate) fn open_or_create(
        dir: &Path,
        settings: impl FnOnce() -> Result<ClusterFile, Failure>,
    ) -> Result<(Cluster, bool), Failure> {
        let existing = dir.join(STATE_FILE).is_file();
        if !existing && dir.exists() && fs::read_dir(dir).is_ok_and(|mut all| all.next().is_some())
        {
            let text = format!("{}: not empty, and no cluster of this tool's", dir.display());
            return Err(Failure::Refused(text));
        }
        let settings = if existing { None } else { Some(settings()?) };
        fs::create_dir_all(dir).map_err(Failure::at(dir))?;
        let lock = lock(dir)?;
        let (settings, new) = match (read(dir)?, settings) {
            (Some(found), _) => (found, false),
            (None, Some(settings)) => (settings, true),
            (None, None) => {
                let text = format!("{}: removed meanwhile", dir.display());
                return Err(Failure::Refused(text));
            }
        };
        let cluster = Cluster { dir: absolute(dir)?, settings, _lock: lock };
        cluster.save()?;
        Ok((cluster, new))
    }

    pub(crate) fn save(&self) -> Result<(), Failure> {
        let path = self.dir.join(STATE_FILE);
        let fresh = self.dir.join("cluster.json.new");
        let write = || {
            let mut file = File::create(&fresh)?;
            file.write_all(serde_json::to_string_pretty(&self.settings)?.as_bytes())?;
            fs::rename(&fresh, &path)
        };
        write().map_err(Failure::at(&path))
    }

    pub(crate) fn find(&self, name: &str) -> Result<usize, Failure> {
        let members = &self.settings.members;
        members.iter().position(|member| member.name == name).ok_or_else(|| {
            let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
            let names = names.join(", ");
            Failure::Refused(format!("{name}: no such member; there are {names}"))
        })
    }

    /// Indexes into `settings.members`: only the member `name`, or all members if `name` is `None`.
    pub(crate) fn select(&self, name: Option<&str>) -> Result<Vec<usize>, Failure> {
        match name {
            Some(name) => Ok(vec![self.find(name)?]),
            None => Ok((0..self.settings.members.len()).collect()),
        }
    }

    /// The files, URLs and flags of all members, in the order of `settings.members`.
    pub(crate) fn launchers(&self) -> Vec<member::MemberProcess> {
        let launcher = |stored: &ClusterFileMember| member::MemberProcess {
            certificates: self.certificates(),
            ..member::MemberProcess::on_ports(
                &self.dir,
                &stored.name,
                stored.client_port,
                stored.peer_port,
            )
        };
        let mut launchers: Vec<_> = self.settings.members.iter().map(launcher).collect();
        member::MemberProcess::join(&mut launchers);
        launchers
    }

    pub(crate) fn log(&self, nth: usize) -> PathBuf {
        self.launchers().swap_remove(nth).log
    }

    pub(crate) fn certificates(&self) -> Option<Certificates> {
        if !self.settings.members.iter().any(|member| member.tls) {
            return None;
        }
        Some(Certificates::at(&self.dir.join(TLS_DIR)))
    }
}

fn lock(dir: &Path) -> Result<File, Failure> {
    let path = dir.join(LOCK_FILE);
    let file = File::create(&path).map_err(Failure::at(&path))?;
    file.lock().map_err(Failure::at(&path))?;
    Ok(file)
}

fn read(dir: &Path) -> Result<Option<ClusterFile>, Failure> {
    let path = dir.join(STATE_FILE);
    let text = match fs::read(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(Failure::at(&path))?,
    };
    serde_json::from_slice(&text).map(Some).map_err(|error| Failure::at(&path)(error.into()))
}

/// Makes `dir` absolute, because the members have another working directory than this program.
fn absolute(dir: &Path) -> Result<PathBuf, Failure> {
    fs::canonicalize(dir).map_err(Failure::at(dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> ClusterFile {
        let member = |name: &str, client_port| ClusterFileMember {
            name: name.into(),
            client_port,
            peer_port: client_port + 1,
            tls: false,
            process: None,
        };
        let members = vec![member("infra1", 1), member("infra2", 3)];
        ClusterFile { server: "/bin/urd".into(), flags: vec!["--x".into()], members }
    }

    #[test]
    fn created_cluster_is_found_again() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("cluster");
        assert!(matches!(Cluster::open(&dir), Err(Failure::Refused(_))));
        let (cluster, new) = Cluster::open_or_create(&dir, || Ok(settings())).unwrap();
        assert!(new);
        drop(cluster);
        let (cluster, new) = Cluster::open_or_create(&dir, || panic!("not asked for")).unwrap();
        assert!(!new && cluster.settings == settings());
        assert_eq!(cluster.select(Some("infra2")).unwrap(), [1]);
        assert_eq!(cluster.select(None).unwrap(), [0, 1]);
        let unknown = cluster.find("infra3").unwrap_err().to_string();
        assert_eq!(unknown, "infra3: no such member; there are infra1, infra2");
    }

    #[test]
    fn other_directories_are_not_changed() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("thesis"), "years of work").unwrap();
        let refused = Cluster::open_or_create(root.path(), || Ok(settings())).err().unwrap();
        assert!(refused.to_string().contains("not empty"), "{refused}");
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }
}
