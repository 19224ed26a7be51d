//! A copied history gives the same data as the requests that made it.

use std::collections::BTreeMap;

use urd_base::error::Rejected;
use urd_base::history::{ClusterHistory, Origin, Timeline};
use urd_base::ids::{Index, LeaseId, Revision};
use urd_proto::authpb::{self, Permission, UserAddOptions};
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, MemberUpdateRequest};

use super::generator::{Generator, text};
use super::{Feed, assert_sound, bytes, compact, delete, ok, put, range, txn_of};
use crate::command::{Batch, BatchBuilder, Command, DecodeError};
use crate::gaps::{Gap, Gaps};
use crate::history::Identify;
use crate::migration::{
    Begin, Change, Changes, Clear, Copied, End, Finish, Leases, MigratedCompaction, MigratedLease,
    MigratedUsers, MigrationRequest, Phase, Release, SetPhase, Settled, Source, SourceGaps,
    SourceSnapshot, StagedStep, StandbyFailover, Step, Succession,
};
use crate::record::LiveKeyValue;
use crate::{CommandOutcome, View, auth, validate};

const CLUSTER: u64 = 0xcdf8_181e_3277_30f3;

fn step(step: Step) -> Command {
    Command::Migration(MigrationRequest { step: Some(step) })
}

fn begin() -> Command {
    step(Step::Begin(Begin { cluster_id: CLUSTER }))
}

fn set_phase(phase: Phase) -> Command {
    step(Step::SetPhase(SetPhase { phase: phase as i32 }))
}

/// All changes after a revision that were not removed, in order.
fn changes_after(view: &View, revision: i64) -> Vec<Change> {
    let from = urd_engine::ChangeId::first_of(Revision(revision + 1));
    let changes = crate::tests::history(view.snapshot().changes(from)).map(|change| {
        let value = LiveKeyValue::of_change(&change).map(|live| live.record);
        Change {
            revision: change.id.revision.0,
            sub: change.id.sub,
            key: change.key.to_vec().into(),
            value: value.map(|it| it.value.to_bytes()).unwrap_or_default(),
            create_revision: value.map_or(0, |it| it.create_revision.0),
            version: value.map_or(0, |it| it.version),
            lease: value.map_or(0, |it| it.lease.0),
            form: 0,
        }
    });
    changes.collect()
}

fn ttls(view: &View) -> BTreeMap<i64, i64> {
    let mut ttls = BTreeMap::new();
    view.for_each_lease(LeaseId(i64::MIN), usize::MAX, |id, lease| {
        ttls.insert(id.0, lease.ttl);
    })
    .unwrap();
    ttls
}

/// All changes as they are stored, and the attached keys.
fn records(view: &View) -> Vec<String> {
    let changes = crate::tests::history(view.snapshot().changes(Default::default()));
    let mut records: Vec<_> =
        changes.map(|it| format!("{:?}", (it.id, it.key, it.metadata, it.value))).collect();
    let attached = crate::tests::records(view.snapshot().cursor_in(&[0x01], vec![0x02]));
    records.extend(attached.map(|(key, _)| key.escape_ascii().to_string()));
    records
}

fn assert_equal(source: &mut Feed, copy: &mut Feed, at: &str) {
    for feed in [&mut *source, &mut *copy] {
        while !feed.store.run_compaction() {}
    }
    let source = source.view();
    let copy = copy.view();
    assert_eq!(copy.revision(), source.revision(), "{at}");
    assert_eq!(copy.compacted(), source.compacted(), "{at}");
    assert_eq!(copy.live_keys(), source.live_keys(), "{at}");
    assert_eq!(copy.hash_kv(Revision(0)).unwrap(), source.hash_kv(Revision(0)).unwrap(), "{at}");
    assert_eq!(ttls(&copy), ttls(&source), "{at}");
    assert!(records(&copy) == records(&source), "{at}: the records differ");
    assert_sound(&copy);
}

