//! Members that talk to each other on the loopback interface, all on one executor.

mod networks;
mod snapshot_resumption;
mod tls;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use urd_base::history::{LogId, Origin, Timeline};
use urd_base::ids::{ClusterId, MemberId};
use urd_base::link::LinkFailure;
use urd_base::version::{FIRST, SUPPORTED_VERSIONS, Version, VersionRange};
use urd_client::tls::{MaybeTlsStream, TlsIdentity};
use urd_member::admission::HandshakeIdentity;
use urd_runtime::{self as runtime, Executor, Task, TcpListener};

use super::connection::{BrokenConnection, PeerFrameReader, PeerFrameWriter, split_stream};
use super::dial::Dialler;
use super::frame::{self, ConnectionPurpose, Hello, PeerFrameKind, Welcome};
use super::occupant::ProcessId;
use super::upgrade;
use super::{
    DirectoryRecorded, DirectoryRecords, Handler, Peer, PeerAddress, PeerEndpoint, PeerHost,
    PeerRefusal, PeerTransport, RefusalReason, RequestError, ResponseFuture, RuntimeHost,
    SnapshotError, SnapshotReader, TransportOptions, accept_tls, request_once,
};

/// The longest time that anything here takes, on a slow machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// Records the calls of the transport.
#[derive(Default)]
struct Recorder {
    messages: RefCell<Vec<Message>>,
    unreachable: RefCell<Vec<MemberId>>,
    refusals: RefCell<Vec<PeerRefusal>>,
    removed: RefCell<Vec<MemberId>>,
    snapshots: RefCell<Vec<Snapshot>>,
    /// The reader of a snapshot with the header "hold", which the test reads itself.
    held_reader: RefCell<Option<SnapshotReader>>,
    leader: Cell<Option<MemberId>>,
    /// The applied index in the handshake identity.
    applied: Cell<u64>,
    is_disk_full: Cell<bool>,
}

/// The sender, the header and the data.
type Snapshot = (MemberId, Bytes, Result<Vec<u8>, SnapshotError>);

struct Member {
    transport: Rc<PeerTransport>,
    recorder: Rc<Recorder>,
    address: PeerAddress,
    _accepting: Task<()>,
}

/// Kinds of requests: respond with the body, with an error, or not at all.
const ECHO: u8 = 1;
const FAIL: u8 = 2;
const NEVER: u8 = 3;

impl Handler for Rc<Recorder> {
    fn message(&self, message: Message) {
        self.messages.borrow_mut().push(message);
    }

    fn unreachable(&self, peer: MemberId) {
        self.unreachable.borrow_mut().push(peer);
    }

    fn request(&self, from: Option<MemberId>, kind: u8, body: Bytes) -> ResponseFuture {
        Box::pin(async move {
            match kind {
                ECHO => Ok(body),
                NEVER => std::future::pending().await,
                _ => Err(format!("{from:?} has no permission")),
            }
        })
    }

    fn snapshot(&self, from: MemberId, header: Bytes, mut reader: SnapshotReader) {
        if header == "hold" {
            self.held_reader.replace(Some(reader));
            return;
        }
        let recorder = Rc::clone(self);
        runtime::spawn_local(async move {
            let mut all = Vec::new();
            let received = loop {
                // A receiver may refuse a snapshot before its end.
                if header == "refuse" && !all.is_empty() {
                    break Ok(all);
                }
                match reader.next().await {
                    Ok(Some(chunk)) => all.extend_from_slice(&chunk),
                    Ok(None) => break Ok(all),
                    Err(error) => break Err(error),
                }
            };
            let outcome = if header == "refuse" { Err("not wanted".to_owned()) } else { Ok(()) };
            recorder.snapshots.borrow_mut().push((from, header, received));
            reader.finish(outcome).await.ok();
        })
        .detach();
    }

    fn refused(&self, refusal: &PeerRefusal) {
        self.refusals.borrow_mut().push(refusal.clone());
    }

    fn was_removed(&self, member: MemberId) -> bool {
        self.removed.borrow().contains(&member)
    }

    fn leader(&self) -> Option<MemberId> {
        self.leader.get()
    }
}

