//! The leader's clock for nodes of the v2 API: has them expire when their time is over.
//!
//! The store has the time at which a node expires, in Unix time by the clock of the member that
//! proposed it. The leader compares the first of these times with its own clock, and proposes an
//! entry in which a bounded number of nodes expire. One entry is under way at a time, so that a
//! write waits for no more than one. All members remove the nodes whose time is not after the time
//! in the entry; none reads its own clock. An entry that is applied late, or under another leader,
//! does no harm: it removes only nodes whose time is over, and a node whose time was extended has
//! the later time in the store.

use std::time::{Duration, Instant};

use urd_base::limits;
use urd_store::command::{BatchBuilder, Command};
use urd_store::v2::Expiry;
use urd_store::{Checked, View};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Nodes expire when the clock reaches a multiple of this, so that many share one durable write.
/// etcd's step is five times as long.
const STEP_NANOSECONDS: i64 = 100_000_000;

/// Proposes the expiry of v2 nodes, one entry at a time.
#[derive(Debug)]
pub(crate) struct V2Expiry {
    /// Number of v2 events that the store keeps (`--v2-history`).
    history_size: u64,
    /// Cached earliest expiration time of any v2 node, in nanoseconds of Unix time. `None` if no
    /// node has a TTL.
    earliest_expiration: Option<i64>,
    cached_at_v2_index: Option<u64>,
    is_in_flight: bool,
    retry_at: Option<Instant>,
}

impl V2Expiry {
    pub(crate) fn new(history_size: u64) -> Self {
        Self {
            history_size,
            earliest_expiration: None,
            cached_at_v2_index: None,
            is_in_flight: false,
            retry_at: None,
        }
    }

    #[inline]
    pub(crate) fn update_earliest_expiration(&mut self, view: &View) -> Checked<()> {
        // Skip the look-up while the v2 index is unchanged: every change of an expiration time
        // raises that index.
        if self.cached_at_v2_index != Some(view.v2_index()) {
            self.earliest_expiration = view.v2_first_expiration()?;
            self.cached_at_v2_index = Some(view.v2_index());
        }
        Ok(())
    }

    pub(crate) fn wants_to_propose(&self, now: Instant, unix_nanoseconds: i64) -> bool {
        let waits_for_retry = self.retry_at.is_some_and(|retry_at| now < retry_at);
        let step_begin = unix_nanoseconds - unix_nanoseconds % STEP_NANOSECONDS;
        !self.is_in_flight
            && !waits_for_retry
            && self.earliest_expiration.is_some_and(|expiration| expiration <= step_begin)
    }

    /// The batch that expires v2 nodes, if any are due. Report its outcome to [`V2Expiry::applied`]
    /// or [`V2Expiry::failed`].
    pub(crate) fn propose(&mut self, now: Instant, unix_nanoseconds: i64) -> Option<BatchBuilder> {
        if !self.wants_to_propose(now, unix_nanoseconds) {
            return None;
        }
        self.is_in_flight = true;
        self.retry_at = None;
        let expiry = Expiry {
            cutoff: unix_nanoseconds,
            nodes_max: limits::V2_NODES_PER_EXPIRY,
            // Expiries add watch events. The entry says how many events to keep, since members'
            // flags may differ.
            history: self.history_size,
        };
        Some(BatchBuilder::of_command(&Command::V2Expiry(expiry)))
    }

    pub(crate) fn applied(&mut self) {
        debug_assert!(self.is_in_flight, "invariant: an expiry of v2 has one outcome");
        self.is_in_flight = false;
    }

    /// The proposal has failed, or its outcome is unknown.
    pub(crate) fn failed(&mut self, now: Instant) {
        debug_assert!(self.is_in_flight, "invariant: an expiry of v2 has one outcome");
        self.is_in_flight = false;
        self.retry_at = Some(now + RETRY_DELAY);
    }
}

#[cfg(test)]
mod tests {
    use urd_base::ids::{Index, Term};
    use urd_store::Store;
    use urd_store::command::Batch;
    use urd_store::v2::{V2Request, WriteAction};

    use super::*;

    struct Bench {
        store: Store,
        expiry: V2Expiry,
        start: Instant,
    }

    impl Bench {
        fn new() -> Self {
            let store = Store::new();
            let expiry = V2Expiry::new(10);
            Self { store, expiry, start: Instant::now() }
        }

        fn apply(&mut self, batch: BatchBuilder) {
            let batch = Batch::decode(batch.finish()).unwrap();
            self.store.apply(self.store.applied().next(), Term(1), &batch).unwrap();
            self.expiry.update_earliest_expiration(&self.store.publish()).unwrap();
        }

        fn set(&mut self, path: &str, expiration: i64) {
            let mut batch = BatchBuilder::default();
            batch.append_v2(&V2Request {
                action: WriteAction::Set.into(),
                path: path.to_owned(),
                expiration: Some(expiration),
                history: 10,
                ..V2Request::default()
            });
            self.apply(batch);
        }

        fn propose(&mut self, seconds: u64, unix: i64) -> Option<BatchBuilder> {
            self.expiry.propose(self.start + Duration::from_secs(seconds), unix)
        }

        fn nodes(&self) -> usize {
            let root = urd_store::v2::V2Path::root();
            self.store.view().v2_get(&root, true, 0).unwrap().unwrap().node.nodes.len()
        }
    }

    /// Any time after the year 2000.
    const T: i64 = 2_000_000_000_000_000_000;

    #[test]
    fn only_expired_nodes_are_removed() {
        let mut bench = Bench::new();
        assert!(bench.propose(0, i64::MAX).is_none(), "nothing expires");
        bench.set("/a", T);
        bench.set("/b", T + 5);
        assert!(bench.propose(0, T - 1).is_none());
        let batch = bench.propose(0, T).expect("its time is over");
        assert!(bench.propose(0, T + 9).is_none(), "one at a time");
        bench.apply(batch);
        bench.expiry.applied();
        assert_eq!(bench.nodes(), 1);
        assert!(bench.propose(0, T + STEP_NANOSECONDS - 1).is_none(), "once in a step");
        assert!(bench.propose(0, T + STEP_NANOSECONDS).is_some());
    }

    #[test]
    fn many_nodes_expire_in_several_entries() {
        let mut bench = Bench::new();
        let crowd = 2 * limits::V2_NODES_PER_EXPIRY as usize + 1;
        (0..crowd).for_each(|nth| bench.set(&format!("/{nth}"), T));
        let mut entries = 0;
        while let Some(batch) = bench.propose(0, T) {
            bench.apply(batch);
            bench.expiry.applied();
            entries += 1;
        }
        assert_eq!((entries, bench.nodes()), (3, 0));
        assert_eq!(bench.store.applied(), Index(crowd as u64 + 3));
    }

    #[test]
    fn a_failed_entry_is_proposed_again() {
        let mut bench = Bench::new();
        bench.set("/a", T);
        bench.propose(0, T).expect("its time is over");
        bench.expiry.failed(bench.start);
        assert!(bench.propose(0, T).is_none(), "not at once");
        assert!(bench.propose(1, T).is_some());
    }

    #[test]
    fn a_node_whose_time_was_extended_stays() {
        let mut bench = Bench::new();
        bench.set("/a", T);
        let late = bench.propose(0, T).expect("its time is over");
        bench.set("/a", T + 100);
        bench.apply(late);
        assert_eq!(bench.nodes(), 1);
    }
}
