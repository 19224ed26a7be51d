//! Small requests that show how far the source has come, and what it has compacted.

use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};
use urd_rpc::method::Method;
use urd_rpc::status::Status;
use urd_store::migration::Divergence;

use super::host::MigratingMember;
use super::interruption::Interruption;
use super::state::Replicator;

/// In a request to etcd: its newest revision.
pub(crate) const NEWEST: Revision = Revision(0);
/// The key `\0`. As both the key and the range end of a request, it selects all keys.
pub(crate) const ALL_KEYS: &[u8] = &[0];

impl<M: MigratingMember> Replicator<M> {
    /// Checks that etcd can read `revision`, which proves that no later change is compacted.
    pub(crate) async fn check_readable(&self, revision: Revision) -> Result<(), Interruption> {
        match self.is_readable(revision).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(match self.source_gaps().await?.losing(revision) {
                // The source has kept this revision without knowing whether it was committed. If
                // the copy has the same, a new copy loses nothing.
                Some(gap)
                    if !gap.skips(revision)
                        && self.progress_while_following()?.divergence() != Divergence::Data
                        && self.has_same_hash(revision).await? =>
                {
                    Interruption::Compacted
                }
                Some(gap) => Interruption::Lost { found: gap.confirmed, copied: revision },
                None => Interruption::Compacted,
            }),
            // etcd is before a revision that was copied from it, so it has lost data.
            Err(status) if is_future(&status) => {
                let etcd_revision = self.source_revision().await?;
                Err(Interruption::Lost { found: etcd_revision, copied: revision })
            }
            Err(status) => Err(status.into()),
        }
    }

    pub(crate) async fn is_readable(&self, revision: Revision) -> Result<bool, Status> {
        match self.probe_read(revision).await {
            Ok(_) => Ok(true),
            Err(status) if is_compacted(&status) => Ok(false),
            Err(status) => Err(status),
        }
    }

    /// etcd's newest revision, by a linearizable read.
    pub(crate) async fn source_revision(&self) -> Result<Revision, Status> {
        let response = self.probe_read(NEWEST).await?;
        Ok(Revision(response.header.map_or(0, |header| header.revision)))
    }

    /// A cheap linearizable read of the key `\0` at etcd, at `revision` or [`NEWEST`]. Callers use
    /// only the header or error.
    pub(crate) async fn probe_read(&self, revision: Revision) -> Result<RangeResponse, Status> {
        let request = RangeRequest {
            key: ALL_KEYS.into(),
            revision: revision.0,
            keys_only: true,
            ..RangeRequest::default()
        };
        self.client.unary(Method::Range, request).await
    }

    pub(crate) async fn source_status(&self) -> Result<StatusResponse, Status> {
        self.client.unary(Method::Status, StatusRequest {}).await
    }
}

pub(crate) fn is_compacted(status: &Status) -> bool {
    Rejected::from_text(&status.message) == Some(Rejected::Compacted)
}

pub(crate) fn is_future(status: &Status) -> bool {
    Rejected::from_text(&status.message) == Some(Rejected::FutureRevision)
}