impl DirectoryRecords for Recorder {
    fn handshake_identity(&self) -> HandshakeIdentity {
        let mut handshake_identity = HandshakeIdentity::default();
        handshake_identity.nonces.applied = self.applied.get();
        handshake_identity
    }

    fn record_peer_disk(self: Rc<Self>, _: MemberId, _: &HandshakeIdentity) -> DirectoryRecorded {
        Box::pin(
            async move { if self.is_disk_full.get() { Err("full".to_owned()) } else { Ok(()) } },
        )
    }

    fn conflict(&self, _: MemberId, _: &str) {}
}

/// The seed of all members but clones.
const SEED: u64 = 7;

fn host() -> Rc<dyn PeerHost> {
    Rc::new(RuntimeHost)
}

fn dialler<'a>(
    host: &'a Rc<dyn PeerHost>,
    identity: Option<&'a std::sync::Arc<TlsIdentity>>,
) -> Dialler<'a> {
    Dialler { host, identity, connect_timeout: PATIENCE, timeout: PATIENCE }
}

async fn ask_once(address: &PeerAddress, kind: u8, body: Bytes) -> Result<Bytes, RequestError> {
    request_once(&host(), std::slice::from_ref(address), None, kind, body, PATIENCE).await
}

/// Skips receipts and requests for callbacks, and fails unless the other side then ends the
/// connection.
async fn until_closed(reader: &mut PeerFrameReader) {
    loop {
        match reader.read_frame(PATIENCE).await {
            Ok((PeerFrameKind::Pong | PeerFrameKind::CallBack, _)) => {}
            Err(BrokenConnection::Closed | BrokenConnection::Io(_)) => return,
            other => panic!("the connection stays open: {other:?}"),
        }
    }
}

fn options(cluster: u64, member: u64) -> TransportOptions {
    let election_timeout = Duration::from_secs(2);
    TransportOptions {
        queue_messages_max: 64,
        queue_bytes_max: 1 << 20,
        ..TransportOptions::new(ClusterId(cluster), MemberId(member), SEED, election_timeout)
    }
}

impl Member {
    fn new(options: TransportOptions) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        Self::at(PeerAddress::plain("127.0.0.1", port), listener, options)
    }

    /// Uses TLS if the address requires it.
    fn at(address: PeerAddress, listener: TcpListener, options: TransportOptions) -> Self {
        let identity = if address.is_encrypted { options.identity.clone() } else { None };
        let recorder: Rc<Recorder> = Rc::default();
        let transport = PeerTransport::start(
            options,
            host(),
            Rc::new(Rc::clone(&recorder)),
            Rc::clone(&recorder) as _,
        );
        let serving = Rc::clone(&transport);
        let _accepting = runtime::spawn_local(async move {
            while let Ok(accepted) = listener.accept().await {
                let stream = accepted.bind_to_executor();
                let stream = match &identity {
                    None => Ok(MaybeTlsStream::Plain(stream)),
                    Some(identity) => accept_tls(stream, identity).await,
                };
                if let Ok(stream) = stream {
                    serving.serve(Box::new(stream), String::new(), None);
                }
            }
        });
        Self { transport, recorder, address, _accepting }
    }

    fn peer(&self, id: u64) -> Peer {
        Peer { id: MemberId(id), addresses: vec![self.address.clone()] }
    }
}

/// Members 1 and 2 of one cluster, connected to each other.
fn pair() -> (Member, Member) {
    let one = Member::new(options(9, 1));
    let two = Member::new(options(9, 2));
    introduce(&one, &two, &[one.peer(1), two.peer(2)]);
    (one, two)
}

fn introduce(one: &Member, two: &Member, peers: &[Peer]) {
    one.transport.set_peers(peers);
    two.transport.set_peers(peers);
}

async fn until_connected(one: &Member, two: &Member) {
    until("both are connected", || {
        one.transport.connected_since(MemberId(2)).is_some()
            && two.transport.connected_since(MemberId(1)).is_some()
    })
    .await;
}

fn only(version: u8) -> VersionRange {
    VersionRange { lowest: Version(version), highest: Version(version) }
}

