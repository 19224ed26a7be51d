//! The members of a new cluster, their changes, and rejected changes.

use urd_base::error::Rejected;
use urd_base::history::DirectoryId;
use urd_base::ids::{Index, MemberId, Revision, Term};
use urd_base::version::{ETCD_CLUSTER_VERSION, FIRST, SUPPORTED_VERSIONS, Version};
use urd_proto::etcdserverpb::{
    DowngradeResponse, Member, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    ResponseHeader,
};

use super::{Feed, bytes, compact, ok, put};
use crate::command::{ClusterVersion, Command, Downgrade, MemberAdd};
use crate::fingerprint::DataFingerprint;
use crate::history::Identify;
use crate::keys::VERSION_KEY;
use crate::members::is_started;
use crate::{CommandResponse, Store, StoreHash};

fn first(id: u64, name: &str) -> Member {
    Member { id, name: name.to_owned(), peer_urls: vec![url(id)], ..Member::default() }
}

fn url(id: u64) -> String {
    format!("http://10.0.0.{id}:2380")
}

/// A cluster of three, as on each of its first members.
fn three() -> Store {
    let mut store = Store::new();
    // The order of the arguments does not matter.
    store.bootstrap(&[first(3, "c"), first(1, "a"), first(2, "b")]).unwrap();
    store
}

fn feed() -> Feed {
    Feed { store: three(), index: Index(1) }
}

fn add(id: u64, is_learner: bool) -> Command {
    let peer_urls = vec![url(id)];
    Command::MemberAdd(MemberAdd {
        id,
        peer_urls,
        is_learner,
        learners_max: 1,
        ..MemberAdd::default()
    })
}

fn remove(id: u64) -> Command {
    Command::MemberRemove(MemberRemoveRequest { id })
}

fn promote(id: u64) -> Command {
    Command::MemberPromote(MemberPromoteRequest { id })
}

fn update(id: u64, peer_url: String) -> Command {
    Command::MemberUpdate(MemberUpdateRequest { id, peer_urls: vec![peer_url] })
}

fn publish(id: u64, name: &str, client_url: &str) -> Command {
    Command::MemberPublish(Member {
        id,
        name: name.to_owned(),
        client_urls: vec![client_url.to_owned()],
        // Other fields of the message do not count.
        peer_urls: vec!["http://elsewhere:1".to_owned()],
        is_learner: true,
        urd_auto_promote: true,
    })
}

fn ids(members: &[Member]) -> Vec<u64> {
    members.iter().map(|member| member.id).collect()
}

fn conf(store: &Store) -> (Vec<u64>, Vec<u64>) {
    store.members().conf()
}

#[test]
fn a_new_cluster_begins_after_index_1() {
    let store = three();
    assert_eq!((store.applied(), store.term()), (Index(1), Term(1)));
    assert_eq!(conf(&store), (vec![1, 2, 3], vec![]));
    let view = store.view();
    assert_eq!((view.applied(), view.revision().0), (Index(1), 1));
    assert_eq!(view.members().to_vec(), [first(1, "a"), first(2, "b"), first(3, "c")]);
    assert_eq!(store.check(), []);
}

/// All first members begin with the same records, so any of them can lead.
#[test]
fn all_first_members_begin_with_the_same_bytes() {
    let hash = |store: &Store| {
        let mut hash = StoreHash::new(store.view());
        hash.step(usize::MAX).unwrap().expect("an unbounded step ends it")
    };
    let mut other = Store::new();
    other.bootstrap(&[first(1, "a"), first(2, "b"), first(3, "c")]).unwrap();
    assert_eq!(hash(&three()), hash(&other));
    let mut elsewhere = Store::new();
    elsewhere.bootstrap(&[first(1, "a"), first(2, "b"), first(4, "c")]).unwrap();
    assert_ne!(hash(&three()), hash(&elsewhere));
}

#[test]
fn bootstrap_peers_with_other_members_have_another_fingerprint() {
    let fingerprint = |store: &Store| DataFingerprint::of(&store.view()).unwrap();
    let mut elsewhere = Store::new();
    elsewhere.bootstrap(&[first(1, "a"), first(2, "b"), first(4, "c")]).unwrap();
    assert_eq!(fingerprint(&three()), fingerprint(&three()));
    assert_ne!(fingerprint(&three()), fingerprint(&elsewhere));
}