/// Applies the steps that a migration proposes to copy what has changed in the source.
fn copy_changes(source: &View, copy: &mut Feed) {
    let after = copy.store.migration_record().expect("it follows").revision;
    let changes = changes_after(source, after);
    let source_revision = source.revision().0;
    let changes = Changes { after, changes, source_revision, ..Changes::default() };
    ok(copy.apply(&step(Step::Changes(changes))));
    let now = ttls(source);
    let before = ttls(&copy.view());
    let set = now.iter().map(|(&id, &ttl)| MigratedLease { id, ttl, remaining: 0 }).collect();
    let gone = before.into_keys().filter(|id| !now.contains_key(id)).collect();
    ok(copy.apply(&step(Step::Leases(Leases { set, gone }))));
    let compaction = MigratedCompaction { revision: source.compacted().0 };
    ok(copy.apply(&step(Step::Compaction(compaction))));
}

/// A copy that follows an empty source.
fn following_copy() -> Feed {
    let mut copy = Feed::new();
    ok(copy.apply(&begin()));
    ok(copy.apply(&step(Step::Snapshot(SourceSnapshot { revision: 1, compacted: -1 }))));
    ok(copy.apply(&step(Step::Copied(Copied {}))));
    assert_eq!(
        copy.store.migration_record().map(|migration| migration.phase()),
        Some(Phase::Following)
    );
    copy
}

fn is_valid(command: &Command) -> bool {
    match command {
        Command::Put(request) => validate::put(request).is_ok(),
        Command::DeleteRange(request) => validate::delete_range(request).is_ok(),
        Command::Txn(request) => validate::txn(request, 128).is_ok(),
        Command::LeaseCheckpoints(_) | Command::Alarm(_) => false,
        _ => true,
    }
}

#[test]
fn a_followed_history_gives_the_data_that_requests_give() {
    for seed in 0..8 {
        let mut generator = Generator::new(seed);
        let mut source = Feed::new();
        let mut copy = following_copy();
        for at in 0..300 {
            let newest = source.store.revision().0;
            let command = generator.command(newest, source.index.0);
            if is_valid(&command) {
                source.apply(&command).ok();
            }
            // Compactions remove changes, so the migration reads before each.
            if generator.rng().bool() || matches!(command, Command::Compaction(_)) {
                copy_changes(&source.view(), &mut copy);
            }
            if at % 16 == 0 {
                assert_sound(&copy.view());
            }
        }
        copy_changes(&source.view(), &mut copy);
        assert_equal(&mut source, &mut copy, &format!("seed {seed}"));
    }
}

/// Copies `source` from the position of the copy up to revision `until`, with a few revisions in
/// each entry.
fn copy_until(source: &View, copy: &mut Feed, until: i64, rng: &mut fastrand::Rng) {
    let mut after = copy.store.migration_record().expect("it copies").revision;
    let mut changes = changes_after(source, after);
    changes.retain(|change| change.revision <= until);
    while let Some(first) = changes.first() {
        let last = first.revision + rng.i64(0..5);
        let end = changes.partition_point(|change| change.revision <= last);
        let part: Vec<Change> = changes.drain(..end).collect();
        let revision = part.last().expect("not empty").revision;
        let message = Changes { after, changes: part, ..Changes::default() };
        ok(copy.apply(&step(Step::Changes(message))));
        after = revision;
    }
}

fn leases_of(source: &View) -> Command {
    let set =
        ttls(source).into_iter().map(|(id, ttl)| MigratedLease { id, ttl, remaining: 0 }).collect();
    step(Step::Leases(Leases { set, gone: Vec::new() }))
}