fn heartbeat(from: u64, to: u64, commit: u64) -> Message {
    let mut message = Message { from, to, commit, term: 1, ..Message::default() };
    message.set_msg_type(MessageType::MsgHeartbeat);
    message
}

fn append(from: u64, to: u64, index: u64, bytes: usize) -> Message {
    let mut message = Message { from, to, index, log_term: 1, term: 1, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppend);
    let data = Bytes::from(vec![index.to_le_bytes()[0]; bytes]);
    message.set_entries(vec![Entry { index: index + 1, term: 1, data, ..Entry::default() }].into());
    message
}

async fn until(what: &str, mut happened: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !happened() {
        assert!(begin.elapsed() < PATIENCE, "timed out: {what}");
        runtime::sleep(Duration::from_millis(5)).await;
    }
}

/// Connects and sends `hello`. Returns the verdict of the other side as well.
async fn greet(
    address: &PeerAddress,
    hello: Hello,
) -> (PeerFrameKind, Bytes, PeerFrameReader, PeerFrameWriter) {
    let stream = dialler(&host(), None).connect(address).await.unwrap();
    let (mut reader, writer) = split_stream(&host(), Box::new(stream), 1 << 16);
    let mut out = Vec::new();
    frame::put_hello(&mut out, &hello);
    writer.write(&out, PATIENCE).await.unwrap();
    let mut frame = reader.read_frame_within(PATIENCE).await.unwrap();
    if frame.0 == PeerFrameKind::HandshakeIdentity {
        let process = ProcessId::from_seed(SEED).0.to_le_bytes();
        writer.write_frame(PeerFrameKind::Process, &process, PATIENCE).await.unwrap();
        let mut handshake_identity = Vec::new();
        HandshakeIdentity::default().encode(hello.from, &mut handshake_identity);
        writer
            .write_frame(PeerFrameKind::HandshakeIdentity, &handshake_identity, PATIENCE)
            .await
            .unwrap();
        frame = reader.read_frame_within(PATIENCE).await.unwrap();
    }
    (frame.0, frame.1, reader, writer)
}

fn run(test: impl Future<Output = ()>) {
    Executor::new().unwrap().run(test);
}

#[test]
fn messages_arrive_in_order_both_ways() {
    run(async {
        let (one, two) = pair();
        until_connected(&one, &two).await;
        for index in 0..50 {
            one.transport.send(vec![append(1, 2, index, 1000), heartbeat(1, 2, index)]);
            two.transport.send(vec![heartbeat(2, 1, index)]);
        }
        until("all arrive", || {
            two.recorder.messages.borrow().len() == 100
                && one.recorder.messages.borrow().len() == 50
        })
        .await;
        let messages = two.recorder.messages.borrow().clone();
        let of = |kind: MessageType| {
            messages.iter().filter(move |message| message.get_msg_type() == kind)
        };
        assert!(of(MessageType::MsgAppend).map(|message| message.index).eq(0..50));
        assert!(of(MessageType::MsgHeartbeat).map(|message| message.commit).eq(0..50));
        let traffic = || one.transport.traffic(MemberId(2)).unwrap();
        assert_eq!(traffic().sent_appends, 50);
        until("a round trip", || traffic().round_trips.count > 0).await;
    });
}