#[test]
fn the_removal_of_compacted_changes_keeps_the_fingerprint() {
    let mut feed = feed();
    for value in ["1", "2", "3"] {
        ok(feed.apply(&Command::Put(put("a", value))));
    }
    ok(feed.apply(&compact(4)));
    let before = DataFingerprint::of(&feed.view()).unwrap();
    while !feed.store.run_compaction() {}
    assert_eq!(DataFingerprint::of(&feed.view()).unwrap(), before);
}

#[test]
fn only_the_first_disk_of_a_member_is_recorded() {
    let mut feed = feed();
    let identify = |member, directory_id| {
        Command::Identify(
            Identify::default().with_directory_ids([(MemberId(member), DirectoryId(directory_id))]),
        )
    };
    ok(feed.apply(&identify(1, 7)));
    ok(feed.apply(&identify(1, 8)));
    ok(feed.apply(&identify(2, 9)));
    let expected = [(MemberId(1), DirectoryId(7)), (MemberId(2), DirectoryId(9))];
    assert_eq!(feed.view().members().recorded().directory_ids, expected.into());
    feed.finish();
}

#[test]
fn the_cluster_version_is_raised_by_an_entry_and_never_falls() {
    let mut feed = feed();
    let raise = |version| Command::ClusterVersion(ClusterVersion::new(Version(version)));
    let version = |feed: &mut Feed| feed.view().members().version();
    assert_eq!(version(&mut feed), FIRST);
    assert!(feed.store.engine.get(VERSION_KEY).unwrap().is_none());
    ok(feed.apply(&raise(2)));
    assert!(feed.store.engine.get(VERSION_KEY).unwrap().is_none());
    ok(feed.apply(&raise(3)));
    ok(feed.apply(&raise(2)));
    assert_eq!(version(&mut feed), Version(3));
    ok(feed.apply(&add(4, false)));
    assert_eq!(version(&mut feed), Version(3));
    feed.finish();
}

#[test]
fn a_downgrade_lasts_until_it_is_canceled() {
    let mut feed = feed();
    let downgrade = |target: &str, version: &str| {
        Command::Downgrade(Downgrade { target: target.to_owned(), version: version.to_owned() })
    };
    let shown = |feed: &mut Feed| {
        let view = feed.view();
        let members = view.members();
        (members.downgrade().map(str::to_owned), members.etcd_version().to_owned())
    };
    let none = (None, ETCD_CLUSTER_VERSION.to_owned());
    assert_eq!(shown(&mut feed), none);
    let header = Some(ResponseHeader { revision: 1, ..ResponseHeader::default() });
    let response =
        CommandResponse::Downgrade(DowngradeResponse { header, version: "a".to_owned() });
    assert_eq!(ok(feed.apply(&downgrade("3.6.0", "a"))), response);
    assert_eq!(shown(&mut feed), (Some("3.6.0".to_owned()), "3.6.0".to_owned()));
    assert_eq!(feed.apply(&downgrade("3.5.0", "b")), Err(Rejected::DowngradeInProgress));
    ok(feed.apply(&add(4, false)));
    assert_eq!(shown(&mut feed).1, "3.6.0");
    ok(feed.apply(&downgrade("", "c")));
    assert_eq!(shown(&mut feed), none);
    ok(feed.apply(&downgrade("3.6.0", "d")));
    // A new cluster that begins with this store has no downgrade.
    feed.store.begin_cluster(&[first(1, "a")]).unwrap();
    assert_eq!(shown(&mut feed), none);
}

#[test]
fn a_restored_cluster_begins_with_a_version_that_all_who_can_read_its_data_understand() {
    for (before, after) in [(13, 12), (14, 14)] {
        let mut store = three();
        store.engine.insert(VERSION_KEY, &[before]).unwrap();
        store.state.reload_members(&store.engine).unwrap();
        store.begin_cluster_without_gap(&[first(1, "a")]).unwrap();
        // Members that adjacent releases have restored must agree on it.
        assert_eq!(store.members().version().0, after);
    }
}

#[test]
fn a_store_of_a_newer_cluster_version_is_refused() {
    let mut store = three();
    store.engine.insert(VERSION_KEY, &[SUPPORTED_VERSIONS.highest.0 + 1]).unwrap();
    store.publish();
    let fault = Store::open(std::mem::take(&mut store.engine)).unwrap_err();
    assert!(fault.is_newer(), "{fault}");
    assert!(fault.to_string().ends_with("start that one; delete nothing"), "{fault}");
}

