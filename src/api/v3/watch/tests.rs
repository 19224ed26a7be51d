//! The hub without streams: the responses, their order, and slow clients.

mod catch_up;
mod lost;
mod waking;

use std::task::{Context, Waker};

use bytes::Bytes;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::ids::{Index, Revision, Term};
use urd_memory::{Account, Grant, Kind, Pool};
use urd_proto::authpb::{Permission, UserAddOptions};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::watch_create_request::FilterType;
use urd_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, WatchCreateRequest,
    WatchResponse,
};
use urd_proto::mvccpb::Event;
use urd_proto::mvccpb::event::EventType;
use urd_rpc::Encoded;
use urd_store::auth::{self, Caller};
use urd_store::command::{Batch, BatchBuilder, Command};
use urd_store::watch::{CHANGE_COST_BYTES, event, for_each_change};
use urd_store::{Store, View};

use super::hub::{WatchHub, WatchOutput, WatchOwner};
use super::range::{EventOptions, WatchedRange};
use super::sizes::STEP_BYTES;

/// What a client can take at once.
const CAPACITY: usize = 64 * 1024;

struct World {
    store: Store,
    hub: WatchHub,
    /// The work that catching up has cost so far.
    work_bytes: usize,
}

impl World {
    fn new() -> Self {
        Self { store: Store::new(), hub: WatchHub::new(2000), work_bytes: 0 }
    }

    fn apply(&mut self, commands: &[Command]) -> View {
        let mut batch = BatchBuilder::default();
        commands.iter().for_each(|command| batch.append_command(command));
        let batch = Batch::decode(batch.finish()).unwrap();
        let index = Index(self.store.applied().0 + 1);
        for outcome in self.store.apply(index, Term(1), &batch).unwrap() {
            outcome.unwrap();
        }
        self.store.publish()
    }

    fn put(&mut self, key: &str, value: &str) {
        let key = key.to_owned().into();
        let value = value.to_owned().into();
        self.apply(&[Command::Put(PutRequest { key, value, ..PutRequest::default() })]);
    }

    fn delete(&mut self, key: &str, range_end: &str) {
        let key = key.to_owned().into();
        let range_end = range_end.to_owned().into();
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        self.apply(&[Command::DeleteRange(request)]);
    }

    fn watch(&mut self, stream: usize, request: WatchCreateRequest) {
        let view = self.store.view();
        while !self.hub.step(&view).unwrap() {}
        self.hub.create(stream, &request, &view, Ok(None));
    }

    fn change(&mut self, request: auth::AuthRequest) {
        let root = Caller { user: "root".into(), revision: self.store.auth().revision() };
        let mut batch = BatchBuilder::default();
        batch.append_caller(&root);
        batch.append_command(&Command::Auth(request));
        let batch = Batch::decode(batch.finish()).unwrap();
        let index = Index(self.store.applied().0 + 1);
        self.store.apply(index, Term(1), &batch).unwrap().remove(0).unwrap();
        self.store.publish();
    }

    /// Enables authentication with the user `alice`, who may read the keys from `a` to before `c`.
    fn with_alice() -> Self {
        let mut world = Self::new();
        let perm = |key: &'static str, range_end: &'static str| {
            let perm = Permission { perm_type: 0, key: key.into(), range_end: range_end.into() };
            let name = "ab".to_owned();
            auth::AuthRequest::RoleGrantPermission(AuthRoleGrantPermissionRequest {
                name,
                perm: Some(perm),
            })
        };
        let user = |name: &str| {
            let options = Some(UserAddOptions { no_password: true });
            let name = name.to_owned();
            auth::AuthRequest::UserAdd(AuthUserAddRequest { name, options, ..Default::default() })
        };
        let grant = |user: &str, role: &str| {
            let user = user.to_owned();
            let role = role.to_owned();
            auth::AuthRequest::UserGrantRole(AuthUserGrantRoleRequest { user, role })
        };
        for request in [
            auth::AuthRequest::RoleAdd(AuthRoleAddRequest { name: "ab".to_owned() }),
            perm("a", "b"),
            perm("b", "c"),
            user("alice"),
            user("root"),
            grant("alice", "ab"),
            grant("root", "root"),
            auth::AuthRequest::Enable(AuthEnableRequest {}),
        ] {
            world.change(request);
        }
        world
    }