#[test]
fn heartbeats_overtake_entries_that_the_peer_does_not_read() {
    run(async {
        let one = Member::new(options(9, 1));
        // A peer that reads its control connection, but not its bulk connection.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let heartbeats = Rc::new(RefCell::new(0));
        let counted = Rc::clone(&heartbeats);
        let serving = runtime::spawn_local(async move {
            let mut idle = Vec::new();
            loop {
                let stream = listener.accept().await.unwrap().bind_to_executor();
                let (mut reader, writer) = split_stream(&host(), Box::new(stream), 1 << 20);
                reader.read_preamble(PATIENCE, upgrade::parse_opening).await.unwrap();
                writer.write(upgrade::ACCEPTED, PATIENCE).await.unwrap();
                let hello = reader.read_hello(PATIENCE).await.unwrap().unwrap();
                let welcome = Welcome {
                    supported_versions: SUPPORTED_VERSIONS,
                    leader_priority: 1,
                    process: ProcessId(2),
                };
                writer
                    .write_frame(PeerFrameKind::Welcome, &welcome.encode(), PATIENCE)
                    .await
                    .unwrap();
                if hello.purpose != ConnectionPurpose::Control {
                    idle.push((reader, writer));
                    continue;
                }
                let counted = Rc::clone(&counted);
                runtime::spawn_local(async move {
                    while let Ok((kind, body)) = reader.read_frame(PATIENCE).await {
                        match kind {
                            PeerFrameKind::Message => *counted.borrow_mut() += 1,
                            _ => {
                                let mut out = Vec::new();
                                frame::put(&mut out, PeerFrameKind::Pong, |out| {
                                    out.extend(body.iter())
                                });
                                writer.write(&out, PATIENCE).await.unwrap();
                            }
                        }
                    }
                })
                .detach();
            }
        });
        let address = PeerAddress::plain("127.0.0.1", port);
        one.transport.set_peers(&[Peer { id: MemberId(2), addresses: vec![address] }]);
        let mut index = 0;
        until("the bulk queue is full", || {
            one.transport.send(vec![append(1, 2, index, 300_000)]);
            index += 1;
            !one.recorder.unreachable.borrow().is_empty() && index > 20
        })
        .await;
        assert_eq!(one.recorder.unreachable.borrow()[0], MemberId(2), "it is reported to raft");
        let before = *heartbeats.borrow();
        until("a heartbeat arrives", || {
            one.transport.send(vec![heartbeat(1, 2, 7)]);
            *heartbeats.borrow() > before
        })
        .await;
        assert!(one.transport.traffic(MemberId(2)).unwrap().dropped_messages > 0);
        drop(serving);
    });
}

#[test]
fn a_refused_member_gets_the_reason() {
    run(async {
        let (one, two) = pair();
        one.recorder.removed.borrow_mut().push(MemberId(5));
        let good = Hello {
            supported_versions: SUPPORTED_VERSIONS,
            cluster: ClusterId(9),
            from: MemberId(2),
            to: MemberId(1),
            purpose: ConnectionPurpose::Control,
        };
        let cases = [
            (
                Hello { supported_versions: only(99), ..good },
                RefusalReason::Version,
                "understands version 99",
            ),
            (
                Hello { cluster: ClusterId(8), ..good },
                RefusalReason::Cluster,
                "cluster 9, not of 8",
            ),
            (Hello { to: MemberId(3), ..good }, RefusalReason::WrongMember, "member 1, not 3"),
            (Hello { from: MemberId(4), ..good }, RefusalReason::Unknown, "member 4 is not known"),
            (Hello { from: MemberId(1), ..good }, RefusalReason::Duplicate, "a clone of member 1"),
            (Hello { from: MemberId(5), ..good }, RefusalReason::Removed, "member 5 was removed"),
            (
                Hello { from: MemberId(5), to: MemberId(3), ..good },
                RefusalReason::Removed,
                "member 5 was removed",
            ),
            (Hello { from: MemberId(0), ..good }, RefusalReason::NotAllowed, "only members may"),
        ];
        for (hello, reason, text) in cases {
            let (kind, body, ..) = greet(&one.address, hello).await;
            assert_eq!(kind, PeerFrameKind::Refusal, "{hello:?}");
            let refusal = frame::decode_refusal(&body).unwrap();
            assert_eq!(refusal.0, reason);
            assert!(refusal.1.contains(text), "{refusal:?}");
        }
        let (kind, ..) = greet(&one.address, good).await;
        assert_eq!(kind, PeerFrameKind::Welcome);
        drop(two);

        let three = Member::new(options(8, 3));
        three.transport.set_peers(&[one.peer(1)]);
        until("a refusal", || !three.recorder.refusals.borrow().is_empty()).await;
        let refusal = three.recorder.refusals.borrow()[0].clone();
        assert_eq!((refusal.peer, refusal.reason), (MemberId(1), RefusalReason::Cluster));
    });
}

