//! The member's archive for point-in-time restores: opened at the start, fed by the log shard, ended last.

use std::sync::Arc;

use bytes::Bytes;

use super::error::RunError;
use super::shard::Shared;
use super::stop::Stop;
use crate::archive::{Archiver, Directory, OpenError, Options, Owner, Queue};
use crate::config::Config;
use crate::ids::{Index, Revision, Term};
use crate::limits::LOCK_TIMEOUT;
use crate::member::raft::replay::ApplyObserver;
use crate::runtime;

/// Starts the archiver if there is an `--archive-dir`.
///
/// # Errors
/// The directory belongs to another member. That it cannot be used for another reason is no error: the archiver tries
/// again.
pub fn start(
    config: &Config,
    shared: &Arc<Shared>,
    cpus: &[usize],
    stop: &Stop,
) -> Result<Option<(Archiver, Queue)>, RunError> {
    let Some(archive) = config.archive.clone() else { return Ok(None) };
    let (interval, retention) = (archive.interval, archive.retention);
    let options = Options { directory: archive.directory, interval, retention };
    let owner = Owner { cluster: shared.identity.cluster, member: shared.identity.member };
    // A process that was killed takes a while to end.
    let opened = stop.retry(LOCK_TIMEOUT, || match Directory::open(&options.directory, owner) {
        Err(OpenError::InUse(_)) => None,
        opened => Some(opened),
    })?;
    let opened = opened.unwrap_or_else(|| Err(OpenError::InUse(options.directory.clone())));
    if let Err(error @ (OpenError::InUse(_) | OpenError::OtherOwner { .. })) = opened {
        return Err(error.into());
    }
    tracing::info!(directory = %options.directory.display(), "archiving for point-in-time restores");
    let cpus = cpus.to_vec();
    let begin = move || {
        if let Err(error) = runtime::make_background(&cpus) {
            tracing::info!(%error, "the archive is written at the shards' own priority");
        }
    };
    let published = Arc::clone(shared);
    let view = move || published.published.load().view.clone();
    let status = shared.metrics.archive();
    let started = Archiver::start(opened, (options, owner), status, begin, view);
    let failed = |error| RunError::Executor { what: format!("start the archiver: {error}") };
    started.map(Some).map_err(failed)
}

impl ApplyObserver for Queue {
    fn applied(&mut self, index: Index, term: Term, revision: Option<Revision>, batch: Bytes) {
        self.push(index, term, revision, batch);
    }

    fn needed(&self) -> Option<Index> {
        Queue::needed(self)
    }
}
