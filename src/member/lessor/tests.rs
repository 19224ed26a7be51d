//! Tests of the lessor with a store and a simulated clock.

use urd_base::ids::Index;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::{AlarmRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest};
use urd_store::Store;
use urd_store::command::Batch;
use urd_store::migration::{self, Step};

use super::lease::seconds;
use super::*;

type Answer = (u32, LeaseResponse);

/// A leader's lessor, and a store to which entries are applied directly.
struct Bench {
    start: Instant,
    now: Instant,
    store: Store,
    index: Index,
    lessor: Lessor<u32>,
}

impl Bench {
    fn new() -> Self {
        let now = Instant::now();
        let mut bench = Self {
            start: now,
            now,
            store: Store::new(),
            index: Index(0),
            lessor: Lessor::new(now, true),
        };
        bench.restart();
        bench
    }

    /// Switches to a new leader, which knows only what is in the store.
    fn restart(&mut self) {
        self.lessor = Lessor::new(self.now, true);
        let view = self.store.publish();
        self.lessor.promote(self.now, view.term(), &view).unwrap();
        assert!(self.lessor.leads());
    }

    fn apply(&mut self, batch: BatchBuilder) {
        self.index = self.index.next();
        let batch = Batch::decode(batch.finish()).expect("own bytes");
        self.store.apply(self.index, Term(1), &batch).unwrap();
        for change in self.store.lease_changes() {
            self.lessor.apply_change(self.now, *change);
        }
        self.store.publish();
    }

    fn command(&mut self, command: &Command) {
        let mut batch = BatchBuilder::default();
        batch.append_command(command);
        self.apply(batch);
    }

    fn grant(&mut self, id: i64, ttl: i64) {
        self.command(&Command::LeaseGrant(LeaseGrantRequest { id, ttl }));
    }

    /// Grants leases 1 to `leases`, in one entry.
    fn grant_many(&mut self, leases: i64, ttl: i64) {
        let mut batch = BatchBuilder::default();
        for id in 1..=leases {
            batch.append_command(&Command::LeaseGrant(LeaseGrantRequest { id, ttl }));
        }
        self.apply(batch);
    }

    fn revoke(&mut self, id: i64) {
        self.command(&Command::LeaseRevoke(LeaseRevokeRequest { id }));
    }

    fn ask(&mut self, sender: u32, request: LeaseRequest) -> Vec<Answer> {
        self.lessor.handle_request(self.now, sender, request);
        self.lessor.take_responses()
    }

    fn renew(&mut self, sender: u32, id: i64) -> Vec<Answer> {
        self.ask(sender, LeaseRequest::Renew(LeaseId(id)))
    }

    fn remaining(&mut self, id: i64) -> Option<i64> {
        let answers = self.ask(0, LeaseRequest::Remaining(LeaseId(id)));
        answers[0].1.expect("it leads")
    }

    fn propose(&mut self) -> Option<BatchBuilder> {
        self.lessor.obey_alarms(&self.store.view());
        while self.lessor.has_due_timers(self.now) {
            self.lessor.fire_due_timers(self.now);
        }
        self.lessor.take_next_batch(self.now, &self.store.view()).unwrap()
    }

    /// Carries out all that is due.
    fn settle(&mut self) {
        while let Some(batch) = self.propose() {
            self.apply(batch);
            self.lessor.proposal_applied(self.now);
        }
    }

    fn sleep(&mut self, milliseconds: u64) {
        self.now += Duration::from_millis(milliseconds);
    }

    /// Sleeps, and does what is due on the way.
    fn live(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.sleep(100);
            self.settle();
        }
    }

    fn exists(&self, id: i64) -> bool {
        self.store.view().lease(LeaseId(id)).unwrap().is_some()
    }

    fn checkpointed(&self, id: i64) -> i64 {
        self.store.view().lease(LeaseId(id)).unwrap().expect("it exists").remaining
    }
}

