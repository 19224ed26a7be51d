//! Requests that need a reservation, with the checks for stalls made by hand.

use std::task::{Context, Waker};

use urd_memory::reaper::STALL_TICKS;
use urd_memory::{Grant, Kind, Pool};

use super::*;
use crate::options::{CONNECTION_BYTES, FLOOR_BYTES};
use crate::progress::{Delivery, PROGRESS_BYTES};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// A connection may have a thirty-second of it arriving.
const POOL_BYTES: usize = 16 << 20;
const BYTES: usize = 100_000;

fn limited_session() -> Session {
    let mut session = session_with_settings();
    session.bounds.streams_max = 100;
    session.account = Account::new(&Pool::new(POOL_BYTES as u64), FLOOR_BYTES);
    session
}

fn exhaust(session: &mut Session) -> Grant {
    let held = session.account.cover(Kind::Buffers, POOL_BYTES / 4 + FLOOR_BYTES);
    session.update_allowance();
    session.adjust_initial_window();
    held
}

pub(super) fn open(session: &mut Session, stream: u32, path: &str) {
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

/// Sweeps `ticks` times with a client that has received everything. Returns the stalled streams.
fn stalled_after(session: &mut Session, ticks: u32) -> Vec<u32> {
    let delivery = Delivery { delivered: u64::MAX, ..Delivery::default() };
    let stalls = (0..ticks).map(|_| session.sweep(delivery, false)).last().unwrap();
    stalls.iter().filter(|it| it.idle_ticks >= STALL_TICKS).map(|it| it.holder).collect()
}

#[test]
fn the_progress_of_a_connection_counts_for_all_its_requests() {
    let mut session = limited_session();
    assert_eq!(begin_puts(&mut session, 3), 3);
    for _ in 0..3 {
        send(&mut session, 1, PROGRESS_BYTES);
        assert!(stalled_after(&mut session, STALL_TICKS).is_empty());
    }
    send(&mut session, 1, 1);
    assert_eq!(stalled_after(&mut session, 1), [1, 3, 5]);
}

#[test]
fn only_a_few_requests_of_a_connection_arrive_at_a_time() {
    let mut session = limited_session();
    assert_eq!(begin_puts(&mut session, 30), 6);
    assert_eq!(session.account.pool().waiting(Kind::Requests), 0);
    assert_eq!(stalled_after(&mut session, STALL_TICKS).len(), 6);
    session.reset(0, ErrorCode::CANCEL);
    assert_eq!(admit(&mut session), 6);
}

#[test]
fn an_ordinary_request_does_not_wait_for_the_large_ones_of_its_connection() {
    let mut session = limited_session();
    let pool = session.account.pool().clone();
    let cover = |bytes| Account::new(&pool, 0).cover(Kind::Requests, bytes);
    let mut others: Vec<Grant> = (0..128).map(|_| cover(POOL_BYTES / 2 / 128)).collect();
    assert_eq!(begin_puts(&mut session, 3), 0);
    feed(&mut session, &call(7, &[7; 3000])).unwrap();
    assert_eq!(admit(&mut session), 0);
    others.pop();
    assert_eq!(session.poll_uploads(&Context::from_waker(Waker::noop())), Some(3));
    assert_eq!(admit(&mut session), 1);
}

#[test]
fn every_stream_of_renewals_may_fill_a_whole_window() {
    let mut session = limited_session();
    session.bounds.connection_window_bytes = STREAM_WINDOW_BYTES;
    session.receive_window = ReceiveWindow::new(STREAM_WINDOW_BYTES as u32);
    let _pressure = exhaust(&mut session);
    for stream in (1..40).step_by(2) {
        open(&mut session, stream, "/etcdserverpb.Lease/LeaseKeepAlive");
        sent(&mut session);
        announce(&mut session, stream, 0);
        let increment = (STREAM_WINDOW_BYTES - SMALL_REQUEST_BYTES) as u32;
        let update = (kind::WINDOW_UPDATE, 0, stream, increment.to_be_bytes().into());
        assert!(sent(&mut session).contains(&update));
        send(&mut session, stream, 60_000);
    }
}

#[test]
fn the_windows_of_a_crowd_fit_into_the_buffers() {
    let pool = Pool::new(56 << 20);
    let mut windows = Vec::new();
    let connect = |_| {
        let mut session = session_with_settings();
        session.account = Account::new(&pool, FLOOR_BYTES);
        let grant = session.account.cover(Kind::Connections, CONNECTION_BYTES);
        session.update_allowance();
        session.adjust_initial_window();
        windows.push(session.uploads.initial_window_bytes);
        (session, grant)
    };
    let mut crowd: Vec<_> = (0..500).map(connect).collect();
    assert_eq!(windows[50], STREAM_WINDOW_BYTES);
    assert!(windows.iter().sum::<usize>() < pool.room(Kind::Buffers) / 4 * 3);

    let (mut last, _grant) = crowd.pop().unwrap();
    drop(crowd);
    last.adjust_initial_window();
    assert_eq!(last.uploads.initial_window_bytes, STREAM_WINDOW_BYTES);
}

#[test]
fn waiting_requests_that_keep_to_the_lowered_window_do_not_pause_the_connection() {
    let mut session = limited_session();
    let _pressure = exhaust(&mut session);
    let _others = session.account.cover(Kind::Requests, POOL_BYTES / 2);
    assert_eq!(begin_puts(&mut session, 20), 0);
    (0..20).for_each(|nth| send(&mut session, 2 * nth + 1, 1019));
    assert!(!session.must_pause_for_uploads());
    send(&mut session, 3, 4000);
    assert!(session.must_pause_for_uploads());
    assert!(matches!(session.refuse_blocking_uploads()[..], [SessionEvent::Reset(1)]));
}

#[test]
fn a_complete_request_does_not_stall_while_it_waits_to_start() {
    let mut session = limited_session();
    begin_puts(&mut session, 1);
    send(&mut session, 1, BYTES);
    feed(&mut session, &frame(kind::DATA, flag::END_STREAM, 1, b"")).unwrap();
    assert!(stalled_after(&mut session, 2 * STALL_TICKS).is_empty());
}

#[test]
fn a_stream_does_not_stall_while_its_data_are_on_the_way() {
    let mut session = limited_session();
    feed(&mut session, &call(1, b"")).unwrap();
    session.take_request(0);
    session.begin_stream(0);
    session.send_part(0, vec![7; BYTES].into());
    for delivered in 0..100 {
        assert!(session.sweep(Delivery { delivered, ..Delivery::default() }, false).is_empty());
    }
    assert_eq!(stalled_after(&mut session, STALL_TICKS), [1]);
}

#[test]
fn unread_messages_pause_the_connection_until_their_stream_is_reset() {
    let mut session = limited_session();
    open(&mut session, 1, WATCH);
    session.take_target(0);
    for _ in 0..20 {
        announce(&mut session, 1, 500);
        send(&mut session, 1, 500);
    }
    let _pressure = exhaust(&mut session);
    assert!(session.must_pause_for_uploads());
    assert_eq!(stalled_after(&mut session, STALL_TICKS), [1]);
    assert!(matches!(session.end_stalled(1), Some(SessionEvent::Reset(0))));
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
    let requests = session.account.cover(Kind::Requests, POOL_BYTES / 2);
    open(&mut session, 1, WATCH);
    for _ in 0..10 {
        announce(&mut session, 1, 2000);
        send(&mut session, 1, 2000);
        assert!(session.poll_request(0, &Context::from_waker(Waker::noop())).is_ready());
    }
    assert_eq!(session.uploads.queued(), 1);
    drop(requests);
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