#[test]
fn a_peer_below_the_floor_gets_the_remedy_in_the_first_frame() {
    run(async {
        let (one, _two) = pair();
        let below_floor = Version(SUPPORTED_VERSIONS.lowest.0 - 1);
        for (highest, from) in [(FIRST, 2), (below_floor, 2), (below_floor, 0)] {
            let hello = Hello {
                supported_versions: VersionRange { lowest: FIRST, highest },
                cluster: ClusterId(9),
                from: MemberId(from),
                to: MemberId(1),
                purpose: ConnectionPurpose::Request,
            };
            let stream = dialler(&host(), None).connect(&one.address).await.unwrap();
            let (mut reader, writer) = split_stream(&host(), Box::new(stream), 1 << 16);
            let mut out = Vec::new();
            frame::put_hello(&mut out, &hello);
            if highest == FIRST {
                // The first release has no version in the head.
                out[5..7].fill(0);
            }
            writer.write(&out, PATIENCE).await.unwrap();
            let (kind, body) = reader.read_frame_within(PATIENCE).await.unwrap();
            assert_eq!(kind, PeerFrameKind::Refusal, "{hello:?}");
            let (reason, text) = frame::decode_refusal(&body).unwrap();
            assert_eq!(reason, RefusalReason::Version);
            assert!(text.contains("stop all of them and start the new release"), "{text}");
        }
    });
}

#[test]
fn an_older_member_is_refused_once_the_cluster_needs_a_higher_version() {
    run(async {
        let current = SUPPORTED_VERSIONS.highest;
        let next = Version(current.0 + 1);
        let supported_versions = VersionRange { lowest: current, highest: next };
        let one = Member::new(TransportOptions { supported_versions, ..options(9, 1) });
        let two = Member::new(options(9, 2));
        let three = Member::new(TransportOptions { supported_versions, ..options(9, 3) });
        let peers = [one.peer(1), two.peer(2), three.peer(3)];
        [&one, &two, &three].iter().for_each(|member| member.transport.set_peers(&peers));
        let version = |of: &Member, with: u64| {
            of.transport.connection(MemberId(with)).map(|connection| connection.understands)
        };
        until("all are connected", || {
            version(&one, 2) == Some(current)
                && version(&two, 1) == Some(next)
                && version(&one, 3) == Some(next)
        })
        .await;

        one.transport.require_version(next);
        until("the older one is refused", || !two.recorder.refusals.borrow().is_empty()).await;
        let refusal = two.recorder.refusals.borrow()[0].clone();
        assert_eq!(refusal.reason, RefusalReason::Version);
        let text =
            format!("the cluster has version {next}, and the binary of member 2 understands");
        assert!(refusal.text.starts_with(&text), "{refusal}");
        assert_eq!(version(&one, 2), None);
        one.transport.send(vec![append(1, 2, 1, 10), append(1, 3, 1, 10)]);
        until("the newer one gets its message", || !three.recorder.messages.borrow().is_empty())
            .await;
        assert!(two.recorder.messages.borrow().is_empty());

        // Another leader has replaced the entry that raised the version.
        one.transport.require_version(current);
        until("they are connected again", || version(&one, 2).is_some()).await;
    });
}

#[test]
fn a_message_with_another_sender_or_receiver_ends_the_connection() {
    run(async {
        let (one, _two) = pair();
        for foreign in [heartbeat(3, 1, 0), heartbeat(2, 3, 0)] {
            let hello = Hello {
                supported_versions: SUPPORTED_VERSIONS,
                cluster: ClusterId(9),
                from: MemberId(2),
                to: MemberId(1),
                purpose: ConnectionPurpose::Control,
            };
            let (_, _, mut reader, writer) = greet(&one.address, hello).await;
            let mut out = Vec::new();
            frame::put(&mut out, PeerFrameKind::Message, |out| {
                protobuf::Message::write_to_vec(&foreign, out).unwrap();
            });
            writer.write(&out, PATIENCE).await.unwrap();
            until_closed(&mut reader).await;
        }
        assert!(one.recorder.messages.borrow().is_empty());
    });
}