#[test]
fn a_lease_ends_after_its_time_and_not_before() {
    let mut bench = Bench::new();
    bench.sleep(50);
    bench.grant(7, 2);
    assert_eq!(bench.remaining(7), Some(2));
    bench.sleep(1999);
    bench.settle();
    assert!(bench.exists(7));
    assert_eq!(bench.remaining(7), Some(0));
    bench.sleep(101);
    bench.settle();
    assert!(!bench.exists(7));
    assert_eq!(bench.remaining(7), None);
}

#[test]
fn an_expired_lease_is_not_revoked_during_a_corrupt_alarm() {
    let alarm = |action: AlarmAction| {
        let alarm = AlarmType::Corrupt.into();
        Command::Alarm(AlarmRequest { action: action.into(), member_id: 1, alarm })
    };
    let mut bench = Bench::new();
    bench.grant(7, 2);
    bench.grant(8, 20);
    bench.command(&alarm(AlarmAction::Activate));
    bench.live(6);
    assert!(bench.exists(7) && !bench.lessor.wants_to_propose(bench.now));
    assert_eq!(bench.remaining(7), Some(-4));
    assert_eq!(bench.renew(1, 7), [(1, Ok(None))]);
    assert_eq!(bench.checkpointed(8), 15);
    bench.command(&alarm(AlarmAction::Deactivate));
    bench.settle();
    assert!(!bench.exists(7) && bench.exists(8));
}

#[test]
fn a_renewal_gives_the_whole_ttl_again() {
    let mut bench = Bench::new();
    bench.grant(7, 3);
    for sender in 1..10 {
        bench.sleep(2500);
        bench.settle();
        assert_eq!(bench.renew(sender, 7), [(sender, Ok(Some(3)))]);
        assert_eq!(bench.remaining(7), Some(3));
    }
    bench.live(4);
    assert!(!bench.exists(7));
    assert_eq!(bench.renew(1, 7), [(1, Ok(None))]);
}

/// The lease has expired. Its holder gets the response when its keys are deleted.
#[test]
fn a_renewal_that_comes_too_late_waits_for_the_revocation() {
    let mut bench = Bench::new();
    bench.grant(7, 2);
    bench.sleep(2000);
    assert_eq!(bench.renew(1, 7), []);
    let entry = bench.propose().expect("the expiry");
    assert_eq!(bench.renew(2, 7), []);
    bench.apply(entry);
    bench.lessor.proposal_applied(bench.now);
    assert_eq!(bench.lessor.take_responses(), [(1, Ok(None)), (2, Ok(None))]);
}

#[test]
fn the_remaining_ttl_survives_a_leader_change() {
    let mut bench = Bench::new();
    bench.grant(7, 60);
    bench.live(31);
    bench.restart();
    // Checkpointed after 6, 12, ... 30 seconds.
    assert_eq!(bench.remaining(7), Some(30));
    bench.live(13);
    bench.restart();
    assert_eq!(bench.remaining(7), Some(18));
    bench.live(19);
    assert!(!bench.exists(7));
}

/// However often the leader changes, a lease lives at least as long as its holder was promised.
#[test]
fn no_lease_ends_before_its_holder_was_told() {
    let mut rng = fastrand::Rng::with_seed(1);
    for round in 0..100 {
        let mut bench = Bench::new();
        let ttl = rng.i64(2..90);
        bench.grant(7, ttl);
        let mut promised = bench.now + seconds(ttl);
        let mut entry: Option<BatchBuilder> = None;
        let mut asked = BTreeMap::new();
        for step in 0..400 {
            bench.sleep(rng.u64(0..1500));
            match rng.u8(..10) {
                0 => {
                    // The entry under way reaches the log, or not.
                    if let Some(entry) = entry.take()
                        && rng.bool()
                    {
                        bench.apply(entry);
                    }
                    bench.restart();
                }
                1..4 => {
                    asked.insert(step, bench.now);
                    bench.lessor.handle_request(bench.now, step, LeaseRequest::Renew(LeaseId(7)));
                }
                4..7 => {
                    if let Some(entry) = entry.take() {
                        bench.apply(entry);
                        bench.lessor.proposal_applied(bench.now);
                    }
                }
                _ => entry = entry.or(bench.propose()),
            }
            bench.lessor.respond_to_late_renewals(bench.now);
            for (step, answer) in bench.lessor.take_responses() {
                if let Ok(Some(ttl)) = answer {
                    promised = promised.max(asked[&step] + seconds(ttl));
                }
            }
            let at = bench.now - bench.start;
            assert!(
                bench.exists(7) || bench.now >= promised,
                "round {round}, step {step}, at {at:?}: a lease of {ttl} s has ended too early"
            );
            if !bench.exists(7) {
                break;
            }
        }
    }
}

