//! The member's archive for point-in-time restores. It is opened at startup, fed by the log shard,
//! and closed last.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use urd_api::node::{StateAccess, linearizable};
use urd_archive_settings::UtcTime;
use urd_base::identity::MemberIdentity;
use urd_base::ids::{Index, MemberId, Revision, Term};
use urd_base::limits::LOCK_TIMEOUT;
use urd_config::Config;
use urd_config::archive::{Archive, Destination};
use urd_formats::archive::uploader::UploaderRole;
use urd_formats::archive::{
    self, ArchiveDirectory, ArchiveOptions, ArchiveOwner, ArchiveQueue, Archiver, OpenArchiveError,
};
use urd_member::published::Published;
use urd_member::raft::replay::ApplyObserver;
use urd_runtime as runtime;
use urd_shard::{MemberShared, ServerShard};
use urd_start::RunError;
use urd_system::SystemError;
use urd_system::stop::Stop;

/// The file that records up to which entry this member's log is in the archive.
const UPLOADED_FILE: &str = "uploaded";
/// The file that records for how long this member has known each base of the archive.
const BASE_AGES_FILE: &str = "archive-ages";

/// Starts the archiver, and returns it with its queue of applied entries. `None` if no archive is
/// configured.
///
/// # Errors
/// Another process uses the archive's directory. After other errors of the directory, the archiver
/// retries.
pub fn start(
    config: &Config,
    shared: &MemberShared,
    stop: &Stop,
) -> Result<Option<(Archiver, ArchiveQueue)>, RunError> {
    let Some(archive) = config.archive.clone() else { return Ok(None) };
    let Archive { destination, interval, retention } = archive;
    tracing::info!(place = %destination, "archiving for point-in-time restores");
    let cpus = shared.shards.cpus.clone();
    let lower_thread_priority = move || {
        if let Err(error) = runtime::make_background(&cpus) {
            tracing::info!(%error, "cannot lower the archiver's priority: it runs at the same priority as the shards");
        }
    };
    let MemberIdentity { cluster, member } = shared.identity;
    let status = Arc::clone(&shared.metrics.archive);
    status.is_on.store(true, Relaxed);
    let owner = ArchiveOwner { cluster, member };
    let destination = match destination {
        Destination::Directory(path) => {
            let opened = open(&path, owner, stop)?;
            archive::ArchiveDestination::Directory(path, opened)
        }
        Destination::Bucket(address, recipients) => {
            archive::ArchiveDestination::Bucket(address, recipients)
        }
    };
    let options = ArchiveOptions {
        owner,
        interval,
        retention,
        election_timeout: config.election_timeout,
        progress: config.state_dir().join(UPLOADED_FILE),
        base_ages: config.state_dir().join(BASE_AGES_FILE),
    };
    let publication = Arc::clone(&shared.publication);
    let started = Archiver::start(destination, options, status, lower_thread_priority, move || {
        let published = publication.load();
        (published.view.clone(), uploader_role(&published, member))
    });
    let failed = |error| SystemError::Executor { what: format!("start the archiver: {error}") };
    Ok(Some(started.map_err(failed)?))
}

/// The role of the member `own_id`. It is unsettled until that member knows a leader, and has
/// applied an entry of its term.
fn uploader_role(published: &Published, own_id: MemberId) -> UploaderRole {
    match published.leader {
        _ if published.view.term() != published.term => UploaderRole::Unsettled,
        Some(leader) if leader == own_id => UploaderRole::Leader,
        Some(_) => UploaderRole::Follower,
        None => UploaderRole::Unsettled,
    }
}

/// Opens the archive's directory. The outer error aborts the member's startup. The inner one may be
/// temporary, and is retried.
fn open(
    directory: &Path,
    owner: ArchiveOwner,
    stop: &Stop,
) -> Result<Result<ArchiveDirectory, OpenArchiveError>, RunError> {
    // Retry while the directory is locked: a killed process takes a while to end.
    let is_locked = |error: &OpenArchiveError| matches!(error, OpenArchiveError::InUse(_));
    match stop.retry(LOCK_TIMEOUT, || ArchiveDirectory::open(directory, owner), is_locked)? {
        Err(error @ (OpenArchiveError::InUse(_) | OpenArchiveError::OtherOwner { .. })) => {
            Err(error.into())
        }
        opened => Ok(opened),
    }
}

/// Keeps proving with a read index that the member is current. Whatever delays its entries, such as
/// a restart, a pause, a partition or a slow link, also delays this proof.
pub async fn confirm_currency(shard: Rc<ServerShard>, queue: ArchiveQueue) {
    loop {
        let pause = runtime::sleep(ArchiveQueue::CONFIRMATION_INTERVAL);
        let asked_at = UtcTime::now();
        let can_ask = {
            let published = shard.published();
            published.leader.is_some() && published.view.members().len() > 1
        };
        let confirm = async {
            if can_ask && linearizable(&shard).await.is_ok() {
                queue.confirm_current(asked_at);
            }
        };
        futures_lite::future::zip(pause, confirm).await;
    }
}

/// Passes the applied entries to the archive.
pub struct ArchiveFeed {
    queue: ArchiveQueue,
    /// The last call of [`ApplyObserver::leads`], until an own entry has followed it.
    led_at: Option<UtcTime>,
}

impl ArchiveFeed {
    pub fn new(queue: ArchiveQueue) -> Self {
        Self { queue, led_at: None }
    }
}

impl ApplyObserver for ArchiveFeed {
    fn applied(
        &mut self,
        index: Index,
        term: Term,
        revision: Option<Revision>,
        proposal: &[u8],
        batch: Bytes,
        is_own: bool,
    ) {
        if is_own && let Some(time) = self.led_at.take() {
            self.queue.confirm_current(time);
        }
        self.queue.push(index, term, revision, proposal, batch);
    }

    fn leads(&mut self) {
        self.led_at = Some(UtcTime::now());
    }

    /// The first entry that the raft log must keep, so that a crash leaves no gap in the archive.
    /// `None` if it need keep none.
    fn needed(&self) -> Option<Index> {
        self.queue.needed()
    }
}