    fn watch_for(&mut self, stream: usize, user: &str, request: &WatchCreateRequest) {
        let view = self.store.view();
        while !self.hub.step(&view).unwrap() {}
        let owner = WatchOwner { user: user.into() };
        self.hub.create(stream, request, &view, Ok(Some(owner)));
    }

    fn interval(&mut self) {
        let mut next = Some(0);
        while let Some(stream) = next {
            next = self.hub.send_periodic_progress(stream);
        }
    }

    fn read(&mut self, stream: usize) {
        self.work_bytes += self.hub.read_history(stream, &self.store.view(), CAPACITY).unwrap();
    }

    /// All responses of a stream, after its watchers have caught up.
    fn receive(&mut self, stream: usize) -> Vec<WatchResponse> {
        let view = self.store.view();
        while !self.hub.step(&view).unwrap() {}
        let mut received = Vec::new();
        let context = Context::from_waker(Waker::noop());
        loop {
            if self.hub.has_output(stream) {
                received
                    .extend(self.hub.pop(stream, &view, CAPACITY).into_iter().flat_map(decoded));
            } else if self.hub.needs_history(stream) {
                self.read(stream);
            } else if self.hub.poll_sweep_wanted(&context).is_pending() {
                return received;
            } else if self.hub.sweep(&view).unwrap().is_none() {
                self.work_bytes += STEP_BYTES;
            }
        }
    }
}

fn decoded(output: WatchOutput) -> Vec<WatchResponse> {
    let messages: Vec<Bytes> = match output {
        WatchOutput::Short(frames) => frames.into_messages().map(Encoded::into_payload).collect(),
        WatchOutput::Long(message) => {
            vec![[message.head.payload(), &message.events].concat().into()]
        }
        WatchOutput::LargeRevision(large) => large.into_messages(),
    };
    messages.into_iter().map(|message| WatchResponse::decode(message).unwrap()).collect()
}

fn on(key: &str, range_end: &str) -> WatchCreateRequest {
    let key = key.to_owned().into();
    let range_end = range_end.to_owned().into();
    WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() }
}

/// The events in short: `+key@revision=value` for puts, `-key@revision` for deletions, then
/// `<previous`.
fn short(responses: &[WatchResponse]) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let events = responses.iter().flat_map(|response| &response.events);
    events
        .map(|event| {
            let kv = event.kv.as_ref().unwrap();
            let key = text(&kv.key);
            let revision = kv.mod_revision;
            let mut event_text = match event.r#type() {
                EventType::Put => format!("+{key}@{revision}={}", text(&kv.value)),
                EventType::Delete => format!("-{key}@{revision}"),
            };
            if let Some(previous) = &event.prev_kv {
                event_text += &format!("<{}", text(&previous.value));
            }
            event_text
        })
        .collect()
}