/// A checkpoint that a later leader would read must be gone before the holder relies on the
/// renewal.
#[test]
fn a_renewal_after_a_checkpoint_is_answered_when_that_is_cleared() {
    let mut bench = Bench::new();
    bench.grant(7, 60);
    bench.live(7);
    assert_eq!(bench.checkpointed(7), 54);
    assert_eq!(bench.renew(1, 7), []);
    let entry = bench.propose().expect("it is cleared");
    assert_eq!(bench.renew(2, 7), []);
    bench.apply(entry);
    bench.lessor.proposal_applied(bench.now);
    assert_eq!(bench.checkpointed(7), 0);
    assert_eq!(bench.lessor.take_responses(), [(1, Ok(Some(60))), (2, Ok(Some(60)))]);
    assert_eq!(bench.renew(3, 7), [(3, Ok(Some(60)))]);
}

/// So must one that is only under way.
#[test]
fn a_renewal_beside_a_checkpoint_under_way_waits_too() {
    let mut bench = Bench::new();
    bench.grant(7, 60);
    bench.sleep(6100);
    let checkpoint = bench.propose().expect("a checkpoint");
    assert_eq!(bench.renew(1, 7), []);
    bench.apply(checkpoint);
    bench.lessor.proposal_applied(bench.now);
    assert_eq!(bench.lessor.take_responses(), []);
    bench.settle();
    assert_eq!(bench.checkpointed(7), 0);
    assert_eq!(bench.lessor.take_responses(), [(1, Ok(Some(60)))]);
}

#[test]
fn a_lease_that_expires_while_its_checkpoint_is_cleared_is_not_reported_as_renewed() {
    let mut bench = Bench::new();
    bench.grant(7, 6);
    bench.live(5);
    assert_eq!(bench.checkpointed(7), 1);
    assert_eq!(bench.renew(1, 7), []);
    let entry = bench.propose().expect("it is cleared");
    bench.sleep(6100);
    assert_eq!(bench.renew(2, 7), []);
    bench.apply(entry);
    bench.lessor.proposal_applied(bench.now);
    bench.settle();
    assert!(!bench.exists(7));
    assert_eq!(bench.lessor.take_responses(), [(1, Ok(None)), (2, Ok(None))]);
}

#[test]
fn a_lease_that_is_kept_alive_often_is_never_checkpointed() {
    let mut bench = Bench::new();
    bench.grant(7, 12);
    for sender in 0..20 {
        bench.live(4);
        assert_eq!(bench.renew(sender, 7), [(sender, Ok(Some(12)))]);
        assert_eq!(bench.checkpointed(7), 0);
    }
}

#[test]
fn regular_renewals_write_nothing_whatever_the_ttl() {
    for ttl in [2, 20, 60, 3600] {
        let mut bench = Bench::new();
        bench.grant(7, ttl);
        for sender in 0..10 {
            assert_eq!(bench.renew(sender, 7), [(sender, Ok(Some(ttl)))]);
            bench.sleep(ttl.unsigned_abs() * 400);
            assert!(bench.propose().is_none());
        }
    }
}

