//! Snapshots whose connections break.

use std::cell::Cell;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use super::*;
use crate::PeerEndpoint;

const CHUNKS: u8 = 20;
const CHUNK_BYTES: usize = 100_000;

/// How a relay ends a connection that has carried a snapshot's chunks.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Cut {
    InChunk,
    /// The receiver's end stays open and silent.
    SenderOnly,
    BeforeAcknowledgement,
}

/// Forwards connections to `to`, and cuts each within its fourth chunk. Returns its address, and
/// counts the cuts.
fn relay(to: &PeerAddress, cut: Cut, cuts: &Arc<AtomicUsize>) -> PeerAddress {
    let PeerEndpoint::Tcp { port: to, .. } = to.endpoint else { panic!("not a TCP address") };
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let cuts = Arc::clone(cuts);
    std::thread::spawn(move || {
        for sender in listener.incoming().flatten() {
            let Ok(receiver) = TcpStream::connect(("127.0.0.1", to)) else { return };
            let ends = Arc::new([sender, receiver]);
            let bytes = Arc::new(AtomicUsize::new(0));
            for from in 0..2 {
                let ends = ends.clone();
                let bytes = bytes.clone();
                let cuts = cuts.clone();
                std::thread::spawn(move || forward(&ends, from, cut, &bytes, &cuts));
            }
        }
    });
    PeerAddress::plain("127.0.0.1", port)
}

/// Copies one direction. End 0 is the sender, and `bytes` counts what it has sent.
fn forward(ends: &[TcpStream; 2], from: usize, cut: Cut, bytes: &AtomicUsize, cuts: &AtomicUsize) {
    let mut buffer = [0; 8192];
    while let Ok(read @ 1..) = (&ends[from]).read(&mut buffer) {
        let sent = bytes.fetch_add(if from == 0 { read } else { 0 }, SeqCst);
        if from == usize::from(cut == Cut::BeforeAcknowledgement) && sent > CHUNK_BYTES * 7 / 2 {
            cuts.fetch_add(1, SeqCst);
            break;
        }
        if (&ends[1 - from]).write_all(&buffer[..read]).is_err() {
            break;
        }
    }
    for end in &ends[..if cut == Cut::SenderOnly { 1 } else { 2 }] {
        end.shutdown(Shutdown::Both).ok();
    }
}

/// A peer without an address, so that no callback bypasses the relay.
fn undiallable(id: u64) -> Peer {
    Peer { id: MemberId(id), addresses: Vec::new() }
}

fn chunk(number: u8) -> Bytes {
    vec![number; CHUNK_BYTES].into()
}

#[test]
fn a_snapshot_continues_where_its_connection_broke() {
    for cut in [Cut::InChunk, Cut::SenderOnly, Cut::BeforeAcknowledgement] {
        run(async {
            let one = Member::new(options(9, 1));
            let two = Member::new(options(9, 2));
            let cuts = Arc::default();
            let addresses = vec![relay(&two.address, cut, &cuts)];
            introduce(&one, &two, &[undiallable(1), Peer { id: MemberId(2), addresses }]);
            let mut chunks = (0..CHUNKS).map(chunk);
            let next = async |_| Ok(chunks.next());
            assert_eq!(one.transport.send_snapshot(MemberId(2), "take".into(), next).await, Ok(()));
            let [(_, _, Ok(received))] = &two.recorder.snapshots.borrow()[..] else {
                panic!("{cut:?}: not exactly one complete transfer")
            };
            assert!(*received == (0..CHUNKS).map(chunk).collect::<Vec<_>>().concat(), "{cut:?}");
            assert!(cuts.load(SeqCst) >= usize::from(CHUNKS - 1) / 3, "{cut:?}");
        });
    }
}

#[test]
fn a_later_snapshot_ends_one_whose_sender_is_dead_or_hangs() {
    [false, true].into_iter().for_each(end_by_later_snapshot);
}

fn end_by_later_snapshot(is_killed: bool) {
    run(async {
        let (one, two) = pair();
        let asked = Cell::new(0);
        let abandoned = one.transport.send_snapshot(MemberId(2), "first".into(), async |_| {
            if asked.replace(asked.get() + 1) == 0 {
                Ok(Some(chunk(0)))
            } else {
                std::future::pending().await
            }
        });
        let mut abandoned = Box::pin(abandoned);
        let arrived = until("a chunk has arrived", || asked.get() == 2);
        futures_lite::future::or(async { drop(abandoned.as_mut().await) }, arrived).await;
        let abandoned = (!is_killed).then_some(abandoned);
        let later = one.transport.send_snapshot(MemberId(2), "second".into(), async |_| Ok(None));
        assert_eq!(later.await, Ok(()));
        if let Some(abandoned) = abandoned {
            assert_eq!(abandoned.await, Err(SnapshotError::Replaced));
        }
        until("both have ended", || two.recorder.snapshots.borrow().len() == 2).await;
        let snapshots = two.recorder.snapshots.borrow();
        assert!(snapshots.iter().all(|(_, header, data)| data.is_ok() == (header == "second")));
    });
}