#[test]
fn watchers_get_the_events_of_their_range() {
    let mut world = World::new();
    world.put("a", "0");
    let stream = world.hub.open();
    for request in [
        on("a", ""),
        on("b", "d"),
        WatchCreateRequest { prev_kv: true, ..on("", "\0") },
        WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..on("a", "z") },
        WatchCreateRequest { filters: vec![FilterType::Nodelete.into()], ..on("a", "z") },
    ] {
        world.watch(stream, request);
    }
    let created = world.receive(stream);
    assert!(created.iter().all(|response| response.created && response.events.is_empty()));
    assert_eq!(
        created.iter().map(|response| response.watch_id).collect::<Vec<_>>(),
        [0, 1, 2, 3, 4]
    );
    world.put("a", "1");
    world.put("c", "2");
    world.put("d", "3");
    world.delete("a", "d");
    let received = world.receive(stream);
    let of = |id: i64| {
        let own: Vec<_> =
            received.iter().filter(|response| response.watch_id == id).cloned().collect();
        short(&own)
    };
    assert_eq!(of(0), ["+a@3=1", "-a@6"]);
    assert_eq!(of(1), ["+c@4=2", "-c@6"]);
    assert_eq!(of(2), ["+a@3=1<0", "+c@4=2", "+d@5=3", "-a@6<1", "-c@6<2"]);
    assert_eq!(of(3), ["-a@6", "-c@6"]);
    assert_eq!(of(4), ["+a@3=1", "+c@4=2", "+d@5=3"]);
    let revisions = received.iter().map(|response| response.header.unwrap().revision);
    assert_eq!(revisions.collect::<Vec<_>>(), [3, 3, 3, 4, 4, 4, 5, 5, 6, 6, 6, 6]);
}

#[test]
fn a_watch_begins_at_its_start_revision() {
    let mut world = World::new();
    for nth in 0..3000 {
        world.put("k", &nth.to_string());
    }
    let past = world.hub.open();
    let future = world.hub.open();
    world.watch(past, WatchCreateRequest { start_revision: 100, ..on("k", "") });
    world.watch(future, WatchCreateRequest { start_revision: 3004, ..on("k", "") });
    let received = short(&world.receive(past));
    assert_eq!((received.len(), &received[0][..]), (2902, "+k@100=98"));
    world.put("k", "x");
    assert_eq!(short(&world.receive(past)), ["+k@3002=x"]);
    assert_eq!(short(&world.receive(future)).len(), 0);
    world.put("k", "y");
    world.put("k", "z");
    assert_eq!(short(&world.receive(past)), ["+k@3003=y", "+k@3004=z"]);
    assert_eq!(short(&world.receive(future)), ["+k@3004=z"]);
}

#[test]
fn a_watch_of_compacted_revisions_is_cancelled() {
    let mut world = World::new();
    (0..10).for_each(|_| world.put("k", "v"));
    let compaction = CompactionRequest { revision: 6, physical: false };
    world.apply(&[Command::Compaction(compaction)]);
    let stream = world.hub.open();
    world.watch(stream, WatchCreateRequest { start_revision: 5, ..on("k", "") });
    world.watch(stream, WatchCreateRequest { start_revision: 6, ..on("k", "") });
    let received = world.receive(stream);
    let cancelled: Vec<_> = received.iter().filter(|response| response.canceled).collect();
    assert_eq!(cancelled.len(), 1);
    assert_eq!((cancelled[0].watch_id, cancelled[0].compact_revision), (0, 6));
    assert_eq!(short(&received).len(), 6);
    assert_eq!(world.hub.watched().watchers, 1);
}

#[test]
fn checks_ids_and_ranges() {
    let mut world = World::new();
    let stream = world.hub.open();
    let with_id = |watch_id| WatchCreateRequest { watch_id, ..on("k", "") };
    for id in [0, 1, 7, 0, 7] {
        world.watch(stream, with_id(id));
    }
    world.watch(stream, on("b", "a"));
    world.watch(stream, WatchCreateRequest { start_revision: -1, ..on("k", "") });
    let received = world.receive(stream);
    let ids: Vec<_> =
        received.iter().map(|response| (response.watch_id, response.canceled)).collect();
    let mut expected = vec![(0, false), (1, false), (7, false), (2, false)];
    expected.extend([(-1, true); 3]);
    assert_eq!(ids, expected);
    assert_eq!(received[4].cancel_reason, "mvcc: duplicate watch ID provided on the WatchStream");
    assert_eq!(received[5].cancel_reason, "mvcc: watcher range is empty");
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(received[6].cancel_reason, compacted);

    let newest = world.store.view().revision();
    world.hub.cancel(stream, 7, newest);
    world.hub.cancel(stream, 7, newest);
    let received = world.receive(stream);
    assert_eq!(received.len(), 1);
    assert!(received[0].canceled && received[0].watch_id == 7);
    world.put("k", "v");
    assert_eq!(short(&world.receive(stream)).len(), 3);
}