#[test]
fn a_checkpointed_lease_is_renewed_while_no_entry_commits() {
    let mut bench = Bench::new();
    bench.grant(7, 60);
    bench.live(20);
    assert_eq!(bench.renew(1, 7), []);
    let stalled = bench.propose().expect("it is cleared");
    bench.now = bench.lessor.next_renewal_deadline().expect("the renewal waits");
    bench.lessor.respond_to_late_renewals(bench.now);
    assert_eq!(bench.lessor.take_responses(), [(1, Ok(Some(bench.checkpointed(7))))]);
    for sender in 2..10 {
        bench.live(50);
        assert_eq!(bench.renew(sender, 7), [(sender, Ok(Some(42)))]);
    }
    bench.apply(stalled);
    bench.lessor.proposal_applied(bench.now);
    assert_eq!(bench.renew(1, 7), [(1, Ok(Some(60)))]);
}

#[test]
fn an_entry_that_failed_is_proposed_again_after_a_while() {
    let mut bench = Bench::new();
    bench.grant(7, 2);
    bench.grant(8, 60);
    bench.live(1);
    bench.command(&Command::LeaseCheckpoints(LeaseCheckpoints {
        as_of: bench.index.0,
        checkpoints: vec![LeaseCheckpoint { id: 8, remaining_ttl: 30 }],
    }));
    bench.restart();
    bench.sleep(2500);
    assert_eq!(bench.renew(1, 8), []);
    assert!(bench.propose().is_some());
    bench.lessor.proposal_failed(bench.now, Unavailable::NoSpace);
    assert_eq!(bench.lessor.take_responses(), [(1, Ok(Some(30)))]);
    assert!(bench.propose().is_none(), "not at once");
    bench.sleep(1000);
    bench.settle();
    assert!(!bench.exists(7));
    assert_eq!(bench.renew(2, 8), [(2, Ok(Some(60)))]);
}

/// The id of an expired lease may be taken again before the entry that revokes it is applied.
#[test]
fn a_lease_granted_anew_is_not_ended_for_the_old_one() {
    let mut bench = Bench::new();
    bench.grant(7, 2);
    bench.sleep(2500);
    let expiry = bench.propose().expect("the expiry");
    bench.revoke(7);
    bench.grant(7, 30);
    bench.apply(expiry);
    bench.lessor.proposal_applied(bench.now);
    assert!(bench.exists(7));
    assert_eq!(bench.remaining(7), Some(30));
}

#[test]
fn entries_are_bounded_and_nothing_is_left_behind() {
    const LEASES: i64 = 5000;
    let mut bench = Bench::new();
    bench.grant_many(LEASES, 2);
    // Two with many keys.
    for (lease, keys) in [(1, 1500), (2, 600)] {
        for key in 0..keys {
            let key = format!("{lease}/{key}").into();
            bench.command(&Command::Put(PutRequest { key, lease, ..PutRequest::default() }));
        }
    }
    bench.sleep(3000);
    let mut entries = 0;
    while let Some(batch) = bench.propose() {
        let decoded = Batch::decode(batch.clone().finish()).expect("own bytes");
        let [Command::LeaseExpiry(expiry)] = decoded.commands() else {
            panic!("{:?}", decoded.commands())
        };
        assert!(expiry.leases.len() <= limits::LEASES_PER_EXPIRY);
        let keys = |id: &i64| {
            bench.store.view().count_attached(LeaseId(*id), limits::LEASE_KEYS_PER_EXPIRY).unwrap()
        };
        let before_last = &expiry.leases[..expiry.leases.len() - 1];
        assert!(before_last.iter().map(keys).sum::<usize>() < limits::LEASE_KEYS_PER_EXPIRY);
        bench.apply(batch);
        bench.lessor.proposal_applied(bench.now);
        entries += 1;
    }
    assert!(entries >= LEASES as usize / limits::LEASES_PER_EXPIRY, "{entries} entries");
    assert_eq!(bench.store.view().for_each_lease(LeaseId(0), 0, |_, _| ()).unwrap(), None);
    assert_eq!(bench.store.check(), []);
}

#[test]
fn all_are_checkpointed_before_a_stop() {
    let mut bench = Bench::new();
    bench.grant_many(2000, 60);
    bench.sleep(3500);
    bench.grant(3000, 60);
    bench.settle();
    bench.lessor.checkpoint_all();
    assert!(!bench.lessor.has_written_checkpoints());
    bench.settle();
    assert!(bench.lessor.has_written_checkpoints());
    // A lease with its whole TTL needs none.
    assert_eq!([1, 2000, 3000].map(|id| bench.checkpointed(id)), [57, 57, 0]);
}