#[test]
fn the_hash_of_keys_does_not_cover_members() {
    let mut with = feed();
    let mut without = Feed::new();
    let command = Command::Put(put("a", "1"));
    ok(with.apply(&command));
    ok(without.apply(&command));
    ok(with.apply(&add(4, true)));
    let hash = |feed: &mut Feed| feed.view().hash_kv(Revision(0)).unwrap().expect("the newest");
    assert_eq!(hash(&mut with), hash(&mut without));
    assert_eq!(with.view().live_keys(), 1);
    with.finish();
}

#[test]
fn a_member_is_added_promoted_and_removed_for_good() {
    let mut feed = feed();
    let CommandResponse::MemberAdd(response) = ok(feed.apply(&add(4, true))) else { panic!() };
    let learner = Member { id: 4, peer_urls: vec![url(4)], is_learner: true, ..Member::default() };
    assert_eq!(response.member, Some(learner));
    assert_eq!(ids(&response.members), [1, 2, 3, 4]);
    assert_eq!(response.header, None, "no revision");
    assert_eq!(conf(&feed.store), (vec![1, 2, 3], vec![4]));
    assert!(feed.store.view().members().get(MemberId(4)).is_none(), "not published yet");
    assert!(feed.view().members().is_learner(MemberId(4)));

    let CommandResponse::MemberPromote(response) = ok(feed.apply(&promote(4))) else { panic!() };
    assert!(response.members.iter().all(|member| !member.is_learner));
    assert_eq!(conf(&feed.store), (vec![1, 2, 3, 4], vec![]));

    let CommandResponse::MemberRemove(response) = ok(feed.apply(&remove(1))) else { panic!() };
    assert_eq!(ids(&response.members), [2, 3, 4]);
    let view = feed.view();
    assert!(view.members().is_removed(MemberId(1)) && !view.members().is_removed(MemberId(2)));
    for again in [add(1, false), remove(1), promote(1), update(1, url(9)), publish(1, "a", "c")] {
        assert_eq!(feed.apply(&again), Err(Rejected::MemberNotFound), "{again:?}");
    }
    // Its URL can be used again.
    let request = MemberAdd { id: 5, peer_urls: vec![url(1)], ..MemberAdd::default() };
    ok(feed.apply(&Command::MemberAdd(request)));
    assert_eq!(view.revision(), feed.view().revision());
    feed.finish();
}

#[test]
fn invalid_requests_change_nothing() {
    let mut feed = feed();
    ok(feed.apply(&add(4, true)));
    let before = feed.view();
    let taken = MemberAdd { id: 5, peer_urls: vec![url(9), url(2)], ..MemberAdd::default() };
    for (command, rejected) in [
        (add(3, false), Rejected::MemberExists),
        (add(0, false), Rejected::MemberNotFound),
        (Command::MemberAdd(taken), Rejected::PeerUrlExists),
        (add(5, true), Rejected::TooManyLearners),
        (remove(5), Rejected::MemberNotFound),
        (promote(5), Rejected::MemberNotFound),
        (promote(1), Rejected::MemberNotLearner),
        (update(5, url(5)), Rejected::MemberNotFound),
        (update(4, url(3)), Rejected::PeerUrlExists),
        (publish(5, "e", "http://c:1"), Rejected::MemberNotFound),
    ] {
        assert_eq!(feed.apply(&command), Err(rejected), "{command:?}");
        assert_eq!(feed.store.members(), &**before.members(), "{command:?}");
    }
    assert!(!feed.view().members().is_removed(MemberId(5)));
    feed.finish();
}

/// Raft needs at least one voter, however many learners there are.
#[test]
fn the_last_voter_cannot_be_removed() {
    let mut store = Store::new();
    store.bootstrap(&[first(1, "a")]).unwrap();
    let mut feed = Feed { store, index: Index(1) };
    ok(feed.apply(&add(2, true)));
    assert_eq!(feed.apply(&remove(1)), Err(Rejected::LastVoter));
    ok(feed.apply(&remove(2)));
    assert_eq!(feed.apply(&remove(1)), Err(Rejected::LastVoter));
    assert_eq!(conf(&feed.store), (vec![1], vec![]));
    feed.finish();
}