#[test]
fn a_copied_snapshot_gives_the_data_that_requests_give() {
    for seed in 0..8 {
        let mut generator = Generator::new(seed);
        let mut source = Feed::new();
        let mut copy = Feed::new();
        ok(copy.apply(&begin()));
        for round in 0..3 {
            for _ in 0..150 {
                let command = generator.command(source.store.revision().0, source.index.0);
                if is_valid(&command) {
                    source.apply(&command).ok();
                }
                if generator.rng().bool() {
                    source.store.run_compaction();
                }
            }
            let view = source.view();
            let revision = view.revision().0;
            let compacted = view.compacted().0;
            let snapshot = SourceSnapshot { revision, compacted };
            if !copy.store.migration_record().expect("it copies").can_continue_from(snapshot) {
                let refused = copy.apply(&step(Step::Snapshot(snapshot)));
                assert_eq!(refused, Err(Rejected::MigrationMismatch));
                for (up_to, is_last) in [(revision / 2, false), (0, true)] {
                    ok(copy.apply(&step(Step::Clear(Clear { up_to, is_last }))));
                    assert_sound(&copy.view());
                }
                assert_eq!((copy.view().live_keys(), ttls(&copy.view()).len()), (0, 0));
            }
            ok(copy.apply(&step(Step::Snapshot(snapshot))));
            ok(copy.apply(&leases_of(&view)));
            // The copying is interrupted twice.
            let until = if round < 2 { revision / 2 } else { revision };
            copy_until(&view, &mut copy, until, generator.rng());
            assert_sound(&copy.view());
        }
        ok(copy.apply(&step(Step::Copied(Copied {}))));
        // Leases that ended while the copying was interrupted.
        copy_changes(&source.view(), &mut copy);
        assert_equal(&mut source, &mut copy, &format!("seed {seed}"));
    }
}

fn version(revision: i64, sub: u32, key: &str) -> Change {
    let key = bytes(key);
    let value = bytes("v");
    Change { revision, sub, key, value, create_revision: revision, version: 1, lease: 0, form: 0 }
}

fn changes(after: i64, changes: Vec<Change>) -> Changes {
    Changes { after, changes, ..Changes::default() }
}

/// etcd compacts, and a snapshot of it still has changes that it is about to remove.
#[test]
fn deleted_keys_stay_deleted_if_they_are_copied_after_a_compaction() {
    const KEYS: i64 = 40;
    for slice in 1..20 {
        let mut copy = following_copy();
        ok(copy.apply(&step(Step::Changes(changes(1, vec![version(2, 0, "old")])))));
        ok(copy.apply(&step(Step::Clear(Clear { up_to: 0, is_last: true }))));
        let snapshot = SourceSnapshot { revision: 100, compacted: 100 };
        ok(copy.apply(&step(Step::Snapshot(snapshot))));
        let mut apply = |change: Change, may_compact: bool| {
            let after = copy.store.migration_record().expect("it copies").revision;
            ok(copy.apply(&step(Step::Changes(changes(after, vec![change])))));
            if may_compact {
                copy.store.run_compaction();
            }
        };
        for key in 0..KEYS {
            apply(version(2 + key, 0, &key.to_string()), false);
        }
        for key in 0..KEYS {
            let put = version(2 + KEYS + key, 0, &key.to_string());
            apply(Change { create_revision: 0, version: 0, value: bytes(""), ..put }, true);
        }
        apply(version(100, 0, "last"), true);
        ok(copy.apply(&step(Step::Copied(Copied {}))));
        while !copy.store.run_compaction() {}
        let view = copy.view();
        assert_eq!(
            (view.live_keys(), view.snapshot().count(&[], None).unwrap()),
            (1, 1),
            "{slice}"
        );
        let all = view.range(&range("\0", "\0")).unwrap().expect("a range");
        assert_eq!(all.kvs.len(), 1, "slices of {slice}");
        // Nothing that a compaction removes is left.
        assert_eq!(changes_after(&view, 0).len(), 1, "slices of {slice}");
        assert_sound(&view);
    }
}

#[test]
fn copied_values_can_be_compressed() {
    let mut copy = following_copy();
    let mut change = version(2, 0, "a");
    change.value = text(9000);
    let value = change.value.clone();
    change.compress();
    assert!(change.value.len() < value.len());
    let damaged = Change { form: 9, ..change.clone() };
    ok(copy.apply(&step(Step::Changes(changes(1, vec![change])))));
    let read = copy.view().range(&range("a", "")).unwrap().expect("it is there");
    assert_eq!(read.kvs[0].value, value);
    let mut entry = BatchBuilder::default();
    entry.append_command(&step(Step::Changes(changes(2, vec![damaged]))));
    assert_eq!(Batch::decode(entry.finish()), Err(DecodeError::Value));
}