#[test]
fn an_entry_has_a_bounded_number_of_checkpoints() {
    let mut bench = Bench::new();
    bench.grant_many(limits::LEASE_CHECKPOINTS_PER_ENTRY as i64 + 1, 60);
    bench.sleep(3500);
    bench.lessor.checkpoint_all();
    bench.lessor.fire_due_timers(bench.now);
    let time = bench.lessor.clock.at(bench.now);
    let entries = [1, 2].map(|_entry| bench.lessor.take_checkpoints(time).1.len());
    assert_eq!(entries, [limits::LEASE_CHECKPOINTS_PER_ENTRY, 1]);
}

#[test]
fn the_interval_grows_with_the_number_of_leases() {
    let mut bench = Bench::new();
    let leases = LEASE_CHECKPOINTS_PER_SECOND as i64 * 8 + 1;
    bench.grant_many(leases, 20);
    bench.live(7);
    assert_eq!(bench.checkpointed(leases), 0);
    bench.live(2);
    assert!(bench.checkpointed(leases) > 0);
}

#[test]
fn a_demoted_lessor_refuses_requests_and_expires_nothing() {
    let mut bench = Bench::new();
    bench.grant(7, 60);
    bench.live(7);
    assert_eq!(bench.renew(1, 7), []);
    bench.lessor.demote(bench.now);
    assert_eq!(bench.lessor.take_responses(), [(1, Err(Unavailable::LeaderChanged))]);
    assert_eq!(bench.renew(2, 7), [(2, Err(Unavailable::NoLeader))]);
    bench.live(100);
    assert!(bench.exists(7));
    // Outcomes of earlier proposals are ignored.
    bench.lessor.proposal_applied(bench.now);
    bench.lessor.proposal_failed(bench.now, Unavailable::LeaderChanged);
}

/// A committed entry may not be applied yet. Without it, a lease would end earlier than its holder
/// was promised.
#[test]
fn a_leader_waits_for_what_earlier_ones_did() {
    let mut bench = Bench::new();
    bench.grant(1, 60);
    bench.live(40);
    let before = bench.store.view();
    bench.restart();
    assert_eq!(bench.remaining(1), Some(24), "it was checkpointed, 36 s after it was granted");
    assert_eq!(bench.renew(7, 1), []);
    bench.settle();
    assert_eq!(bench.lessor.take_responses(), [(7, Ok(Some(60)))]);
    // The next leader has the entry that cleared the checkpoint, and its own first one behind it.
    bench.lessor = Lessor::new(bench.now, true);
    bench.lessor.promote(bench.now, Term(2), &before).unwrap();
    assert!(!bench.lessor.leads());
    bench.index = bench.index.next();
    bench.store.apply(bench.index, Term(2), &Batch::default()).unwrap();
    let view = bench.store.publish();
    bench.lessor.promote(bench.now, Term(2), &view).unwrap();
    assert!(bench.lessor.leads_in(Term(2)));
    assert_eq!(bench.remaining(1), Some(60));
}

#[test]
fn a_migration_stops_the_lessor() {
    let mut bench = Bench::new();
    let begin = Step::Begin(migration::Begin { cluster_id: 1 });
    bench.command(&Command::Migration(migration::MigrationRequest { step: Some(begin) }));
    assert!(!bench.lessor.leads());
}