#[test]
fn a_slow_stream_has_a_bounded_outbox_and_gets_all_events() {
    let mut world = World::new();
    world.hub = WatchHub::new(1 << 20);
    world.hub.bound_outboxes(100_000);
    let slow = world.hub.open();
    let quick = world.hub.open();
    world.watch(slow, on("k", "l"));
    world.watch(quick, on("k", "l"));
    world.receive(slow);
    world.receive(quick);
    let value = "v".repeat(10_000);
    let mut seen = Vec::new();
    for nth in 0..1000 {
        world.put("k", &format!("{nth}{value}"));
        seen.extend(short(&world.receive(quick)));
    }
    assert_eq!(seen.len(), 1000);
    assert!(
        world.hub.account.pool().used(Kind::Buffers) < 220_000,
        "{}",
        world.hub.account.pool().used(Kind::Buffers)
    );
    assert_eq!(world.hub.watched().behind, 1);
    assert_eq!(short(&world.receive(slow)), seen);
    // It is up to date again.
    world.put("k", "last");
    assert_eq!(short(&world.receive(slow)), ["+k@1002=last"]);
}

#[test]
fn a_watcher_gets_all_events_with_space_for_one_response() {
    let mut world = World::new();
    world.hub.bound_outboxes(1);
    let stream = world.hub.open();
    world.watch(stream, on("k", "l"));
    let mut received = short(&world.receive(stream));
    for nth in 0..5 {
        world.put("k", &nth.to_string());
    }
    while let more = short(&world.receive(stream))
        && !more.is_empty()
    {
        received.extend(more);
    }
    let puts: Vec<&String> = received.iter().filter(|text| text.starts_with('+')).collect();
    assert_eq!(puts, ["+k@2=0", "+k@3=1", "+k@4=2", "+k@5=3", "+k@6=4"]);
}

