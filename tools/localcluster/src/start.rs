//! `localcluster start`: creates a cluster, or starts a stopped one.

use crate::cluster::{Cluster, ClusterFile, ClusterFileMember, TLS_DIR};
use crate::failure::Failure;
use crate::process::ProcessState;
use clap::value_parser;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;
use urd_tools::certificates::Certificates;
use urd_tools::flags::seconds;
use urd_tools::{member, server};

/// Client port of infra1. infra2 has 22379, infra3 32379, and so on. A member's peer port is its
/// client port plus 1. So infra1 to infra3 have the ports of etcd's Procfile.
const PORT_WELL_KNOWN: u16 = 2379;
const PORT_STEP_WELL_KNOWN: u16 = 10_000;
/// Maximum number of members without `--base-port`. More would need ports above 65535.
const MEMBERS_WELL_KNOWN_MAX: u16 = 6;
/// Distance between the client ports of consecutive members with `--base-port`.
const PORT_STEP: u16 = 2;
const MEMBERS_DEFAULT: u16 = 3;

/// Start all members, and wait until they respond and have elected a leader
///
/// The first start creates the cluster. Later starts bring up its members with the same settings.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of members; 3 by default
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=9))]
    members: Option<u16>,
    /// The server's binary: Urd or etcd [default: urd in the directory of this binary]
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Member N listens on PORT + 2 (N - 1) for clients and on the next port for its peers
    /// [default: 2379, 22379, 32379, ...]
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u16).range(1..=65_000))]
    base_port: Option<u16>,
    /// Encrypt all connections. Creates the certificates; members require one from each client and
    /// peer
    #[arg(long)]
    tls: bool,
    /// Startup timeout
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = seconds)]
    timeout: Duration,
    /// Flags for every member, after --
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

pub(crate) fn run(dir: &Path, args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let (mut cluster, new) = Cluster::open_or_create(dir, || args.settings())?;
    let all: Vec<usize> = (0..cluster.settings.members.len()).collect();
    for member in &cluster.settings.members {
        if let (ProcessState::Running | ProcessState::Paused, Some(process)) =
            (member.state(), &member.process)
        {
            let name = &member.name;
            let pid = process.pid;
            return Err(Failure::Refused(format!("{name}: already running, process {pid}")));
        }
    }
    if !new {
        args.check_same(&cluster.settings)?;
    } else if args.tls {
        let names = cluster.settings.members.iter().map(|member| member.name.as_str());
        let dir = cluster.dir.join(TLS_DIR);
        Certificates::create(&dir, names).map_err(Failure::at(&dir))?;
    }
    for &nth in &all {
        cluster.check_ports(nth)?;
    }
    for &nth in &all {
        cluster.launch(nth)?;
    }
    cluster.wait_until_ready(&all, args.timeout)?;
    let urls: Vec<String> =
        cluster.settings.members.iter().map(ClusterFileMember::client_url).collect();
    let urls = urls.join(",");
    writeln!(out, "{} members run; clients: --endpoints={urls}", all.len())?;
    if let Some(certificates) = cluster.certificates() {
        writeln!(out, "\nThey want a certificate. For urdctl and etcdctl:\n")?;
        writeln!(out, "    export ETCDCTL_ENDPOINTS={urls}")?;
        for (flag, path) in certificates.client_files() {
            writeln!(out, "    export ETCDCTL_{}={}", flag.to_uppercase(), quoted(&path))?;
        }
        writeln!(out, "    urdctl endpoint health")?;
    }
    Ok(())
}