#[test]
fn changes_that_do_not_follow_the_last_one_are_refused() {
    let mut copy = following_copy();
    let mut apply = |message: Changes| copy.apply(&step(Step::Changes(message))).map(|_| ());
    let first = changes(1, vec![version(2, 0, "a"), version(3, 0, "b")]);
    assert_eq!(apply(first.clone()), Ok(()));
    let refused = Err(Rejected::MigrationMismatch);
    assert_eq!(apply(first), refused, "twice");
    assert_eq!(apply(changes(4, vec![version(5, 0, "a")])), refused, "revision 4 is missing");
    assert_eq!(apply(changes(3, vec![version(3, 1, "a")])), refused);
    assert_eq!(apply(changes(3, vec![version(5, 0, "a"), version(4, 0, "b")])), refused);
    assert_eq!(apply(changes(3, vec![version(4, 0, "a"), version(4, 0, "b")])), refused);
    assert_eq!(apply(changes(3, vec![version(i64::MAX, 0, "a")])), refused);
    assert_eq!(
        apply(changes(3, vec![Change { create_revision: 5, ..version(4, 0, "a") }])),
        refused
    );
    assert_eq!(apply(changes(3, vec![Change { version: -1, ..version(4, 0, "a") }])), refused);
    assert_eq!(copy.view().revision(), Revision(3));
    copy.finish();
}

#[test]
fn a_revision_in_several_entries_appears_at_once() {
    let mut copy = following_copy();
    let part = |part, has_more, change| {
        step(Step::Changes(Changes { part, has_more, ..changes(1, vec![change]) }))
    };
    ok(copy.apply(&part(0, true, version(2, 0, "lost"))));
    // The next leader does not know the last one's progress.
    ok(copy.apply(&part(0, true, version(2, 0, "a"))));
    assert_eq!(copy.apply(&part(2, true, version(2, 2, "c"))), Err(Rejected::MigrationMismatch));
    ok(copy.apply(&part(1, true, version(2, 1, "b"))));
    let before = copy.view();
    assert_eq!((before.revision(), before.live_keys()), (Revision(1), 0));
    assert_sound(&before);
    assert_eq!(copy.apply(&part(2, false, version(2, 1, "c"))), Err(Rejected::MigrationMismatch));
    ok(copy.apply(&part(2, false, version(2, 2, "c"))));
    let after = copy.view();
    assert_eq!((after.revision(), after.live_keys()), (Revision(2), 3));
    copy.finish();
}

#[test]
fn a_change_in_pieces_takes_its_place_in_the_revision() {
    let mut copy = following_copy();
    let whole = Changes { changes: vec![version(2, 1, "b")], ..Changes::default() };
    let mut second = bytes::Bytes::from(prost::Message::encode_to_vec(&whole));
    let first = second.split_to(5);
    let part = |part, has_more, changes, piece| {
        step(Step::Changes(Changes {
            after: 1,
            changes,
            part,
            has_more,
            piece,
            source_revision: 2,
        }))
    };
    ok(copy.apply(&part(0, true, vec![version(2, 0, "a")], bytes(""))));
    ok(copy.apply(&part(1, true, Vec::new(), first)));
    let too_early = copy.apply(&part(2, false, Vec::new(), bytes("")));
    assert_eq!(too_early, Err(Rejected::MigrationMismatch), "a piece is missing");
    ok(copy.apply(&part(2, true, Vec::new(), second)));
    ok(copy.apply(&part(3, false, vec![version(2, 2, "c")], bytes(""))));
    let expected = [version(2, 0, "a"), version(2, 1, "b"), version(2, 2, "c")];
    assert_eq!(changes_after(&copy.view(), 1), expected);
    copy.finish();
}