#[test]
fn connections_are_made_again() {
    run(async {
        // At first no process listens on the port, and then the first connections are closed.
        let reserved = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = reserved.local_addr().unwrap().port();
        drop(reserved);
        let address = PeerAddress::plain("127.0.0.1", port);
        let one = Member::new(options(9, 1));
        one.transport.set_peers(&[Peer { id: MemberId(2), addresses: vec![address] }]);
        let failures = || one.transport.traffic(MemberId(2)).unwrap().failures;
        until("it fails to connect", || failures() > 2).await;
        let two = Member::new(options(9, 2));
        two.transport.set_peers(&[Peer { id: MemberId(1), addresses: Vec::new() }]);
        let transport = Rc::clone(&two.transport);
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let serving = runtime::spawn_local(async move {
            for nth in 0.. {
                let accepted = listener.accept().await.unwrap();
                match nth {
                    0..6 => drop(accepted.bind_to_executor()),
                    _ => {
                        transport.serve(Box::new(accepted.bind_to_executor()), String::new(), None)
                    }
                }
            }
        });
        until("a message arrives", || {
            one.transport.send(vec![heartbeat(1, 2, 1)]);
            !two.recorder.messages.borrow().is_empty()
        })
        .await;
        drop(serving);
    });
}

#[test]
fn a_snapshot_arrives_completely_or_fails() {
    run(async {
        let (one, two) = pair();
        let chunks: Vec<Bytes> = (0..20_u8).map(|nth| Bytes::from(vec![nth; 200_000])).collect();
        let whole: Vec<u8> = chunks.concat();
        let send = async |header: &'static str, cut: usize| {
            let mut left = chunks.iter();
            let mut sent = 0;
            let next = async |_| {
                sent += 1;
                if sent > cut { Err("no more".to_owned()) } else { Ok(left.next().cloned()) }
            };
            let header = Bytes::from_static(header.as_bytes());
            one.transport.send_snapshot(MemberId(2), header, next).await
        };
        assert_eq!(send("take", usize::MAX).await, Ok(()));
        let (from, header, received) = two.recorder.snapshots.borrow_mut().remove(0);
        assert_eq!((from, &header[..]), (MemberId(1), &b"take"[..]));
        assert!(received.unwrap() == whole);

        let refused = send("refuse", usize::MAX).await;
        assert_eq!(refused, Err(SnapshotError::Rejected("not wanted".to_owned())));
        two.recorder.snapshots.borrow_mut().clear();

        let broken = send("take", 5).await;
        assert_eq!(broken, Err(SnapshotError::Source("no more".to_owned())));
        until("the receiver notices", || !two.recorder.snapshots.borrow().is_empty()).await;
        assert_eq!(two.recorder.snapshots.borrow()[0].2, Err(broken.unwrap_err()));

        let unknown = one.transport.send_snapshot(MemberId(7), Bytes::new(), async |_| Ok(None));
        assert_eq!(unknown.await, Err(SnapshotError::UnknownPeer(MemberId(7))));
    });
}

#[test]
fn requests_get_responses() {
    run(async {
        let (one, two) = pair();
        let request = async |kind: u8, body: &'static str, timeout: Duration| {
            let body = Bytes::from_static(body.as_bytes());
            one.transport.request(MemberId(2), kind, body, timeout).await
        };
        assert_eq!(request(ECHO, "hello", PATIENCE).await.unwrap(), "hello");
        let failed = request(FAIL, "", PATIENCE).await;
        assert_eq!(
            failed,
            Err(RequestError::Failed("Some(MemberId(1)) has no permission".to_owned()))
        );
        assert_eq!(
            request(NEVER, "", Duration::from_millis(20)).await,
            Err(RequestError::TimedOut)
        );
        assert_eq!(request(ECHO, "on the same connection", PATIENCE).await.unwrap().len(), 22);
        let unknown = one.transport.request(MemberId(7), ECHO, Bytes::new(), PATIENCE).await;
        assert_eq!(unknown, Err(RequestError::UnknownPeer(MemberId(7))));

        // From a process that is not a member.
        let response = ask_once(&two.address, ECHO, Bytes::from_static(b"who")).await;
        assert_eq!(response.unwrap(), "who");
        let failed = ask_once(&two.address, FAIL, Bytes::new()).await;
        assert_eq!(failed, Err(RequestError::Failed("None has no permission".to_owned())));
        let nobody = PeerAddress::plain("127.0.0.1", 1);
        let nobody = ask_once(&nobody, ECHO, Bytes::new()).await;
        assert!(matches!(nobody, Err(RequestError::Unreachable(_))), "{nobody:?}");
    });
}