/// A path, quoted for a shell if necessary.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+,:@%".contains(&byte);
    if text.bytes().all(is_plain) { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

impl Args {
    fn settings(&self) -> Result<ClusterFile, Failure> {
        let members = self.members.unwrap_or(MEMBERS_DEFAULT);
        if self.base_port.is_none() && members > MEMBERS_WELL_KNOWN_MAX {
            return Err(Failure::Refused(format!(
                "--members={members}: more than {MEMBERS_WELL_KNOWN_MAX} need --base-port"
            )));
        }
        let server = self.server.as_deref().map_or_else(server_beside_us, find_server)?;
        let members = (0..members).map(|nth| self.member(nth)).collect();
        Ok(ClusterFile { server, flags: self.flags.clone(), members })
    }

    fn member(&self, nth: u16) -> ClusterFileMember {
        let client_port = match (self.base_port, nth) {
            (Some(base), _) => base + nth * PORT_STEP,
            (None, 0) => PORT_WELL_KNOWN,
            (None, _) => PORT_WELL_KNOWN + (nth + 1) * PORT_STEP_WELL_KNOWN,
        };
        let name = member::name(nth.into());
        ClusterFileMember {
            name,
            client_port,
            peer_port: client_port + 1,
            tls: self.tls,
            process: None,
        }
    }

    /// Fails if arguments differ from those of the first start.
    fn check_same(&self, settings: &ClusterFile) -> Result<(), Failure> {
        let server = self.server.as_deref().map(find_server).transpose()?;
        let differs = [
            ("--members", self.members.is_some_and(|n| usize::from(n) != settings.members.len())),
            ("--server", server.is_some_and(|server| server != settings.server)),
            (
                "--base-port",
                self.base_port.is_some_and(|port| port != settings.members[0].client_port),
            ),
            ("--tls", self.tls && !settings.members[0].tls),
            ("flags", !self.flags.is_empty() && self.flags != settings.flags),
        ];
        match differs.iter().find(|(_, differs)| *differs) {
            None => Ok(()),
            Some((what, _)) => Err(Failure::Refused(format!(
                "{what}: the cluster that is there was made with others; clean removes it"
            ))),
        }
    }
}

fn server_beside_us() -> Result<PathBuf, Failure> {
    let server = server::built("urd").and_then(fs::canonicalize);
    server.map_err(|error| Failure::Refused(format!("{error}, or name a server with --server")))
}

/// Finds a program by its path, or by its name in `PATH`. Resolves symlinks, so that the result
/// matches `/proc/PID/exe`.
fn find_server(program: &Path) -> Result<PathBuf, Failure> {
    // A name that is not in `PATH` may be that of a file in the working directory.
    let file = server::find(program).unwrap_or_else(|| program.to_owned());
    if !file.is_file() {
        return Err(Failure::Refused(format!("--server={}: no such program", program.display())));
    }
    fs::canonicalize(&file).map_err(Failure::at(&file))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args() -> Args {
        let server = Some("/bin/sh".into());
        Args {
            members: None,
            server,
            base_port: None,
            tls: false,
            timeout: Duration::from_secs(1),
            flags: Vec::new(),
        }
    }

    fn ports(args: &Args) -> Vec<(u16, u16)> {
        let settings = args.settings().unwrap();
        settings.members.iter().map(|member| (member.client_port, member.peer_port)).collect()
    }

    #[test]
    fn ports_are_those_of_etcds_procfile() {
        assert_eq!(ports(&args()), [(2379, 2380), (22379, 22380), (32379, 32380)]);
        let chosen = Args { base_port: Some(7000), members: Some(2), ..args() };
        assert_eq!(ports(&chosen), [(7000, 7001), (7002, 7003)]);
        assert!(Args { members: Some(7), ..args() }.settings().is_err());
    }

    #[test]
    fn changed_arguments_are_named() {
        let made = args().settings().unwrap();
        args().check_same(&made).unwrap();
        let other = Args { members: Some(5), ..args() };
        assert!(other.check_same(&made).unwrap_err().to_string().starts_with("--members: "));
        let other = Args { flags: vec!["--x".into()], ..args() };
        assert!(other.check_same(&made).unwrap_err().to_string().starts_with("flags: "));
    }

    #[test]
    fn paths_are_quoted_for_a_shell_where_they_must_be() {
        assert_eq!(quoted(Path::new("/tmp/a-b.urd/tls")), "/tmp/a-b.urd/tls");
        assert_eq!(quoted(Path::new("/my clusters/it's")), r"'/my clusters/it'\''s'");
    }

    #[test]
    fn servers_are_found_by_name_and_by_path() {
        assert_eq!(find_server(Path::new("sh")).unwrap(), fs::canonicalize("/bin/sh").unwrap());
        let error = find_server(Path::new("./no-such")).unwrap_err().to_string();
        assert_eq!(error, "--server=./no-such: no such program");
    }
}