#[test]
fn clients_write_only_before_and_after_a_migration() {
    let mut copy = following_copy();
    assert_eq!(copy.apply(&begin()).map(|_| ()), Ok(()), "a new leader begins again");
    let writes = [
        Command::Put(put("a", "1")),
        Command::DeleteRange(delete("a", "")),
        Command::Txn(txn_of(vec![Op::RequestPut(put("a", "1"))])),
        Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 9 }),
        Command::LeaseRevoke(LeaseRevokeRequest { id: 1 }),
        compact(1),
        Command::Auth(auth::AuthRequest::Disable(Default::default())),
    ];
    for write in &writes {
        assert_eq!(copy.apply(write), Err(Rejected::Migrating), "{write:?}");
    }
    // Changes of members are still applied.
    let update = Command::MemberUpdate(MemberUpdateRequest { id: 1, ..Default::default() });
    assert_eq!(copy.apply(&update), Err(Rejected::MemberNotFound));

    ok(copy.apply(&step(Step::Changes(changes(1, vec![version(2, 0, "a")])))));
    let finish = |revision| step(Step::Finish(Finish { revision, holds_leases: false }));
    assert_eq!(copy.apply(&finish(2)), Err(Rejected::MigrationMismatch), "etcd takes writes");
    ok(copy.apply(&set_phase(Phase::Switching)));
    assert_eq!(copy.apply(&finish(2)), Err(Rejected::MigrationMismatch), "leases may be missing");
    assert_eq!(copy.store.migration_record().map(|migration| migration.switches), Some(1));
    ok(copy.apply(&step(Step::Settled(Settled {}))));
    assert_eq!(copy.apply(&finish(3)), Err(Rejected::MigrationMismatch), "a change is missing");
    ok(copy.apply(&finish(2)));
    assert_eq!(copy.view().migration_record(), None);
    assert_eq!(copy.apply(&finish(2)), Err(Rejected::NotMigrating));
    ok(copy.apply(&writes[0]));
    assert_eq!(copy.view().revision(), Revision(3));
    assert_eq!(copy.apply(&begin()), Err(Rejected::NotEmpty));
    copy.finish();
}

#[test]
fn copied_leases_are_held_until_they_are_released() {
    let mut copy = following_copy();
    let set = [7, 8].map(|id| MigratedLease { id, ttl: 60, remaining: 0 }).to_vec();
    ok(copy.apply(&step(Step::Leases(Leases { set, gone: Vec::new() }))));
    ok(copy.apply(&set_phase(Phase::Switching)));
    ok(copy.apply(&step(Step::Settled(Settled {}))));
    ok(copy.apply(&step(Step::Finish(Finish { revision: 1, holds_leases: true }))));
    ok(copy.apply(&Command::LeaseGrant(LeaseGrantRequest { id: 9, ttl: 60 })));
    assert_eq!(copy.view().lease_hold().map(|hold| hold.cluster_id), Some(CLUSTER));
    assert_eq!(copy.view().held_leases().unwrap(), [LeaseId(7), LeaseId(8)]);
    ok(copy.apply(&step(Step::Release(Release { leases: vec![7], ends_hold: false }))));
    assert_eq!(copy.view().held_leases().unwrap(), [LeaseId(8)]);
    ok(copy.apply(&step(Step::Release(Release { leases: Vec::new(), ends_hold: true }))));
    assert_eq!(copy.view().lease_hold(), None);
    copy.finish();
}

/// A copy at revision 2 that has the history `own`.
fn standby(own: &ClusterHistory) -> Feed {
    let mut copy = following_copy();
    ok(copy.apply(&Command::Identify(Identify::history(None, own))));
    ok(copy.apply(&step(Step::Changes(changes(1, vec![version(2, 0, "a")])))));
    copy
}

fn succeed_source(end: End) -> Command {
    step(Step::Succession(Succession { timeline: 9, end: Some(end), undone_switches: None }))
}

#[test]
fn a_take_over_branches_from_the_source_or_changes_nothing() {
    let own = ClusterHistory::new(Origin(1), Timeline(2));
    let source = ClusterHistory::new(Origin(3), Timeline(4));
    let mut copy = standby(&own);
    let log = copy.view().members().log();
    assert_eq!(
        copy.apply(&step(Step::Source(Source::default()))),
        Err(Rejected::MigrationMismatch)
    );
    let pending = ClusterHistory::new(Origin(3), Timeline::PENDING);
    for invalid in [Source::new(&pending, Index(50)), Source::new(&source, Index(u64::MAX))] {
        assert_eq!(copy.apply(&step(Step::Source(invalid))), Err(Rejected::MigrationMismatch));
    }
    ok(copy.apply(&step(Step::Source(Source::new(&source, Index(50))))));
    assert_sound(&copy.view());
    let lost = |revision| {
        succeed_source(End::Failover(StandbyFailover { revision, raised: 100, leaves_gap: false }))
    };
    assert_eq!(copy.apply(&lost(1)), Err(Rejected::MigrationMismatch));
    assert_eq!(copy.view().members().history(), Some(&own));

    ok(copy.apply(&lost(2)));
    assert_eq!(copy.apply(&lost(2)), Err(Rejected::NotMigrating));
    let view = copy.view();
    assert_eq!(view.members().history(), Some(&source.branch(Timeline(9), Index(50), Revision(2))));
    assert_eq!(view.members().log(), log, "the raft log goes on");
    assert_eq!(Source::read(view.snapshot()).unwrap(), None);
    copy.finish();
}

