//! Copies every change as it happens: a watch of all keys from the next revision on.
//!
//! A watch reports the changes of a revision in the order of their sub-revisions, so counting gives
//! those. Every revision has a change. So a revision that the watch skips was compacted,
//! unless it lies in one of the source's [gaps](super::gaps).
//!
//! A watch that lags reads changes from etcd's database, where a compaction may have removed a part
//! of a revision. So after such a read the leader checks that etcd can still read the revision
//! before it. Then no later revision was compacted.

use std::collections::{BTreeMap, VecDeque};

use futures_lite::future::{or, pending, poll_once, try_zip};
use futures_lite::{Stream, StreamExt};
use prost::Message;
use urd_base::ids::{LeaseId, Revision};
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use urd_proto::mvccpb::Event;
use urd_proto::mvccpb::event::EventType;
use urd_rpc::method::Method;
use urd_rpc::status::Status;
use urd_store::gaps::Gaps;
use urd_store::migration::{Change, Changes, MigratedLease, Step};

use super::entries::{ChangeEntries, lease_steps};
use super::host::MigratingMember;
use super::interruption::{Interruption, UntilInterrupted};
use super::probes::ALL_KEYS;
use super::state::{LEADER_CHECK_INTERVAL, Replicator};
use urd_api::migration::leases;
use urd_api::migration::source::CALL_TIMEOUT;

/// Once the changes received from etcd reach this size, no further watch responses are batched with
/// them.
const COLLECTED_BYTES_MAX: usize = 1 << 20;

/// A watch that the source has confirmed, and the changes received so far.
pub(crate) struct OpenWatch<S> {
    responses: S,
    collector: ChangeCollector,
}

pub(crate) trait WatchResponses:
    Stream<Item = Result<WatchResponse, Status>> + Unpin
{
}

impl<S: Stream<Item = Result<WatchResponse, Status>> + Unpin> WatchResponses for S {}

