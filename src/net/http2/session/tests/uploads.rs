//! Requests that need a reservation, with the checks for stalls made by hand.

use std::task::{Context, Waker};

use urd_rpc::fair::{HeldMemory, Upload};

use super::*;
use crate::options::STALL_TICKS;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// The lane for large requests has 2 MiB of it.
const BUDGET: usize = 8 << 20;
const BYTES: usize = 100_000;

fn limited_session() -> Session {
    let mut session = session_with_settings();
    session.bounds.streams_max = 100;
    session.memory.set_limit(4 * BUDGET as u64);
    session
}

fn exhaust(session: &mut Session) -> HeldMemory {
    let mut held = HeldMemory::new(Arc::clone(&session.memory));
    held.set(BUDGET);
    session.update_allowance();
    session.adjust_initial_window();
    held
}

fn open(session: &mut Session, stream: u32, path: &str) {
    let mut block = vec![0x83, 0x86];
    for (name, value) in [(":path", path), ("content-type", "application/grpc")] {
        put_literal(&mut block, Prefix::WITH_INDEXING, NEW_NAME, name.as_bytes(), value.as_bytes());
    }
    feed(session, &frame(kind::HEADERS, CALL, stream, &block)).unwrap();
}

fn announce(session: &mut Session, stream: u32, bytes: usize) {
    feed(session, &frame(kind::DATA, 0, stream, &Encoded::head(bytes as u32))).unwrap();
}

fn send(session: &mut Session, stream: u32, bytes: usize) {
    for chunk in vec![7; bytes].chunks(16_384) {
        feed(session, &frame(kind::DATA, 0, stream, chunk)).unwrap();
    }
}

/// Begins `count` puts, and returns how many are admitted.
fn begin_puts(session: &mut Session, count: u32) -> usize {
    for stream in (0..count).map(|nth| 2 * nth + 1) {
        open(session, stream, PUT);
        announce(session, stream, BYTES);
    }
    admit(session)
}

fn admit(session: &mut Session) -> usize {
    assert_eq!(session.poll_uploads(&Context::from_waker(Waker::noop())), None);
    session.streams.iter().filter(|(_, stream)| stream.request.is_admitted()).count()
}

fn finds_stall(session: &Session, checks: usize) -> bool {
    (0..checks).any(|_| session.memory.check_uploads(Instant::now(), Duration::ZERO))
}

#[test]
fn the_progress_of_a_connection_counts_for_all_its_requests() {
    let mut session = limited_session();
    assert_eq!(begin_puts(&mut session, 3), 3);
    let _waiting = Upload::reserve(&session.memory, BUDGET);
    for _ in 0..3 {
        send(&mut session, 1, Upload::PROGRESS_BYTES);
        assert!(!finds_stall(&session, 2));
    }
    assert!(finds_stall(&session, 1));
}

#[test]
fn a_connection_takes_a_part_of_the_lane_and_its_stalled_requests_make_room() {
    let mut session = limited_session();
    assert_eq!(begin_puts(&mut session, 30), 6);
    let _other = Upload::reserve(&session.memory, BUDGET / 8);
    assert_eq!(session.memory.waiting_uploads(), 0);

    assert!(finds_stall(&session, 3));
    assert_eq!(session.sweep().len(), 6);
    session.reset(0, ErrorCode::CANCEL);
    assert_eq!(admit(&mut session), 6);
}

#[test]
fn a_complete_request_does_not_stall_while_it_waits_to_start() {
    let mut session = limited_session();
    begin_puts(&mut session, 1);
    let _waiting = Upload::reserve(&session.memory, BUDGET);
    send(&mut session, 1, BYTES);
    feed(&mut session, &frame(kind::DATA, flag::END_STREAM, 1, b"")).unwrap();
    assert!(!finds_stall(&session, 10));
}

#[test]
fn unread_messages_pause_the_connection_until_their_stream_is_reset() {
    let mut session = limited_session();
    let memory = || Arc::clone(&session.memory);
    let _others: Vec<_> = (0..1000).map(|_| HeldMemory::connection(memory(), 0)).collect();
    open(&mut session, 1, WATCH);
    session.take_target(0);
    for _ in 0..20 {
        announce(&mut session, 1, 500);
        send(&mut session, 1, 500);
    }
    let _pressure = exhaust(&mut session);
    assert!(session.must_pause_for_uploads());
    let events: Vec<_> = (0..STALL_TICKS).flat_map(|_| session.sweep()).collect();
    assert!(matches!(events[..], [SessionEvent::Reset(0)]));
    assert!(!session.must_pause_for_uploads());
}

#[test]
fn a_data_frame_may_be_taken_in_parts() {
    let mut session = limited_session();
    let mut events = Vec::new();
    for piece in call(1, &[7; 100]).chunks(7) {
        events.extend(feed(&mut session, piece).unwrap());
        events.extend(session.receive_partial_data().unwrap());
    }
    assert!(matches!(events[..], [SessionEvent::Opened { .. }, SessionEvent::RequestComplete(0)]));
    assert_eq!(session.take_request(0).unwrap().1.unwrap(), [7; 100][..]);
}

#[test]
fn a_request_stream_is_queued_once() {
    let mut session = limited_session();
    let _pressure = exhaust(&mut session);
    open(&mut session, 1, WATCH);
    for _ in 0..10 {
        announce(&mut session, 1, 2000);
        send(&mut session, 1, 2000);
        assert!(session.poll_request(0, &Context::from_waker(Waker::noop())).is_ready());
    }
    assert_eq!(session.uploads.queued(), 1);
    announce(&mut session, 1, BYTES);
    assert_eq!(admit(&mut session), 1);
}

#[test]
fn only_unsolicited_acknowledgements_of_settings_are_a_flood() {
    let mut session = limited_session();
    let ack = frame(kind::SETTINGS, flag::ACK, 0, b"");
    for _ in 0..200 {
        drop(exhaust(&mut session));
        session.update_allowance();
        session.adjust_initial_window();
        feed(&mut session, &ack.repeat(2)).unwrap();
    }
    assert!(matches!(feed(&mut session, &ack.repeat(200)), Err(Http2Failure::Flood(_))));
}