#[test]
fn large_responses_are_fragmented_on_request() {
    let mut world = World::new();
    let stream = world.hub.open();
    world.watch(stream, WatchCreateRequest { fragment: true, ..on("k", "l") });
    world.watch(stream, on("k", "l"));
    world.receive(stream);
    let put = |nth: usize| {
        let key = format!("k{nth}").into();
        let value = "v".repeat(900).into();
        let put = PutRequest { key, value, ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let success = (0..5).map(put).collect();
    world.apply(&[Command::Txn(TxnRequest { success, ..TxnRequest::default() })]);
    let received = world.receive(stream);
    let in_fragments: Vec<_> =
        received.iter().filter(|response| response.watch_id == 0).cloned().collect();
    let pieces: Vec<_> =
        in_fragments.iter().map(|response| (response.events.len(), response.fragment)).collect();
    assert_eq!(pieces, [(2, true), (2, true), (1, false)]);
    let whole: Vec<_> =
        received.iter().filter(|response| response.watch_id == 1).cloned().collect();
    assert_eq!((whole.len(), whole[0].fragment), (1, false));
    assert_eq!(short(&in_fragments), short(&whole));
}

/// The events of a range from a revision on, as the store has them.
fn stored_events(view: &View, start: i64, prefix: &str) -> Vec<Event> {
    let mut events = Vec::new();
    for_each_change(view, Revision(start)..view.revision().next(), usize::MAX, |change| {
        if change.key.starts_with(prefix.as_bytes()) {
            events.push(event(view, change, true).unwrap());
        }
        Ok(0)
    })
    .unwrap();
    events
}

#[test]
fn a_large_deletion_is_not_encoded_at_once() {
    // With plenty of memory, and with none.
    for used_bytes in [0, 1 << 30] {
        let mut world = World::new();
        let memory = Pool::new(4 << 30);
        world.hub = WatchHub::new(500_000);
        world.hub.count_in(Account::new(&memory, 0));
        let _others = Account::new(&memory, 0).cover(Kind::Buffers, used_bytes);
        (0..30).for_each(|nth| world.put(&format!("k{nth}"), &format!("{nth:3}").repeat(70_000)));
        world.put("kz", "small");
        let start = world.store.view().revision().0 + 1;
        let all = WatchCreateRequest { prev_kv: true, ..on("k", "l") };
        let live = world.hub.open();
        let late = world.hub.open();
        let small = world.hub.open();
        world.watch(live, all.clone());
        world.watch(live, WatchCreateRequest { fragment: true, ..all.clone() });
        world.watch(small, WatchCreateRequest { prev_kv: true, ..on("kz", "") });
        world.put("k", "before");
        world.delete("k", "l");
        world.put("k", "after");
        world.watch(late, WatchCreateRequest { start_revision: start, ..all });
        assert!(memory.used(Kind::Buffers) - used_bytes < 10_000);

        let view = world.store.view();
        let expected = stored_events(&view, start, "k");
        let of_live = world.receive(live);
        let of = |id| of_live.iter().filter(move |it| it.watch_id == id && !it.created).cloned();
        for (responses, sizes) in [
            (of(0).collect(), vec![1, 32, 1]),
            (of(1).collect(), [vec![1, 3], vec![2; 13], vec![3, 1]].concat()),
            (world.receive(late).split_off(1), vec![1, 32, 1]),
        ] {
            let events = responses.iter().flat_map(|response| &response.events);
            assert!(events.eq(&expected));
            assert_eq!(responses.iter().map(|it| it.events.len()).collect::<Vec<_>>(), sizes);
            assert_eq!(responses.iter().filter(|it| !it.fragment).count(), 3);
        }
        assert_eq!(short(&world.receive(small)), [format!("-kz@{}<small", start + 1)]);
    }
}

#[test]
fn a_revision_with_many_changes_is_read_in_steps() {
    let mut world = World::new();
    let put =
        |nth| Command::Put(PutRequest { key: format!("k{nth}").into(), ..Default::default() });
    world.apply(&(0..10_000).map(put).collect::<Vec<_>>());
    let early = world.hub.open();
    let between = world.hub.open();
    let request = WatchCreateRequest { prev_kv: true, ..on("k1", "k2") };
    world.watch(early, request.clone());
    world.delete("k", "l");
    let view = world.store.view();
    assert!(!world.hub.step(&view).unwrap());
    // This watcher joins the group after some of the revision was read.
    let start_revision = view.revision().0;
    world.hub.create(between, &WatchCreateRequest { start_revision, ..request }, &view, Ok(None));
    let expected = stored_events(&view, start_revision, "k1");
    assert_eq!(expected.len(), 1111);
    for stream in [early, between] {
        let received = world.receive(stream);
        assert!(received.len() == 2 && received[1].events == expected);
    }
}

#[test]
fn progress_is_sent_without_events() {
    let mut world = World::new();
    let stream = world.hub.open();
    world.watch(stream, WatchCreateRequest { progress_notify: true, ..on("k", "") });
    world.watch(stream, on("k", ""));
    world.put("other", "v");
    world.receive(stream);
    world.hub.request_progress(stream);
    let received = world.receive(stream);
    assert_eq!(
        (received.len(), received[0].watch_id, received[0].header.unwrap().revision),
        (1, -1, 2)
    );
    world.interval();
    assert_eq!(world.receive(stream).len(), 0, "the first interval has just begun");
    world.interval();
    let received = world.receive(stream);
    assert_eq!(
        (received.len(), received[0].watch_id, received[0].header.unwrap().revision),
        (1, 0, 2)
    );
    world.put("k", "v");
    assert_eq!(world.receive(stream).len(), 2);
    world.interval();
    assert_eq!(world.receive(stream).len(), 0, "something was sent in this interval");
}

#[test]
fn responses_to_unsynced_watchers_are_bounded() {
    const VALUE_BYTES: usize = 100_000;
    let mut world = World::new();
    world.hub = WatchHub::new(2 << 20);
    let synced = world.hub.open();
    let late = world.hub.open();
    world.watch(synced, on("k", ""));
    world.receive(synced);
    for _ in 0..40 {
        world.put("k", &"v".repeat(VALUE_BYTES));
    }
    world.watch(late, WatchCreateRequest { start_revision: 2, ..on("k", "") });
    for stream in [synced, late] {
        let received = world.receive(stream);
        let revisions = received.iter().flat_map(|received| &received.events);
        let revisions = revisions.map(|event| event.kv.as_ref().unwrap().mod_revision);
        assert!(revisions.eq(2..42));
        let largest = received.iter().map(Message::encoded_len).max().unwrap();
        assert!(largest < 256 * 1024 + 2 * VALUE_BYTES, "{largest} bytes");
    }
}

#[test]
fn a_watcher_with_a_future_start_has_no_progress() {
    let mut world = World::new();
    let stream = world.hub.open();
    let other = world.hub.open();
    let empty = world.hub.open();
    for start_revision in [2, 4] {
        let request = WatchCreateRequest { start_revision, progress_notify: true, ..on("k", "") };
        world.watch(stream, request);
    }
    world.watch(other, on("k", ""));
    world.receive(stream);
    world.receive(other);
    // The watchers that get progress from a request and two intervals, after each revision.
    let mut reached = Vec::new();
    for revision in 1..=4 {
        if revision > 1 {
            world.put("other", "v");
            assert!(world.receive(stream).is_empty());
        }
        for stream in [stream, other, empty] {
            world.hub.request_progress(stream);
        }
        let progress = world.receive(stream);
        assert_eq!((world.receive(other).len(), world.receive(empty).len()), (1, 0));
        world.interval();
        world.receive(stream);
        world.interval();
        let received = progress.into_iter().chain(world.receive(stream));
        reached.extend(received.map(|received| (revision, received.watch_id)));
    }
    assert_eq!(reached, [(2, 0), (3, 0), (4, -1), (4, 0), (4, 1)]);
}

#[test]
fn closed_streams_leave_nothing() {
    let mut world = World::new();
    let streams: Vec<usize> = (0..3).map(|_| world.hub.open()).collect();
    for (nth, stream) in streams.iter().enumerate() {
        world.watch(*stream, on("k", ["", "l", "\0"][nth]));
        world.watch(*stream, WatchCreateRequest { start_revision: 100, ..on("k", "") });
    }
    for stream in streams {
        while !world.hub.close(stream) {}
    }
    assert!(world.hub.is_empty());
    world.put("k", "v");
    assert!(world.hub.step(&world.store.view()).unwrap());
}

/// The member installs a snapshot in which revisions were removed that the hub has not read.
#[test]
fn synced_watchers_are_cancelled_if_a_snapshot_lacks_their_events() {
    let mut world = World::new();
    world.put("a", "1");
    let stream = world.hub.open();
    world.watch(stream, on("a", ""));
    assert!(short(&world.receive(stream)).is_empty());
    for value in ["2", "3", "4"] {
        world.put("a", value);
    }
    let compaction = CompactionRequest { revision: 5, physical: false };
    world.apply(&[Command::Compaction(compaction)]);
    while !world.store.run_compaction() {}
    world.store.publish();
    let received = world.receive(stream);
    assert!(short(&received).is_empty(), "{received:?}");
    let cancelled: Vec<_> = received
        .iter()
        .filter(|received| received.canceled)
        .map(|received| received.compact_revision)
        .collect();
    assert_eq!(cancelled, [5]);
}

/// Events exist until the background compaction removes them.
#[test]
fn synced_watchers_get_events_that_are_compacted_at_once() {
    let mut world = World::new();
    let stream = world.hub.open();
    world.watch(stream, on("a", ""));
    for value in ["1", "2"] {
        world.put("a", value);
    }
    let compaction = CompactionRequest { revision: 3, physical: false };
    world.apply(&[Command::Compaction(compaction)]);
    assert_eq!(short(&world.receive(stream)), ["+a@2=1", "+a@3=2"]);
}

const FORBIDDEN: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

fn put_as_root(world: &mut World, key: &str) {
    let root = Caller { user: "root".into(), revision: world.store.auth().revision() };
    let mut batch = BatchBuilder::default();
    batch.append_caller(&root);
    let request = PutRequest { key: key.to_owned().into(), ..PutRequest::default() };
    batch.append_command(&Command::Put(request));
    let batch = Batch::decode(batch.finish()).unwrap();
    let index = Index(world.store.applied().0 + 1);
    world.store.apply(index, Term(1), &batch).unwrap().remove(0).unwrap();
    world.store.publish();
}

#[test]
fn a_watch_ends_when_its_user_loses_a_permission() {
    let mut world = World::with_alice();
    let [alice, root] = [(); 2].map(|()| world.hub.open());
    for request in [on("a", ""), on("b", ""), on("a", "c"), on("b1", "b2")] {
        world.watch_for(alice, "alice", &request);
    }
    world.watch_for(root, "root", &on("", "\0"));
    assert_eq!(world.receive(alice).len() + world.receive(root).len(), 5);
    put_as_root(&mut world, "a");
    // It waits in the outbox when the permission is revoked.
    let view = world.store.view();
    while !world.hub.step(&view).unwrap() {}
    // It would say that the event was sent.
    world.hub.request_progress(alice);
    let role = "ab".to_owned();
    let key = "b".into();
    let range_end = "c".into();
    let revoked = AuthRoleRevokePermissionRequest { role, key, range_end };
    world.change(auth::AuthRequest::RoleRevokePermission(revoked));
    // Published together with the change: nobody but root learns of it.
    put_as_root(&mut world, "b");
    let mut received = world.receive(alice);
    // The progress request is answered only after the cancellations.
    assert_eq!(received.pop().map(|it| it.watch_id), Some(-1));
    let canceled: Vec<i64> =
        received.iter().filter(|it| it.canceled).map(|it| it.watch_id).collect();
    assert_eq!(canceled, [1, 2, 3]);
    assert!(received.iter().all(|it| it.canceled || !it.events.is_empty()), "{received:?}");
    assert!(received.iter().filter(|it| it.canceled).all(|it| it.cancel_reason == FORBIDDEN));
    let events: Vec<i64> =
        received.iter().filter(|it| !it.events.is_empty()).map(|it| it.watch_id).collect();
    assert_eq!(events, [0]);
    assert_eq!(short(&received), ["+a@2="]);
    assert_eq!(short(&world.receive(root)), ["+a@2=", "+b@3="]);
    put_as_root(&mut world, "a");
    assert_eq!(short(&world.receive(alice)), ["+a@4="]);
    assert_eq!(world.hub.end_status(alice), None);
}

#[test]
fn a_rejected_watch_has_the_reason_of_etcd() {
    let mut world = World::new();
    let stream = world.hub.open();
    let view = world.store.view();
    for rejected in [Rejected::PermissionDenied, Rejected::InvalidAuthToken] {
        world.hub.create(stream, &on("a", ""), &view, Err(rejected));
    }
    let received = world.receive(stream);
    assert!(received.iter().all(|it| it.created && it.canceled && it.watch_id == -1));
    assert_eq!(received[0].cancel_reason, FORBIDDEN);
    let reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    assert_eq!(received[1].cancel_reason, reason);
}

#[test]
fn watches_without_a_user_end_when_authentication_is_enabled() {
    let mut world = World::new();
    let stream = world.hub.open();
    world.watch(stream, on("a", ""));
    assert_eq!(world.receive(stream).len(), 1);
    let hub = std::mem::replace(&mut world.hub, WatchHub::new(2000));
    world = World { hub, ..World::with_alice() };
    let received = world.receive(stream);
    let reason = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
    assert_eq!(
        (received.len(), received[0].canceled, &*received[0].cancel_reason),
        (1, true, reason)
    );
    assert_eq!(world.hub.end_status(stream), Some(&Rejected::UserNameEmpty.into()));
}

#[test]
fn many_watchers_get_an_event_in_several_steps() {
    const STREAMS: usize = 5;
    const WATCHERS: usize = 1000;
    let mut world = World::new();
    let streams: Vec<usize> = (0..STREAMS).map(|_| world.hub.open()).collect();
    for stream in &streams {
        (0..WATCHERS).for_each(|_| world.watch(*stream, on("k", "")));
        assert_eq!(world.receive(*stream).len(), WATCHERS);
    }
    world.put("k", "1");
    let view = world.store.view();
    assert!(!world.hub.step(&view).unwrap(), "the shard does other work now");
    let sent = world.hub.watched().events_pending;
    assert!(sent > 0 && sent < STREAMS * WATCHERS, "{sent}");
    // Requests that arrive meanwhile.
    let late = world.hub.open();
    let last = streams[STREAMS - 1];
    world.hub.create(late, &on("k", ""), &view, Ok(None));
    world.hub.create(last, &on("k", ""), &view, Ok(None));
    world.hub.cancel(last, 7, view.revision());
    world.hub.request_progress(last);
    world.put("k", "2");
    for stream in &streams {
        let received = world.receive(*stream);
        for id in 0..WATCHERS as i64 {
            let own: Vec<_> =
                received.iter().filter(|it| it.watch_id == id && !it.canceled).cloned().collect();
            let expected: &[&str] =
                if *stream == last && id == 7 { &[] } else { &["+k@2=1", "+k@3=2"] };
            assert_eq!(short(&own), expected, "watcher {id} of stream {stream}");
        }
        let progress = received.iter().position(|it| it.watch_id == -1);
        let expected = (stream == &last).then(|| received.len() - 1);
        assert_eq!(progress, expected, "after all events");
    }
    assert_eq!(short(&world.receive(late)), ["+k@3=2"]);
    assert_eq!(world.hub.watched().behind, 0);
}

#[test]
fn watchers_that_are_behind_catch_up_while_others_get_new_events() {
    let mut world = World::new();
    world.hub.bound_outboxes(2000);
    let streams: Vec<usize> = (0..3).map(|_| world.hub.open()).collect();
    for stream in &streams {
        (0..50).for_each(|_| world.watch(*stream, on("k", "l")));
    }
    let mut received = vec![Vec::new(); streams.len()];
    for nth in 0..40 {
        world.put("k", &format!("{nth} {}", "v".repeat(300)));
        let view = world.store.view();
        world.hub.step(&view).unwrap();
        // The first stream is read at once, the others now and then.
        for (place, stream) in streams.iter().enumerate() {
            if nth % (1 + 6 * place) == 0 {
                world.read(*stream);
                if let Some(output) = world.hub.pop(*stream, &view, CAPACITY) {
                    received[place].extend(decoded(output));
                }
            }
        }
    }
    for (stream, mut received) in streams.into_iter().zip(received) {
        received.extend(world.receive(stream));
        for id in 0..50 {
            let own = received.iter().filter(|it| it.watch_id == id);
            let revisions = own.flat_map(|it| &it.events).map(|it| it.kv.as_ref().unwrap());
            assert!(revisions.map(|kv| kv.mod_revision).eq(2..42), "watcher {id} of {stream}");
        }
    }
}