#[test]
fn a_restarted_receiver_refuses_to_continue() {
    run(async {
        let one = Member::new(options(9, 1));
        let two = Member::new(options(9, 2));
        let addresses = vec![relay(&two.address, Cut::InChunk, &Arc::default())];
        introduce(&one, &two, &[undiallable(1), Peer { id: MemberId(2), addresses }]);
        let restarted = Member::new(options(9, 2));
        let mut chunks = (0..CHUNKS).map(chunk);
        let next = async |_| {
            let chunk = chunks.next();
            if chunk.as_ref().is_some_and(|chunk| chunk[0] == 1) {
                introduce(&one, &restarted, &[undiallable(1), restarted.peer(2)]);
            }
            Ok(chunk)
        };
        let sent = one.transport.send_snapshot(MemberId(2), "take".into(), next);
        let refused = SnapshotError::Rejected("it has no transfer to continue".to_owned());
        assert_eq!(sent.await, Err(refused));
    });
}

#[test]
fn a_chunk_is_acknowledged_once_if_the_sender_reconnects_while_it_is_processed() {
    run(async {
        let (one, _two) = pair();
        let hello = Hello {
            supported_versions: SUPPORTED_VERSIONS,
            cluster: ClusterId(9),
            from: MemberId(2),
            to: MemberId(1),
            purpose: ConnectionPurpose::Snapshot,
        };
        let (.., first) = greet(&one.address, hello).await;
        let mut frames = Vec::new();
        frame::put(&mut frames, PeerFrameKind::Header, |out| out.extend(b"hold"));
        frame::put(&mut frames, PeerFrameKind::Chunk, |out| out.extend(b"data"));
        first.write(&frames, PATIENCE).await.unwrap();
        until("the transfer has begun", || one.recorder.held_reader.borrow().is_some()).await;
        let mut snapshot = one.recorder.held_reader.take().unwrap();
        assert_eq!(snapshot.next().await, Ok(Some("data".into())));

        let (.., mut responses, second) = greet(&one.address, hello).await;
        let from_first_chunk = [&0_u64.to_le_bytes()[..], b"hold"].concat();
        frames.clear();
        frame::put(&mut frames, PeerFrameKind::Resume, |out| out.extend(from_first_chunk));
        frame::put(&mut frames, PeerFrameKind::Chunk, |out| out.extend(b"data"));
        frame::put(&mut frames, PeerFrameKind::End, |_| {});
        second.write(&frames, PATIENCE).await.unwrap();
        // The new connection reaches the reader before it asks for the next chunk.
        runtime::sleep(Duration::from_millis(100)).await;
        assert_eq!(snapshot.next().await, Ok(None));
        snapshot.finish(Ok(())).await.unwrap();
        for expected in [PeerFrameKind::ChunkAck, PeerFrameKind::Outcome] {
            let mut kind = PeerFrameKind::Pong;
            while kind == PeerFrameKind::Pong {
                kind = responses.read_frame_within(PATIENCE).await.unwrap().0;
            }
            assert_eq!(kind, expected);
        }
    });
}

#[test]
fn a_long_link_has_several_chunks_under_way() {
    run(async {
        let one = Member::new(options(9, 1));
        let two = Member::new(options(9, 2));
        let real = two.address.clone();
        let pause = Duration::from_millis(50);
        let long =
            networks::listen(async move |stream| networks::forward(stream, &real, pause).await);
        introduce(&one, &two, &[undiallable(1), Peer { id: MemberId(2), addresses: vec![long] }]);
        until_connected(&one, &two).await;
        until("a pong", || {
            one.transport.connection(MemberId(2)).is_some_and(|it| it.round_trip >= pause)
        })
        .await;
        let asked = Cell::new(0);
        let next = async |_| Ok(Some(Bytes::from(vec![asked.replace(asked.get() + 1)])));
        let sending = one.transport.send_snapshot(MemberId(2), "hold".into(), next);
        let receiving = async {
            until("a transfer", || two.recorder.held_reader.borrow().is_some()).await;
            let mut reader = two.recorder.held_reader.take().unwrap();
            for number in 0..2 {
                assert_eq!(reader.next().await.unwrap().unwrap(), [number][..]);
            }
            assert!(asked.get() > 2);
        };
        futures_lite::future::or(receiving, async { panic!("{:?}", sending.await) }).await;
    });
}