impl<M: MigratingMember> Replicator<M> {
    pub(crate) async fn open_watch(&self) -> Result<OpenWatch<impl WatchResponses>, Interruption> {
        let copied_revision = Revision(self.progress_while_following()?.revision);
        let create = WatchCreateRequest {
            key: ALL_KEYS.into(),
            range_end: ALL_KEYS.into(),
            start_revision: copied_revision.next().0,
            fragment: self.wants_fragments.get(),
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut responses = self.client.streaming(Method::Watch, request).await?;
        let confirmation = async { Ok(responses.next().await.ok_or(Interruption::Closed)??) };
        let timeout = async {
            self.member.sleep(CALL_TIMEOUT).await;
            Err(Interruption::Refused("etcd has not confirmed the watch".to_owned()))
        };
        let confirmation = or(confirmation, timeout).await?;
        let mut collector = ChangeCollector::new(copied_revision, self.member.request_bytes_max());
        match collector.add_response(confirmation) {
            // A new copy may replace this one only if the source is still the same.
            Err(Interruption::Compacted) => {
                self.check_continuity().await.and(Err(Interruption::Compacted))
            }
            added => added.map(|()| OpenWatch { responses, collector }),
        }
    }

    pub(crate) async fn copy_changes(
        &self,
        watch: OpenWatch<impl WatchResponses>,
    ) -> UntilInterrupted {
        let OpenWatch { responses, mut collector } = watch;
        // A recovery restarts the source, which ends this watch.
        collector.gaps = self.source_gaps().await?;
        self.copy_gaps(&collector.gaps, Revision(0)).await?;
        let mut responses = responses.fuse();
        let mut unread = VecDeque::new();
        let mut proposals = self.proposals();
        loop {
            let refusal = async {
                proposals.wait_for_all().await?;
                pending().await
            };
            let response = async {
                match unread.pop_front() {
                    Some(response) => Ok(response),
                    None => responses.next().await.ok_or(Interruption::Closed),
                }
            };
            let mut next_response = Some(or(refusal, response).await?);
            // Add the responses that have arrived already, so that they share raft entries.
            while let Some(response) = next_response.take() {
                collector.add_response(response?)?;
                next_response = unread.pop_front();
                if next_response.is_none() && collector.collected_bytes < COLLECTED_BYTES_MAX {
                    next_response = poll_once(responses.next()).await.flatten();
                }
            }
            if !collector.has_whole_revisions() {
                continue;
            }
            let leases = self.lease_updates(std::mem::take(&mut collector.leases));
            let checks = async {
                if collector.may_lack_changes {
                    self.check_readable(collector.proposed_revision).await?;
                }
                self.wait_for_users().await
            };
            let ((), leases) =
                or(try_zip(checks, leases), read_ahead(&mut responses, &mut unread)).await?;
            proposals.add_all(lease_steps(&leases, &[], self.member.request_bytes_max())).await?;
            proposals.add_all(collector.take_entries().map(Step::Changes)).await?;
        }
    }

    /// Fetches the TTLs that must be here before the collected keys, because the source may be lost
    /// at any moment. A new key's lease is fetched even if it is known, since its id may have been
    /// granted again.
    async fn lease_updates(
        &self,
        used: BTreeMap<LeaseId, bool>,
    ) -> Result<Vec<MigratedLease>, Interruption> {
        let mut wanted = Vec::new();
        for (id, has_new_key) in used {
            let local = self.fail_if_damaged(self.member.view().lease(id))?;
            if has_new_key || local.is_none_or(|lease| leases::is_uncertain(&lease)) {
                wanted.push((id, local));
            }
        }
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let times = self.client.link().lease_times(wanted.iter().map(|it| it.0).collect()).await?;
        let updates = wanted.into_iter().zip(times);
        Ok(updates
            .filter_map(|((id, local), it)| leases::update(id, local, it.granted_ttl))
            .collect())
    }

    /// Waits while authentication is enabled at etcd but not yet in this cluster, where anybody
    /// could read the copied changes.
    async fn wait_for_users(&self) -> Result<(), Interruption> {
        while !self.member.view().auth().is_enabled() && self.client.is_auth_enabled().await? {
            self.progress_while_following()?;
            self.member.sleep(LEADER_CHECK_INTERVAL).await;
        }
        Ok(())
    }
}

/// Gathers the next batch while the current one waits for the source, and never returns. Each batch
/// costs a round trip, and the link alone would hold only a few dozen responses for the next.
async fn read_ahead<T>(
    responses: &mut impl WatchResponses,
    unread: &mut VecDeque<Result<WatchResponse, Status>>,
) -> T {
    let mut bytes = 0;
    while bytes < COLLECTED_BYTES_MAX
        && let Some(response) = responses.next().await
    {
        bytes += response.as_ref().map_or(0, Message::encoded_len);
        unread.push_back(response);
    }
    pending().await
}

/// Batches the key changes from etcd's watch responses into raft entries for this cluster.
struct ChangeCollector {
    /// The last revision whose changes were taken to be proposed.
    proposed_revision: Revision,
    last_received_revision: Revision,
    last_sub: u32,
    gaps: Gaps,
    /// Whether etcd's last watch response was a fragment, so that the next one may continue its
    /// revision.
    awaits_fragment: bool,
    /// etcd's newest revision, according to its last watch response.
    source_revision: Revision,
    /// Number of revisions in the last watch response, counted over all of its fragments.
    revisions_in_response: usize,
    /// Whether the watch may have lagged, as a response with several revisions shows. A compaction
    /// can then remove part of a revision without ending the watch, so the caller must check for
    /// one.
    may_lack_changes: bool,
    collected_bytes: usize,
    entries: ChangeEntries,
    /// The leases of the collected puts, and whether one of these puts creates its key.
    leases: BTreeMap<LeaseId, bool>,
}

impl ChangeCollector {
    fn new(copied_revision: Revision, request_bytes_max: usize) -> Self {
        Self {
            proposed_revision: copied_revision,
            last_received_revision: copied_revision,
            last_sub: 0,
            gaps: Gaps::default(),
            awaits_fragment: false,
            source_revision: copied_revision,
            revisions_in_response: 0,
            // A new watch may lag.
            may_lack_changes: true,
            collected_bytes: 0,
            entries: ChangeEntries::new(copied_revision, request_bytes_max),
            leases: BTreeMap::new(),
        }
    }

    /// Fails if etcd has ended the watch or compacted its events.
    fn add_response(&mut self, response: WatchResponse) -> Result<(), Interruption> {
        let source_revision = Revision(response.header.map_or(0, |header| header.revision));
        if response.compact_revision != 0 {
            return Err(Interruption::Compacted);
        }
        if response.canceled {
            let reason = response.cancel_reason;
            return Err(Interruption::Refused(format!("etcd has ended the watch: {reason}")));
        }
        // Count the revisions anew, unless this response continues a fragment.
        if !std::mem::replace(&mut self.awaits_fragment, response.fragment) {
            self.revisions_in_response = 0;
        }
        for event in response.events {
            self.add_event(event)?;
        }
        self.may_lack_changes |= self.revisions_in_response > 1;
        self.entries.raise_source_revision(source_revision);
        self.source_revision = source_revision;
        Ok(())
    }

    fn add_event(&mut self, event: Event) -> Result<(), Interruption> {
        let event_type = event.r#type();
        let Some(kv) = event.kv else { return Ok(()) };
        if Revision(kv.mod_revision) == self.last_received_revision {
            self.last_sub += 1;
        } else if Revision(kv.mod_revision)
            == self.gaps.skip_forward(self.last_received_revision).next()
        {
            self.last_received_revision = Revision(kv.mod_revision);
            self.last_sub = 0;
            self.revisions_in_response += 1;
        } else {
            // Every revision has a change, so one that the watch skips was compacted.
            return Err(Interruption::Compacted);
        }
        if event_type == EventType::Put && kv.lease != 0 {
            *self.leases.entry(LeaseId(kv.lease)).or_default() |= kv.version == 1;
        }
        self.collected_bytes += kv.key.len() + kv.value.len();
        let change = Change {
            revision: kv.mod_revision,
            sub: self.last_sub,
            key: kv.key,
            value: kv.value,
            ..Change::default()
        };
        self.entries.add(match event_type {
            // `version` stays 0, which marks a deletion. Its event has an empty value.
            EventType::Delete => change,
            EventType::Put => Change {
                create_revision: kv.create_revision,
                version: kv.version,
                lease: kv.lease,
                ..change
            },
        });
        Ok(())
    }