/// Members have different timeouts while an operator changes them one by one.
#[test]
fn members_with_any_election_timeouts_keep_idle_connections() {
    let all_options = [50, 1000, 10_000, 50_000].map(|milliseconds| {
        TransportOptions::new(ClusterId(9), MemberId(1), 7, Duration::from_millis(milliseconds))
    });
    for dialling in &all_options {
        assert!(2 * dialling.ping_interval <= dialling.silence_max, "{dialling:?}");
        for listening in &all_options {
            let spans_two_pings = 2 * dialling.ping_interval <= listening.incoming_silence_max();
            assert!(spans_two_pings, "{dialling:?} to {listening:?}");
        }
    }
}

#[test]
fn a_short_timeout_leaves_a_peer_time_for_its_pings() {
    run(async {
        let silence_max = Duration::from_millis(100);
        let one = Member::new(TransportOptions { silence_max, ..options(9, 1) });
        one.transport.set_peers(&[Peer { id: MemberId(2), addresses: Vec::new() }]);
        for purpose in [ConnectionPurpose::Bulk, ConnectionPurpose::Request] {
            let hello = Hello {
                supported_versions: SUPPORTED_VERSIONS,
                cluster: ClusterId(9),
                from: MemberId(2),
                to: MemberId(1),
                purpose,
            };
            let begun = Instant::now();
            let (verdict, _, mut reader, _writer) = greet(&one.address, hello).await;
            assert_eq!(verdict, PeerFrameKind::Welcome);
            until_closed(&mut reader).await;
            assert!(begun.elapsed() >= Duration::from_secs(2), "{purpose:?} is closed early");
        }
    });
}

#[test]
fn a_burst_of_requests_does_not_wait_for_pings() {
    run(async {
        let member = |id| {
            Member::new(TransportOptions {
                ping_interval: 2 * PATIENCE,
                silence_max: 4 * PATIENCE,
                ..options(9, id)
            })
        };
        let one = member(1);
        let two = member(2);
        introduce(&one, &two, &[one.peer(1), two.peer(2)]);
        let requests = [(); 4].map(|()| {
            let transport = Rc::clone(&one.transport);
            let body = Bytes::from(vec![0; 300_000]);
            runtime::spawn_local(async move {
                transport.request(MemberId(2), ECHO, body, PATIENCE).await
            })
        });
        for request in requests {
            assert_eq!(request.await.unwrap().len(), 300_000);
        }
    });
}

/// Any process may connect and send requests.
#[test]
fn a_client_that_does_not_read_responses_is_not_read_from() {
    run(async {
        let (one, _two) = pair();
        let hello = Hello {
            supported_versions: SUPPORTED_VERSIONS,
            cluster: ClusterId(9),
            from: MemberId(0),
            to: MemberId(1),
            purpose: ConnectionPurpose::Request,
        };
        let pings = |body: &[u8], count: usize| {
            let mut out = Vec::new();
            for _ in 0..count {
                frame::put(&mut out, PeerFrameKind::Ping, |out| out.extend_from_slice(body));
            }
            out
        };
        let (_, _, mut reader, writer) = greet(&one.address, hello).await;
        writer.write(&pings(&[1; 8], 1), PATIENCE).await.unwrap();
        let (kind, body) = reader.read_frame_within(PATIENCE).await.unwrap();
        assert_eq!((kind, &body[..]), (PeerFrameKind::Pong, &[1; 8][..]));
        writer.write(&pings(&[1; 60_000], 1), PATIENCE).await.unwrap();
        assert!(reader.read_frame_within(PATIENCE).await.is_err(), "the connection is closed");

        let (_, _, _reader, writer) = greet(&one.address, hello).await;
        let many = pings(&[1; 8], 5000);
        // More than fits in both sockets' buffers and the other side's memory.
        let stalls = async {
            for _ in 0..1000 {
                writer.write(&many, Duration::from_millis(500)).await?;
            }
            Ok::<_, BrokenConnection>(())
        };
        assert!(matches!(stalls.await, Err(BrokenConnection::Stalled(_))));
    });
}