fn gap(after: i64, end: i64) -> Gap {
    Gap::new(Revision(after), Revision(end))
}

#[test]
fn a_copy_passes_a_gap_only_after_its_source() {
    let mut copy = standby(&ClusterHistory::new(Origin(1), Timeline(2)));
    let copy_gap = |gap, source_revision| {
        step(Step::Gaps(SourceGaps {
            encoded: Gaps::default().closed_with(gap).encode(),
            source_revision,
        }))
    };
    ok(copy.apply(&copy_gap(gap(1, 50), 50)));
    assert!(copy.store.gaps().is_empty(), "the copy has a change in it");
    ok(copy.apply(&copy_gap(gap(2, 50), 2)));
    ok(copy.apply(&Command::Identify(Identify::passing_gap())));
    assert_eq!(copy.store.revision(), Revision(2));
    ok(copy.apply(&copy_gap(gap(2, 50), 50)));
    assert_eq!(copy.store.revision(), Revision(50));
    let next = step(Step::Changes(changes(2, vec![version(51, 0, "b")])));
    ok(copy.apply(&next));
    assert_eq!(copy.apply(&next), Err(Rejected::MigrationMismatch));

    let failover = StandbyFailover { revision: 51, raised: 90, leaves_gap: true };
    ok(copy.apply(&succeed_source(End::Failover(failover))));
    let view = copy.view();
    assert_eq!(view.gaps().closed(), [gap(2, 50), gap(51, 90)]);
    assert_eq!((view.revision(), view.compacted()), (Revision(90), Revision(-1)));
    copy.finish();
}

#[test]
fn a_take_over_from_etcd_branches_from_the_own_timeline() {
    let own = ClusterHistory::new(Origin(1), Timeline(2));
    let mut copy = standby(&own);
    ok(copy.apply(&set_phase(Phase::Switching)));
    ok(copy.apply(&step(Step::Settled(Settled {}))));
    let expected = own.branch(Timeline(9), copy.store.applied(), Revision(2));
    ok(copy.apply(&succeed_source(End::Finish(Finish { revision: 2, holds_leases: false }))));
    assert_eq!(copy.view().members().history(), Some(&expected));
    copy.finish();
}

#[test]
fn an_aborted_migration_leaves_the_data_as_they_are() {
    let mut copy = following_copy();
    ok(copy.apply(&set_phase(Phase::Aborted)));
    let refused: Vec<CommandOutcome> =
        [step(Step::Changes(changes(1, vec![version(2, 0, "a")]))), set_phase(Phase::Following)]
            .iter()
            .map(|command| copy.apply(command))
            .collect();
    assert_eq!(refused, [Err(Rejected::NotMigrating), Err(Rejected::NotMigrating)]);
    assert_eq!(copy.apply(&Command::Put(put("a", "1"))), Err(Rejected::Migrating));
    copy.finish();
}

#[test]
fn a_lease_stays_until_its_keys_are_deleted() {
    let mut copy = following_copy();
    let leased = Change { lease: 7, ..version(2, 0, "a") };
    ok(copy.apply(&step(Step::Changes(changes(1, vec![leased])))));
    assert_eq!(ttls(&copy.view())[&7], urd_base::limits::LEASE_TTL_MAX, "not known yet");
    let set = vec![MigratedLease { id: 7, ttl: 60, remaining: 5 }];
    ok(copy.apply(&step(Step::Leases(Leases { set, gone: Vec::new() }))));
    assert_eq!(
        copy.view().lease(LeaseId(7)).unwrap().map(|it| (it.ttl, it.remaining)),
        Some((60, 5))
    );
    let gone = step(Step::Leases(Leases { set: Vec::new(), gone: vec![7, 8] }));
    ok(copy.apply(&gone));
    assert_eq!(ttls(&copy.view()).len(), 1);
    let deletion = Change { version: 0, create_revision: 0, ..version(3, 0, "a") };
    ok(copy.apply(&step(Step::Changes(changes(2, vec![deletion])))));
    ok(copy.apply(&gone));
    assert_eq!(ttls(&copy.view()).len(), 0);
    copy.finish();
}