    /// Whether changes from etcd wait to be proposed, and no fragment of their last revision is
    /// still to arrive.
    fn has_whole_revisions(&self) -> bool {
        self.last_received_revision > self.proposed_revision && !self.awaits_fragment
    }

    fn take_entries(&mut self) -> impl Iterator<Item = Changes> {
        self.entries.flush();
        self.proposed_revision = self.last_received_revision;
        self.collected_bytes = 0;
        // The watch still lags if etcd has newer revisions than it has delivered.
        self.may_lack_changes = self.source_revision > self.last_received_revision;
        &mut self.entries
    }
}

#[cfg(test)]
mod tests {
    use urd_proto::etcdserverpb::ResponseHeader;
    use urd_proto::mvccpb::KeyValue;

    use super::*;

    /// A response with changes of `revisions`, while `newest` is etcd's newest revision.
    fn response(newest: i64, revisions: &[i64]) -> WatchResponse {
        let event = |&mod_revision: &i64| Event {
            kv: Some(KeyValue { mod_revision, version: 1, ..KeyValue::default() }),
            ..Event::default()
        };
        let header = Some(ResponseHeader { revision: newest, ..ResponseHeader::default() });
        let events = revisions.iter().map(event).collect();
        WatchResponse { header, events, ..WatchResponse::default() }
    }

    fn places(collector: &mut ChangeCollector) -> Vec<(i64, u32)> {
        let changes = collector.take_entries().flat_map(|entry| entry.changes);
        changes.map(|change| (change.revision, change.sub)).collect()
    }

    #[test]
    fn changes_are_counted_within_their_revision() {
        let mut collector = ChangeCollector::new(Revision(4), 1 << 20);
        collector.add_response(response(7, &[])).unwrap();
        assert!(!collector.has_whole_revisions());
        collector.add_response(response(7, &[5, 5, 6])).unwrap();
        assert!(collector.has_whole_revisions() && collector.may_lack_changes);
        assert_eq!(places(&mut collector), [(5, 0), (5, 1), (6, 0)]);
        assert!(collector.may_lack_changes, "revision 7 was made before it is reported");
        collector.add_response(response(7, &[7])).unwrap();
        assert_eq!(places(&mut collector), [(7, 0)]);
        assert!(!collector.may_lack_changes);
        collector.add_response(response(8, &[8, 8])).unwrap();
        collector.add_response(response(9, &[9])).unwrap();
        assert!(!collector.may_lack_changes, "the watch keeps up");
        collector.add_response(response(11, &[10, 11])).unwrap();
        assert!(collector.may_lack_changes, "two revisions at once come from etcd's database");
    }

    #[test]
    fn a_revision_in_fragments_is_proposed_as_one() {
        let mut collector = ChangeCollector::new(Revision(4), 1 << 20);
        collector.add_response(WatchResponse { fragment: true, ..response(5, &[5, 5]) }).unwrap();
        assert!(!collector.has_whole_revisions());
        collector.add_response(response(5, &[5])).unwrap();
        assert!(collector.has_whole_revisions());
        assert_eq!(places(&mut collector), [(5, 0), (5, 1), (5, 2)]);
    }

    #[test]
    fn reading_ahead_is_limited_by_size_rather_than_count() {
        let small = response(5, &[5]);
        let expected = COLLECTED_BYTES_MAX.div_ceil(small.encoded_len());
        let mut responses = futures_lite::stream::repeat(Ok(small));
        let mut unread = VecDeque::new();
        let reading = poll_once(read_ahead::<()>(&mut responses, &mut unread));
        assert!(futures_lite::future::block_on(reading).is_none());
        assert_eq!(unread.len(), expected);
    }

    #[test]
    fn a_gap_of_the_source_is_no_compaction() {
        let mut collector = ChangeCollector::new(Revision(4), 1 << 20);
        collector.gaps =
            Gaps::decode([0_u64, 0, 0, 5, 5, 50].map(u64::to_le_bytes).as_flattened()).unwrap();
        collector.add_response(response(51, &[5, 51, 51])).unwrap();
        assert_eq!(places(&mut collector), [(5, 0), (51, 0), (51, 1)]);
    }

    #[test]
    fn a_skipped_revision_was_compacted() {
        let mut collector = ChangeCollector::new(Revision(4), 1 << 20);
        let missing = collector.add_response(response(7, &[5, 7]));
        assert!(matches!(missing, Err(Interruption::Compacted)));
        let refused = WatchResponse { compact_revision: 9, canceled: true, ..response(9, &[]) };
        assert!(matches!(
            ChangeCollector::new(Revision(4), 1 << 20).add_response(refused),
            Err(Interruption::Compacted)
        ));
    }
}