#[test]
fn a_member_publishes_its_name_and_changes_its_url() {
    let mut feed = feed();
    ok(feed.apply(&add(4, true)));
    assert!(!is_started(feed.store.members().get(MemberId(4)).expect("it was added")));
    assert_eq!(ok(feed.apply(&publish(4, "d", "http://c:1"))), CommandResponse::MemberPublish);
    let CommandResponse::MemberUpdate(response) = ok(feed.apply(&update(4, url(9)))) else {
        panic!()
    };
    let expected = Member {
        id: 4,
        name: "d".to_owned(),
        peer_urls: vec![url(9)],
        client_urls: vec!["http://c:1".to_owned()],
        is_learner: true,
        ..Member::default()
    };
    assert!(is_started(&expected));
    assert_eq!(response.members.last(), Some(&expected));
    // A member may always keep its own URL.
    ok(feed.apply(&update(4, url(9))));
    feed.finish();
}

/// The flag survives other changes to the member, and is cleared by its promotion.
#[test]
fn a_learner_that_promotes_itself_is_marked() {
    let mut feed = feed();
    let peer_urls = vec![url(4)];
    let add = MemberAdd {
        id: 4,
        peer_urls,
        is_learner: true,
        learners_max: 1,
        auto_promotes: true,
        ..MemberAdd::default()
    };
    ok(feed.apply(&Command::MemberAdd(add.clone())));
    ok(feed.apply(&publish(4, "d", "http://c:1")));
    ok(feed.apply(&update(4, url(9))));
    let is_marked = |feed: &mut Feed, id| {
        feed.view().members().get(MemberId(id)).expect("a member").urd_auto_promote
    };
    assert!(is_marked(&mut feed, 4));
    ok(feed.apply(&promote(4)));
    assert!(!is_marked(&mut feed, 4));
    ok(feed.apply(&Command::MemberAdd(MemberAdd {
        id: 5,
        peer_urls: vec![url(5)],
        is_learner: false,
        ..add
    })));
    assert!(!is_marked(&mut feed, 5), "a voter");
    feed.finish();
}

/// Changing members may help to end an alarm.
#[test]
fn members_can_be_changed_while_the_quota_is_exceeded() {
    use urd_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
    let mut feed = feed();
    for alarm in [AlarmType::Nospace, AlarmType::Corrupt] {
        ok(feed.apply(&Command::Alarm(AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: 1,
            alarm: alarm.into(),
        })));
    }
    ok(feed.apply(&add(4, false)));
    ok(feed.apply(&remove(2)));
    feed.finish();
}

#[test]
fn a_member_can_continue_as_the_only_one() {
    let mut feed = feed();
    ok(feed.apply(&add(4, true)));
    ok(feed.apply(&Command::Put(put("a", "1"))));
    let own = first(2, "b");
    feed.store.force_new_cluster(&Member { is_learner: true, ..own.clone() }, 1).unwrap();
    assert_eq!(conf(&feed.store), (vec![2], vec![]));
    let view = feed.store.view();
    assert_eq!(view.members().to_vec(), [own]);
    for other in [1, 3, 4] {
        assert!(view.members().is_removed(MemberId(other)), "{other}");
    }
    let found = view.range(&super::range("a", "")).unwrap().expect("readable").kvs;
    assert_eq!(found[0].value, bytes("1"));
    assert_eq!(feed.store.applied(), feed.index, "the log continues");
    feed.finish();
}

/// The member's own cluster has removed it, and is lost.
#[test]
fn a_removed_member_can_continue_as_the_only_one() {
    let mut feed = feed();
    ok(feed.apply(&remove(2)));
    assert!(feed.store.members().is_removed(MemberId(2)));
    feed.store.force_new_cluster(&first(2, "b"), 1).unwrap();
    assert_eq!(conf(&feed.store), (vec![2], vec![]));
    assert!(
        !feed.store.members().is_removed(MemberId(2))
            && feed.store.members().is_removed(MemberId(1))
    );
    feed.finish();
}

/// A store of an old version without a members table.
#[test]
fn an_older_store_gets_its_member() {
    let mut feed = Feed::new();
    ok(feed.apply(&Command::Put(put("a", "1"))));
    feed.store.set_members(&[first(1, "a")]).unwrap();
    assert_eq!((feed.store.applied(), conf(&feed.store)), (Index(1), (vec![1], vec![])));
    ok(feed.apply(&add(2, false)));
    feed.finish();
}