#[test]
fn users_and_roles_are_replaced_as_a_whole() {
    let user = |name: &str, password: &str, role: &str| authpb::User {
        name: bytes(name),
        password: bytes(password),
        roles: vec![role.to_owned()],
        options: Some(UserAddOptions::default()),
    };
    let key_permission = vec![Permission { key: bytes("a"), ..Permission::default() }];
    let reader = authpb::Role { name: bytes("reader"), key_permission };
    let users = |users: Vec<authpb::User>, revision, is_enabled| {
        let roles = vec![reader.clone()];
        step(Step::Users(MigratedUsers { is_enabled, revision, users, roles, is_marked: true }))
    };
    let mut copy = following_copy();
    let root = user("root", "1", "root");
    ok(copy.apply(&users(vec![root.clone(), user("ann", "2", "reader")], 9, true)));
    assert_eq!(copy.store.auth_changes(), [auth::TokenChange::Enabled]);
    let view = copy.view();
    assert_eq!((view.auth().revision(), view.auth().is_enabled()), (9, true));
    assert_sound(&view);

    let refused = users(vec![user("ann", "2", "reader")], 10, true);
    assert_eq!(copy.apply(&refused), Err(Rejected::MigrationMismatch), "enabled without root");
    ok(copy.apply(&users(vec![root, user("bob", "3", "reader")], 11, true)));
    assert_eq!(copy.store.auth_changes(), [auth::TokenChange::Logout { user: "ann".into() }]);
    assert!(copy.view().auth().user("ann").is_none());
    copy.finish();
}

#[test]
fn a_second_switch_does_not_disown_the_alarms_of_the_first() {
    let mut copy = standby(&ClusterHistory::new(Origin(1), Timeline(2)));
    for owner in [7, 8] {
        ok(copy.apply(&step(Step::SwitchOwner(owner))));
        assert_eq!(copy.view().migration_record().unwrap().switch_owner, 7);
    }
}

#[test]
fn an_undo_fails_a_switch_even_before_that_has_set_its_phase() {
    let mut copy = standby(&ClusterHistory::new(Origin(1), Timeline(2)));
    // Without an owner, members of earlier releases may apply the same entries.
    for undone in [0, 1] {
        for phase in [Phase::Following, Phase::Switching] {
            ok(copy.apply(&step(Step::SetPhase(SetPhase { phase: phase.into() }))));
        }
        assert_eq!(copy.view().migration_record().unwrap().undone_switches, undone);
        ok(copy.apply(&step(Step::SwitchOwner(7))));
    }
    ok(copy.apply(&step(Step::Settled(Settled {}))));
    let end = Some(End::Finish(Finish { revision: 2, holds_leases: true }));
    let finish = |count| {
        step(Step::Succession(Succession { timeline: 9, end, undone_switches: Some(count) }))
    };
    assert_eq!(copy.apply(&finish(0)), Err(Rejected::MigrationMismatch));
    ok(copy.apply(&finish(1)));
}

/// The steps of a snapshot at revision 9 that has only the key `new`, to replace a copy at `replaces`.
fn staged_copy(replaces: i64, first_revision: i64) -> Vec<Command> {
    let steps = [
        Step::Snapshot(SourceSnapshot { revision: 9, compacted: 9 }),
        Step::Changes(changes(0, vec![version(first_revision, 0, "new")])),
        Step::Copied(Copied {}),
    ];
    let stage = |(number, step): (u32, Step)| {
        let request = Some(MigrationRequest { step: Some(step) }.into());
        self::step(Step::Stage(StagedStep { replaces, number, request }))
    };
    (0..).zip(steps).map(stage).collect()
}