#[test]
fn a_removed_peer_gets_the_messages_that_are_queued() {
    run(async {
        let (one, two) = pair();
        until_connected(&one, &two).await;
        one.transport.send(vec![append(1, 2, 1, 100_000), heartbeat(1, 2, 2)]);
        one.transport.set_peers(&[]);
        until("both arrive", || two.recorder.messages.borrow().len() == 2).await;
    });
}

#[test]
fn a_request_fails_when_its_peer_is_removed() {
    run(async {
        let (one, _two) = pair();
        let request = one.transport.request(MemberId(2), NEVER, Bytes::new(), PATIENCE);
        let removal = async { one.transport.set_peers(&[]) };
        let (response, ()) = futures_lite::future::zip(request, removal).await;
        assert_eq!(
            response,
            Err(RequestError::Unreachable(LinkFailure::other("the member was removed")))
        );
    });
}

#[test]
fn a_request_connection_ends_with_a_removal_or_an_identity_mismatch() {
    run(async {
        for is_removal in [true, false] {
            let one = Member::new(TransportOptions { silence_max: 4 * PATIENCE, ..options(9, 1) });
            one.transport.set_peers(&[Peer { id: MemberId(2), addresses: Vec::new() }]);
            let hello = |purpose| Hello {
                supported_versions: SUPPORTED_VERSIONS,
                cluster: ClusterId(9),
                from: MemberId(2),
                to: MemberId(1),
                purpose,
            };
            let (verdict, _, mut responses, _) =
                greet(&one.address, hello(ConnectionPurpose::Request)).await;
            assert_eq!(verdict, PeerFrameKind::Welcome);
            let (.., control) = greet(&one.address, hello(ConnectionPurpose::Control)).await;
            if is_removal {
                one.transport.set_peers(&[]);
            } else {
                let log =
                    LogId { origin: Origin(5), timeline: Timeline(6), assigned_by_upgrade: false };
                let handshake_identity =
                    HandshakeIdentity { log: Some(log), ..HandshakeIdentity::default() };
                let mut body = Vec::new();
                handshake_identity.encode(MemberId(2), &mut body);
                control
                    .write_frame(PeerFrameKind::HandshakeIdentity, &body, PATIENCE)
                    .await
                    .unwrap();
            }
            until_closed(&mut responses).await;
        }
    });
}

#[test]
fn damaged_frames_end_the_connection() {
    run(async {
        let (one, _two) = pair();
        let mut random = urd_base::random::SplitMix64::new(3);
        for _ in 0..50 {
            let hello = Hello {
                supported_versions: SUPPORTED_VERSIONS,
                cluster: ClusterId(9),
                from: MemberId(2),
                to: MemberId(1),
                purpose: if random.draw().is_multiple_of(2) {
                    ConnectionPurpose::Bulk
                } else {
                    ConnectionPurpose::Request
                },
            };
            let (_, _, mut reader, writer) = greet(&one.address, hello).await;
            let mut out = Vec::new();
            frame::put(&mut out, PeerFrameKind::Message, |out| {
                protobuf::Message::write_to_vec(&append(2, 1, 4, 500), out).unwrap();
            });
            let at = usize::try_from(random.draw() % out.len() as u64).unwrap();
            // The checksum does not cover all of the head, and with a greater length the rest is
            // awaited.
            if at < frame::HEAD_BYTES {
                continue;
            }
            out[at] ^= 1 << (random.draw() % 8);
            writer.write(&out, PATIENCE).await.unwrap();
            until_closed(&mut reader).await;
        }
        assert!(one.recorder.messages.borrow().is_empty());
    });
}

impl PeerAddress {
    /// A TCP port without TLS.
    pub(crate) fn plain(host: &str, port: u16) -> Self {
        Self { endpoint: PeerEndpoint::Tcp { host: host.to_owned(), port }, is_encrypted: false }
    }
}
