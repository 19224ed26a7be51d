//! Why a member did not start, or ended unexpectedly, with cause and remedy.

use std::io;

use thiserror::Error;
use urd_base::ids::{MemberId, Revision};
use urd_base::ownership;
use urd_member::MemberFailure;
use urd_member::raft::Fatal;
use urd_net::BindError;
use urd_store::Damage;
use urd_system::SystemError;

use crate::data_dir::DataDirError;
use crate::discovery::error::{DnsError, TokenError};

#[derive(Debug, Error)]
pub enum RunError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    InPlace(#[from] super::in_place::error::InPlaceError),
    #[error(transparent)]
    System(SystemError),
    #[error(transparent)]
    Tls(#[from] urd_client::tls::Error),
    /// The flags that only a first start uses are wrong.
    #[error(transparent)]
    InitialCluster(Box<urd_config::ConfigFailure>),
    #[error(transparent)]
    Dns(#[from] DnsError),
    #[error(transparent)]
    Token(#[from] TokenError),
    /// A signal has interrupted the start. The process exits with 0.
    #[error("stopped during startup")]
    Stopped,
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from \
         the given URLs (--initial-cluster-state=existing joins a running cluster: \
         --initial-cluster must name its members, and one of them must be running. To start a new \
         cluster, use --initial-cluster-state=new, but not while another member has data to keep){}",
        because(reasons)
    )]
    NothingToJoin { reasons: String },
    #[error(
        "the member at {url} is etcd {version}, and members of etcd and of Urd cannot be in one \
         cluster. Use a rolling or in-place migration, or a live migration with --migrate-from: \
         see docs/migrating/README.md. Remove this member from etcd's cluster if it was added \
         there"
    )]
    MemberIsEtcd { url: String, version: String },
    #[error(
        "error validating peerURLs {cluster}: {reason} (--initial-cluster must name all members of the running cluster with \
         their peer URLs, this one as it was added with `member add`)"
    )]
    Join { cluster: String, reason: String },
    #[error(
        "member {0} has already been bootstrapped (its data directory is empty, so first check that its \
         volume is mounted. If the data is lost and the other members have a quorum, run `member \
         remove` and `member add` there, and start this one with --initial-cluster-state=existing; \
         --auto-rejoin on all members does that for you. If they cannot regain a quorum, as in a \
         cluster of two, start the one with the newest data once with --force-new-cluster, which \
         can lose writes, and then add this one. See docs/operating/recovery.md)"
    )]
    AlreadyBootstrapped(MemberId),
    #[error(
        "the cluster is running, and this is not one of its members {cluster}: it was removed, or \
         has joined under another id. If the list has its peer URLs, run `member remove` for that \
         id first. Add it with `member add`, and start it with --initial-cluster-state=existing"
    )]
    NotAMember { cluster: String },
    #[error(
        "--force-new-cluster: a majority of this cluster runs, so there would be two clusters \
         that accept writes. Start this member without the flag; or, to continue with its data \
         alone, stop the other members first. If this is a copy for a recovery drill, start its \
         original first"
    )]
    MajorityRuns,
    #[error(
        "most members seem to have started on copies from before this member's last switch between etcd and Urd. To continue with \
         their data, move this member's directory away, and replace it with `member remove` and `member add`. To drop their writes \
         and continue with its data, stop all members, and start this one with --force-new-cluster. If they have their newest data \
         again, remove {0}. If no member was put back, remove that file and switch this member by hand: see docs/migrating/other-ways.md"
    )]
    Apart(std::path::PathBuf),
    #[error(
        "--survivor-file names this member, and it has no leader: its next startup forms a \
         single-member cluster"
    )]
    Survivor,
    #[error(
        "--survivor-file names this member, but a majority of this cluster runs: start the member again, and it stays in that \
         cluster"
    )]
    SurvivorBesideMajority,
    #[error("refusing to begin an empty cluster: {0}")]
    ArchiveNotEmpty(String),
    #[error(transparent)]
    Tokens(#[from] urd_api::auth::KeyError),
    #[error(transparent)]
    RootPassword(#[from] urd_api::auth::PasswordFileError),
    #[error("{source} (for {purpose})")]
    Listen {
        /// The flag that names the address which could not be bound.
        purpose: &'static str,
        source: BindError,
    },
    #[error("get a random number: {0}")]
    Random(io::Error),
    #[error("open the log's directory {directory}: {source}{}", ownership::explain(directory.as_ref(), source))]
    LogDir { directory: String, source: io::Error },
    #[error("open the log in {directory}: {source}{}", ownership::explain(directory.as_ref(), source))]
    OpenLog { directory: String, source: urd_wal::OpenError },
    #[error("open the checkpoint's directory {directory}: {source}{}", ownership::explain(directory.as_ref(), source))]
    EngineDir { directory: String, source: io::Error },
    #[error("{source}{}", ownership::explain(directory.as_ref(), source))]
    OpenCheckpoint { directory: String, source: urd_engine::EngineError },
    #[error("open the checkpoint: {0}")]
    Store(#[from] urd_store::StoreFault),
    #[error("replay the log: {0}")]
    Replay(Fatal),
    #[error(
        "{own} found data inconsistency with peers: its keys at revision {revision} differ from those of {members} \
         (InitialCorruptCheck). Remove the member with the wrong data from the cluster, move its directories away and add it \
         again, or restore all members from the same backup"
    )]
    OtherData { own: MemberId, members: String, revision: Revision },
    #[error("cannot repair this member's files: {0}")]
    Repair(String),
    #[error(
        "the data directory was removed while this member was running: put it back or restore a backup. In a cluster, replace the \
         member or use --auto-rejoin"
    )]
    Wiped,
    #[error("--restore-from: {0}")]
    Restore(String),
    #[error("--migrate-from: {0}")]
    Migration(#[from] urd_client::StartError),
    #[error(
        "this member has data of its own (revision {revision}), and --migrate-from requires an \
         empty cluster: leave it out, or start a new cluster in other, empty data directories"
    )]
    NotEmpty { revision: Revision },
    #[error("write {path:?}: {source}")]
    MigrationMarker { path: std::path::PathBuf, source: io::Error },
    #[error(transparent)]
    Audit(#[from] urd_monitoring::audit::OpenError),
    #[error(transparent)]
    Archive(#[from] urd_formats::archive::OpenArchiveError),
    #[error(transparent)]
    Failed(#[from] MemberFailure),
}

impl From<SystemError> for RunError {
    fn from(error: SystemError) -> Self {
        match error {
            SystemError::Stopped => Self::Stopped,
            error => Self::System(error),
        }
    }
}

impl From<urd_config::ConfigFailure> for RunError {
    fn from(failure: urd_config::ConfigFailure) -> Self {
        Self::InitialCluster(Box::new(failure))
    }
}

fn because(reasons: &str) -> String {
    if reasons.is_empty() { String::new() } else { format!(": {reasons}") }
}

impl From<Box<Damage>> for RunError {
    fn from(damage: Box<Damage>) -> Self {
        Self::Store(damage.into())
    }
}