fn copy_of_old_key() -> Feed {
    let mut copy = following_copy();
    ok(copy.apply(&step(Step::Changes(changes(1, vec![version(2, 0, "old")])))));
    copy
}

fn keys_and_staged_records(copy: &mut Feed) -> (Vec<Change>, usize) {
    let view = copy.view();
    assert_sound(&view);
    let staged = crate::tests::records(view.snapshot().cursor_in(&[0x0B, 2], vec![0x0C]));
    (changes_after(&view, 0), staged.count())
}

#[test]
fn the_old_copy_stays_until_the_new_one_is_completely_staged() {
    let mut copy = copy_of_old_key();
    let staged = staged_copy(2, 8);
    let mismatch = Err(Rejected::MigrationMismatch);
    assert_eq!(copy.apply(&staged_copy(1, 8)[0]), mismatch, "it replaces an older copy");
    ok(copy.apply(&staged[0]));
    assert_eq!(copy.apply(&staged[2]), mismatch, "a step is missing");
    assert_eq!(copy.apply(&step(Step::Install(0))), mismatch);
    // Another leader begins again.
    for command in [&staged[1], &staged[0], &staged[1]] {
        ok(copy.apply(command));
    }
    assert_eq!(keys_and_staged_records(&mut copy), (vec![version(2, 0, "old")], 2));
    ok(copy.apply(&staged[2]));
    assert_eq!(copy.apply(&step(Step::Install(1))), mismatch);
    for number in copy.store.migration_record().unwrap().steps_to_install() {
        ok(copy.apply(&step(Step::Install(number))));
    }
    assert_eq!(keys_and_staged_records(&mut copy), (vec![version(8, 0, "new")], 0));
    let record = copy.store.migration_record().unwrap();
    assert_eq!((record.phase(), record.revision, record.staged_steps), (Phase::Following, 9, 0));
}

#[test]
fn staged_steps_do_not_outlast_their_use() {
    for end in [
        Step::Changes(changes(2, vec![version(3, 0, "later")])),
        Step::Failover(StandbyFailover { revision: 2, raised: 99, leaves_gap: false }),
        Step::SetPhase(SetPhase { phase: Phase::Aborted.into() }),
    ] {
        let mut copy = copy_of_old_key();
        ok(copy.apply(&staged_copy(2, 8)[0]));
        ok(copy.apply(&step(end)));
        assert_eq!(keys_and_staged_records(&mut copy).1, 0);
    }
    let mut copy = copy_of_old_key();
    for command in staged_copy(2, -1).iter().chain([&step(Step::Install(0))]) {
        ok(copy.apply(command));
    }
    assert_eq!(copy.apply(&step(Step::Install(1))), Err(Rejected::MigrationMismatch));
    assert_eq!(keys_and_staged_records(&mut copy).1, 0, "an invalid step ends the installation");
}

/// Only old releases of etcd store such a permission, and it grants nothing there.
#[test]
fn a_copied_permission_with_an_empty_key_grants_nothing() {
    let key_permission = vec![Permission { range_end: bytes("\0"), ..Permission::default() }];
    let user = |name: &str| authpb::User {
        name: bytes(name),
        roles: vec![name.to_owned()],
        options: Some(UserAddOptions::default()),
        ..authpb::User::default()
    };
    let users = step(Step::Users(MigratedUsers {
        is_enabled: true,
        revision: 9,
        users: vec![user("ann"), user("root")],
        roles: vec![authpb::Role { name: bytes("ann"), key_permission }],
        is_marked: true,
    }));
    let ann = auth::Caller { user: "ann".into(), revision: 9 };
    let may_read =
        |store: &crate::Store| store.auth().check_range(Some(&ann), b"secret", b"").is_ok();
    let mut copy = following_copy();
    ok(copy.apply(&users));
    assert!(may_read(&copy.store), "all members must decide alike during an upgrade");
    copy.upgrade();
    assert!(!may_read(&copy.store));
    ok(copy.apply(&users));
    assert!(!may_read(&copy.store));
    assert!(!may_read(&copy.store.scratch_copy().unwrap()), "after a restart");
}