#[test]
fn a_held_lease_expires_only_after_its_release() {
    let mut bench = Bench::new();
    let step = |step| Command::Migration(migration::MigrationRequest { step: Some(step) });
    let release = |leases, ends_hold| step(Step::Release(migration::Release { leases, ends_hold }));
    let set = (1..=3).map(|id| migration::MigratedLease { id, ttl: 20, remaining: 0 }).collect();
    for next in [
        Step::Begin(migration::Begin { cluster_id: 1 }),
        Step::Copied(migration::Copied {}),
        Step::Leases(migration::Leases { set, gone: Vec::new() }),
        Step::SetPhase(migration::SetPhase { phase: migration::Phase::Switching.into() }),
        Step::Settled(migration::Settled {}),
        Step::Finish(migration::Finish { revision: 0, holds_leases: true }),
    ] {
        bench.command(&step(next));
    }
    bench.restart();
    bench.grant(4, 20);
    bench.live(10);
    bench.lessor.checkpoint_all();
    bench.live(20);
    assert_eq!([1, 2, 3, 4].map(|id| bench.exists(id)), [true, true, true, false]);
    assert_eq!(
        (bench.checkpointed(1), bench.store.view().held_leases().unwrap()),
        (0, [1, 2, 3].map(LeaseId).to_vec())
    );

    assert_eq!(bench.renew(7, 2), [(7, Ok(Some(20)))], "its holder has moved");
    bench.command(&release(vec![1, 2, 4], false));
    bench.live(1);
    assert_eq!([1, 2, 3].map(|id| bench.exists(id)), [false, true, true]);
    bench.restart();
    bench.live(30);
    assert_eq!([2, 3].map(|id| bench.exists(id)), [false, true], "the next leader knows both");

    bench.command(&release(Vec::new(), true));
    bench.live(19);
    assert!(bench.exists(3), "etcd may have renewed it until the hold ended");
    bench.live(2);
    assert!(!bench.exists(3));
}

#[test]
fn a_new_leader_loads_leases_in_steps_and_serves_all_meanwhile() {
    const LEASES: i64 = 3 * LEASES_PER_PASS as i64;
    let mut bench = Bench::new();
    bench.grant_many(LEASES, 3);
    bench.restart();
    assert_eq!(bench.lessor.leases.len(), LEASES_PER_PASS);
    bench.revoke(LEASES - 1);
    bench.grant(LEASES + 1, 60);
    assert_eq!(bench.renew(1, LEASES), []);
    assert_eq!(bench.renew(2, LEASES - 1), []);
    bench.lessor.load(bench.now, &bench.store.view()).unwrap();
    assert_eq!(bench.lessor.take_responses(), [(1, Ok(Some(3))), (2, Ok(None))]);
    assert_eq!(bench.lessor.leases.len(), 2 * LEASES_PER_PASS + 2);
    bench.sleep(1000);
    bench.lessor.load(bench.now, &bench.store.view()).unwrap();
    assert!(!bench.lessor.is_loading());
    assert_eq!([LEASES, LEASES + 1].map(|id| bench.remaining(id)), [Some(2), Some(59)]);
    bench.live(4);
    assert_eq!(bench.store.view().lease_count().unwrap(), 1);
}

#[test]
fn a_backlog_of_checkpoints_is_bounded_and_delays_no_expiry() {
    const LEASES: i64 = 3 * LEASES_PER_PASS as i64;
    let mut bench = Bench::new();
    bench.grant_many(LEASES, 60);
    bench.grant(LEASES + 1, 7);
    bench.sleep(7100);
    bench.lessor.checkpoint_all();
    let first = bench.propose().expect("checkpoints and an expiry");
    assert!(bench.lessor.to_checkpoint.len() <= LEASES_PER_PASS + CHUNK_LEASES_MAX);
    bench.apply(first);
    bench.lessor.proposal_applied(bench.now);
    assert!(!bench.exists(LEASES + 1));
    bench.settle();
    assert!(bench.lessor.has_written_checkpoints());
    assert_eq!([1, LEASES].map(|id| bench.checkpointed(id)), [53, 53]);
}

#[test]
fn the_longest_ttl_is_exact() {
    let mut bench = Bench::new();
    bench.grant(7, limits::LEASE_TTL_MAX);
    bench.live(1);
    assert_eq!(bench.remaining(7), Some(limits::LEASE_TTL_MAX - 1));
    assert_eq!(bench.renew(1, 7), [(1, Ok(Some(limits::LEASE_TTL_MAX)))]);
}
