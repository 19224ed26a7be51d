//! A session without sockets, frame by frame.

mod model;
mod uploads;

use urd_proto::http2::hpack::{NEW_NAME, Prefix, put_literal};
use urd_rpc::{Code, Encoded};

use super::super::guard::{FloodGuard, FloodLimits};
use super::super::incoming::REUSED_FRAME_BYTES_MAX;
use super::super::stream::ResponseEnd;
use super::super::uploads::STREAM_WINDOW_BYTES;
use super::*;

const PUT: &str = "/etcdserverpb.KV/Put";
const CALL: u8 = flag::END_HEADERS;

fn session() -> Session {
    let limits = FloodLimits {
        idle_frames_per_second: 100,
        reset_burst_max: 100,
        resets_per_second: 100,
        ping_interval_min: Duration::ZERO,
    };
    let mut session = Session::new(4, 1 << 20, FloodGuard::new(limits), &Account::default());
    session.sender.buffer.clear();
    session
}

/// A session that has received the client's settings.
fn session_with_settings() -> Session {
    let mut session = session();
    assert!(feed(&mut session, &frame(kind::SETTINGS, 0, 0, b"")).unwrap().is_empty());
    assert_eq!(sent(&mut session), [(kind::SETTINGS, flag::ACK, 0, vec![])]);
    session
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    FrameHead { length: payload.len(), kind, flags, stream }.put(&mut bytes);
    bytes.extend_from_slice(payload);
    bytes
}

fn block(extra: &[(&str, &str)]) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    let fields = [(":path", PUT), ("content-type", "application/grpc")];
    for (name, value) in fields.iter().chain(extra) {
        put_literal(&mut block, Prefix::WITH_INDEXING, NEW_NAME, name.as_bytes(), value.as_bytes());
    }
    block
}

fn call(stream: u32, message: &[u8]) -> Vec<u8> {
    let mut body = vec![0];
    body.extend_from_slice(&(message.len() as u32).to_be_bytes());
    body.extend_from_slice(message);
    let data = frame(kind::DATA, flag::END_STREAM, stream, &body);
    [frame(kind::HEADERS, CALL, stream, &block(&[])), data].concat()
}

fn feed(session: &mut Session, mut bytes: &[u8]) -> Result<Vec<SessionEvent>, Http2Failure> {
    let mut events = Vec::new();
    while !bytes.is_empty() {
        events.extend(session.receive(&mut bytes)?);
    }
    Ok(events)
}

/// The frames written since the last call: kind, flags, stream, payload.
fn sent(session: &mut Session) -> Vec<(u8, u8, u32, Vec<u8>)> {
    let out = std::mem::take(&mut session.sender.buffer);
    let mut rest = &out[..];
    let mut frames = Vec::new();
    while let Some(head) = FrameHead::parse(rest) {
        let (payload, after) = rest[HEAD_BYTES..].split_at(head.length);
        frames.push((head.kind, head.flags, head.stream, payload.to_vec()));
        rest = after;
    }
    assert!(rest.is_empty());
    frames
}

fn encoded(bytes: usize) -> Encoded {
    let mut encoded = Encoded::with_capacity(bytes);
    encoded.buffer().extend(std::iter::repeat_n(7, bytes));
    encoded
}

/// The bytes of data of a stream, and whether it has ended.
fn data_on(frames: &[(u8, u8, u32, Vec<u8>)], stream: u32) -> (usize, bool) {
    let own = frames.iter().filter(|frame| frame.2 == stream);
    own.fold((0, false), |(bytes, ended), (kind, flags, _, payload)| {
        let data = if *kind == kind::DATA { payload.len() } else { 0 };
        (bytes + data, ended || flags & flag::END_STREAM != 0)
    })
}

#[test]
fn frames_may_arrive_in_any_pieces() {
    let bytes = [
        frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 9]),
        call(1, b"first"),
        frame(kind::PING, 0, 0, b"12345678"),
        call(3, &[5; 2000]),
        frame(kind::HEADERS, 0, 5, &block(&[])[..20]),
        frame(kind::CONTINUATION, CALL, 5, &block(&[])[20..]),
        frame(kind::RST_STREAM, 0, 1, &[0, 0, 0, 8]),
    ]
    .concat();
    let outcome = |pieces: &[&[u8]]| {
        let mut session = session();
        let mut events = Vec::new();
        for piece in pieces {
            events.extend(feed(&mut session, piece).unwrap());
        }
        let bodies: Vec<_> = (session.streams.iter())
            .map(|(slot, stream)| (slot, stream.id, stream.request.body.len()))
            .collect();
        (format!("{events:?}"), bodies, sent(&mut session))
    };
    let whole = outcome(&[&bytes]);
    for at in 1..bytes.len() {
        assert_eq!(outcome(&[&bytes[..at], &bytes[at..]]), whole, "torn at {at}");
    }
    let single: Vec<&[u8]> = bytes.chunks(1).collect();
    assert_eq!(outcome(&single), whole);
}

#[test]
fn protocol_errors_end_the_connection() {
    let protocol = ErrorCode::PROTOCOL_ERROR;
    let size = ErrorCode::FRAME_SIZE_ERROR;
    let flow = ErrorCode::FLOW_CONTROL_ERROR;
    let open = frame(kind::HEADERS, CALL, 1, &block(&[]));
    let oversized = [0, 0x40, 1, kind::DATA, 0, 0, 0, 0, 1];
    let cases: [(&str, Vec<u8>, ErrorCode); 22] = [
        ("data on no stream", frame(kind::DATA, 0, 0, b""), protocol),
        ("data before headers", frame(kind::DATA, 0, 1, b"x"), protocol),
        ("headers on no stream", frame(kind::HEADERS, CALL, 0, &block(&[])), protocol),
        ("headers on a server's stream", frame(kind::HEADERS, CALL, 2, &block(&[])), protocol),
        ("too large a frame", oversized.to_vec(), size),
        ("padding alone", frame(kind::HEADERS, CALL | flag::PADDED, 1, &[9, 1]), protocol),
        ("no padding length", frame(kind::HEADERS, CALL | flag::PADDED, 1, &[]), size),
        ("short priority", frame(kind::HEADERS, CALL | flag::PRIORITY, 1, &[1; 4]), size),
        ("priority of a wrong size", frame(kind::PRIORITY, 0, 1, &[0; 4]), size),
        ("bad block", frame(kind::HEADERS, CALL, 1, &[0xff]), ErrorCode::COMPRESSION_ERROR),
        ("continuation of nothing", frame(kind::CONTINUATION, CALL, 1, b""), protocol),
        (
            "a frame within a block",
            [frame(kind::HEADERS, 0, 1, b""), frame(kind::PING, 0, 0, &[0; 8])].concat(),
            protocol,
        ),
        (
            "a block that goes on elsewhere",
            [frame(kind::HEADERS, 0, 1, b""), frame(kind::CONTINUATION, CALL, 3, b"")].concat(),
            protocol,
        ),
        ("reset of an idle stream", frame(kind::RST_STREAM, 0, 1, &[0; 4]), protocol),
        ("short reset", [&open[..], &frame(kind::RST_STREAM, 0, 1, &[0; 3])].concat(), size),
        ("settings of a stream", frame(kind::SETTINGS, 0, 1, b""), protocol),
        ("an acknowledgement of content", frame(kind::SETTINGS, flag::ACK, 0, &[0; 6]), size),
        ("short settings", frame(kind::SETTINGS, 0, 0, &[0; 5]), size),
        ("a huge window", frame(kind::SETTINGS, 0, 0, &[0, 4, 0xff, 0, 0, 0]), flow),
        ("a push", frame(kind::PUSH_PROMISE, CALL, 1, &[0; 4]), protocol),
        ("a short ping", frame(kind::PING, 0, 0, &[0; 7]), size),
        ("a window update of 0", frame(kind::WINDOW_UPDATE, 0, 0, &[0; 4]), protocol),
    ];
    for (what, bytes, code) in cases {
        match feed(&mut session_with_settings(), &bytes) {
            Err(Http2Failure::Protocol(found, _)) => assert_eq!(found, code, "{what}"),
            other => panic!("{what}: {other:?}"),
        }
    }
    let wide = frame(kind::WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff]);
    assert!(
        matches!(feed(&mut session_with_settings(), &wide), Err(Http2Failure::Protocol(code, _)) if code == flow)
    );
    let first = feed(&mut session(), &frame(kind::PING, 0, 0, &[0; 8]));
    assert!(matches!(first, Err(Http2Failure::Protocol(code, _)) if code == protocol));
}

#[test]
fn malformed_requests_reset_their_stream() {
    let open = |extra: &[(&str, &str)]| frame(kind::HEADERS, CALL, 1, &block(extra));
    let data = |flags, payload: &[u8]| frame(kind::DATA, flags, 1, payload);
    let end = flag::END_STREAM;
    let protocol = ErrorCode::PROTOCOL_ERROR;
    let cases: [(&str, Vec<u8>, ErrorCode); 7] = [
        ("a malformed head", open(&[("Upper", "case")]), protocol),
        (
            "a body longer than announced",
            [open(&[("content-length", "5")]), data(0, &[0, 0, 0, 0, 9, 9])].concat(),
            protocol,
        ),
        (
            "a body shorter than announced",
            [open(&[("content-length", "9")]), data(end, &[0, 0, 0, 0, 0])].concat(),
            protocol,
        ),
        (
            "data after the end",
            [open(&[]), data(end, &[0; 5]), data(0, &[1])].concat(),
            ErrorCode::STREAM_CLOSED,
        ),
        ("trailers that do not end", [open(&[]), open(&[])].concat(), protocol),
        (
            "a window update of 0",
            [open(&[]), frame(kind::WINDOW_UPDATE, 0, 1, &[0; 4])].concat(),
            protocol,
        ),
        (
            "a window too wide",
            [open(&[]), frame(kind::WINDOW_UPDATE, 0, 1, &[0x7f, 0xff, 0xff, 0xff])].concat(),
            ErrorCode::FLOW_CONTROL_ERROR,
        ),
    ];
    for (what, bytes, code) in cases {
        let mut session = session_with_settings();
        feed(&mut session, &bytes).unwrap();
        let reset = (kind::RST_STREAM, 0, 1, code.0.to_be_bytes().to_vec());
        assert_eq!(sent(&mut session), [reset], "{what}");
        assert!(session.open_streams.is_empty(), "{what}");
        // Other streams go on, and the header table is still correct.
        let events = feed(&mut session, &call(3, b"x")).unwrap();
        assert!(
            matches!(events.last(), Some(SessionEvent::RequestComplete(_))),
            "{what}: {events:?}"
        );
    }
}

#[test]
fn frames_for_a_closed_stream_are_skipped() {
    let mut session = session_with_settings();
    feed(&mut session, &call(1, b"x")).unwrap();
    let (_, body) = session.take_request(0).unwrap();
    assert_eq!(body.unwrap(), b"x"[..]);
    session.respond_unary(0, encoded(3)).unwrap();
    session.release(0);
    assert!(session.streams.is_empty() && session.open_streams.is_empty());
    for late in [
        frame(kind::DATA, 0, 1, b"late"),
        frame(kind::RST_STREAM, 0, 1, &[0; 4]),
        frame(kind::WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1]),
        frame(kind::HEADERS, CALL | flag::END_STREAM, 1, &block(&[])),
    ] {
        assert!(feed(&mut session, &late).unwrap().is_empty());
    }
    assert!(matches!(
        feed(&mut session, &call(3, b"y")).unwrap()[..],
        [_, SessionEvent::RequestComplete(0)]
    ));
}

#[test]
fn streams_above_the_limit_are_refused() {
    let mut session = session_with_settings();
    for nth in 0..4 {
        feed(&mut session, &call(2 * nth + 1, b"x")).unwrap();
    }
    assert!(sent(&mut session).is_empty());
    assert!(feed(&mut session, &call(9, b"x")).unwrap().is_empty());
    let refused = ErrorCode::REFUSED_STREAM.0.to_be_bytes().to_vec();
    assert_eq!(sent(&mut session), [(kind::RST_STREAM, 0, 9, refused)]);
    // A reset allows a new stream, unless the service still has too many calls.
    for nth in 0..4 {
        assert!(session.take_request(nth).unwrap().1.is_ok());
        session.streams[nth].call.is_in_service = true;
        let reset = frame(kind::RST_STREAM, 0, 2 * nth as u32 + 1, &[0; 4]);
        assert!(matches!(feed(&mut session, &reset).unwrap()[..], [SessionEvent::Reset(_)]));
    }
    for nth in 5..9 {
        assert_eq!(feed(&mut session, &call(2 * nth + 1, b"x")).unwrap().len(), 2);
    }
    feed(&mut session, &frame(kind::RST_STREAM, 0, 11, &[0; 4])).unwrap();
    assert!(feed(&mut session, &call(19, b"x")).unwrap().is_empty(), "eight slots are taken");
}

#[test]
fn responses_respect_the_windows() {
    let mut session = session_with_settings();
    feed(&mut session, &[call(1, b"x"), call(3, b"x"), call(5, b"x")].concat()).unwrap();
    for slot in 0..3 {
        assert!(session.take_request(slot).unwrap().1.is_ok());
        session.respond_unary(slot, encoded(100_000)).unwrap();
    }
    let first = sent(&mut session);
    assert_eq!(data_on(&first, 1), (65_535, false), "the stream's window, and the connection's");
    assert_eq!(data_on(&first, 3), (0, false));
    assert_eq!(session.queued_bytes, 300_015 - 65_535);

    // The connection's window opens. Only the second stream has a window.
    feed(&mut session, &frame(kind::WINDOW_UPDATE, 0, 0, &[0, 1, 0, 0])).unwrap();
    session.write_waiting_streams();
    let second = sent(&mut session);
    assert_eq!(data_on(&second, 1).0, 0);
    assert_eq!(data_on(&second, 3).0 + data_on(&second, 5).0, 65_536);

    // Larger windows for all streams, and a reset of one.
    feed(&mut session, &frame(kind::RST_STREAM, 0, 5, &[0; 4])).unwrap();
    feed(&mut session, &frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 8, 0, 0])).unwrap();
    feed(&mut session, &frame(kind::WINDOW_UPDATE, 0, 0, &[0, 8, 0, 0])).unwrap();
    session.write_waiting_streams();
    let third = sent(&mut session);
    let bytes =
        |stream| data_on(&first, stream).0 + data_on(&second, stream).0 + data_on(&third, stream).0;
    assert_eq!((bytes(1), bytes(3)), (100_005, 100_005));
    assert!(data_on(&third, 1).1 && data_on(&third, 3).1);
    assert_eq!((session.queued_bytes, session.open_streams.len()), (0, 0));
    (0..3).for_each(|slot| session.release(slot));
    assert!(session.streams.is_empty());
}

#[test]
fn a_status_never_follows_half_a_message() {
    let status = Status::new(Code::Unavailable, "why");
    type End = fn(&mut Session, usize, Status);
    let ends: [(End, ErrorCode); 3] = [
        (|session, slot, status| session.expire(slot, &status), ErrorCode::CANCEL),
        (
            |session, slot, status| session.end(slot, ResponseEnd::Status(status)),
            ErrorCode::INTERNAL_ERROR,
        ),
        (|session, slot, _| session.release(slot), ErrorCode::INTERNAL_ERROR),
    ];
    for (end, code) in ends {
        for (announced, is_whole) in [(100, true), (101, false), (200_000, false)] {
            let mut session = session_with_settings();
            let events = feed(&mut session, &call(1, b"")).unwrap();
            let Some(&SessionEvent::RequestComplete(slot)) = events.last() else {
                panic!("{events:?}")
            };
            session.begin_stream(slot);
            session.begin_message(slot, announced);
            session.send_part(slot, vec![7; 100.max(announced as usize / 2)].into());
            end(&mut session, slot, status.clone());
            let frames = sent(&mut session);
            let reset = (kind::RST_STREAM, 0, 1, code.0.to_be_bytes().to_vec());
            assert_eq!((data_on(&frames, 1).1, frames.contains(&reset)), (is_whole, !is_whole));
            assert_eq!(session.queued_bytes, 0);
        }
    }
    // The service has passed all of the message, and the window has taken a part.
    let mut session = session_with_settings();
    feed(&mut session, &call(1, b"")).unwrap();
    session.begin_stream(0);
    session.send(0, encoded(100_000));
    session.expire(0, &status);
    assert_eq!(sent(&mut session).last().unwrap().0, kind::RST_STREAM);
}

#[test]
fn the_last_window_size_of_a_frame_counts() {
    let mut session = session_with_settings();
    feed(&mut session, &call(1, b"x")).unwrap();
    let settings: Vec<u8> = (0..2000u32)
        .flat_map(|size| [&[0, 4][..], &size.to_be_bytes()[..]].concat())
        .chain([0, 4, 0, 0, 0, 9])
        .collect();
    feed(&mut session, &frame(kind::SETTINGS, 0, 0, &settings)).unwrap();
    assert_eq!(session.streams[0].response.send_window, 9);
}

#[test]
fn requests_of_a_stream_that_the_service_does_not_read_are_bounded() {
    let mut session = session_with_settings();
    let mut head = vec![0x83, 0x86];
    for (name, value) in
        [(":path", "/etcdserverpb.Watch/Watch"), ("content-type", "application/grpc")]
    {
        put_literal(
            &mut head,
            Prefix::WITHOUT_INDEXING,
            NEW_NAME,
            name.as_bytes(),
            value.as_bytes(),
        );
    }
    feed(&mut session, &frame(kind::HEADERS, CALL, 1, &head)).unwrap();
    session.streams[0].call.is_in_service = true;
    let piece = frame(kind::DATA, 0, 1, &[0; 16_000]);
    let mut most = 0;
    let gone = (0..10_000).any(|_| {
        let events = feed(&mut session, &piece).unwrap();
        most = most.max(session.bodies_bytes);
        matches!(events[..], [SessionEvent::Reset(0)])
    });
    assert!(gone && most <= STREAM_WINDOW_BYTES, "{most}");
    assert_eq!(session.bodies_bytes, 0);
}

#[test]
fn a_client_that_ignores_the_lowered_window_is_disconnected() {
    let memory = Account::new(&urd_memory::Pool::new(28 << 20), 0);
    let guard = session().guard;
    let mut session = Session::new(1000, 1 << 20, guard, &memory);
    feed(&mut session, &frame(kind::SETTINGS, 0, 0, b"")).unwrap();
    let body = [&[0, 0, 1, 0, 0][..], &[0; 16_000]].concat();
    let failure = (0..100).find_map(|nth| {
        let head = frame(kind::HEADERS, CALL, 2 * nth + 1, &block(&[]));
        feed(&mut session, &[head, frame(kind::DATA, 0, 2 * nth + 1, &body)].concat()).err()
    });
    assert!(matches!(failure, Some(Http2Failure::Protocol(ErrorCode::FLOW_CONTROL_ERROR, _))));
    assert!(sent(&mut session).contains(&(kind::SETTINGS, 0, 0, vec![0, 4, 0, 0, 4, 0])));
}

#[test]
fn a_refused_body_does_not_count() {
    let mut session = session_with_settings();
    feed(&mut session, &frame(kind::HEADERS, CALL, 1, &block(&[]))).unwrap();
    let whole = frame(kind::DATA, 0, 1, &[0, 0, 0, 0, 3, 1, 2, 3]);
    feed(&mut session, &whole).unwrap();
    assert_eq!(session.bodies_bytes, 8);
    // A unary call has only one message.
    let events = feed(&mut session, &whole).unwrap();
    let [SessionEvent::Refused(0, status)] = &events[..] else { panic!("{events:?}") };
    session.respond_status(0, StatusCode::OK, status);
    session.release(0);
    assert_eq!((session.bodies_bytes, session.streams.len()), (0, 0));
}

#[test]
fn a_response_before_the_end_of_the_body_resets_the_stream() {
    let mut session = session_with_settings();
    feed(&mut session, &frame(kind::HEADERS, CALL, 1, &block(&[]))).unwrap();
    let status = Status::new(Code::ResourceExhausted, "too large");
    session.respond_status(0, StatusCode::OK, &status);
    session.release(0);
    let frames = sent(&mut session);
    assert_eq!((frames[0].0, frames[0].1), (kind::HEADERS, flag::END_HEADERS | flag::END_STREAM));
    assert_eq!(frames[1], (kind::RST_STREAM, 0, 1, vec![0; 4]));
    assert!(session.streams.is_empty());
    assert!(feed(&mut session, &frame(kind::DATA, 0, 1, &[0; 100])).unwrap().is_empty());
}

#[test]
fn a_graceful_shutdown_finishes_open_streams() {
    let mut session = session_with_settings();
    feed(&mut session, &call(1, b"x")).unwrap();
    session.shut_down();
    session.shut_down();
    let frames = sent(&mut session);
    assert_eq!(frames.iter().map(|frame| frame.0).collect::<Vec<_>>(), [kind::GOAWAY, kind::PING]);
    // The client has opened it before it received the GOAWAY.
    assert_eq!(feed(&mut session, &call(3, b"x")).unwrap().len(), 2);
    feed(&mut session, &frame(kind::PING, flag::ACK, 0, &frames[1].3)).unwrap();
    assert_eq!(session.shutdown, Shutdown::Final);
    assert_eq!(sent(&mut session)[0].3[..4], [0, 0, 0, 3]);
    assert!(feed(&mut session, &call(5, b"x")).unwrap().is_empty());
}

#[test]
fn a_header_list_that_is_too_large_gets_a_response() {
    let mut session = session_with_settings();
    let value = "v".repeat(3000);
    // Each of these bytes refers to the whole field in the header table.
    let head = |stream, fields| {
        let mut block = block(&[("x", &value)]);
        block.extend(vec![0x80 | 62; fields]);
        frame(kind::HEADERS, CALL | flag::END_STREAM, stream, &block)
    };
    assert!(feed(&mut session, &head(1, 6000)).unwrap().is_empty());
    assert!(session.streams.is_empty());
    assert_eq!(sent(&mut session).len(), 1);
    assert!(feed(&mut session, &head(3, 12_000)).is_err(), "far too large");
}

#[test]
fn the_memory_of_a_long_header_list_is_not_kept() {
    let mut session = session_with_settings();
    let first = block(&[("x", &"v".repeat(3000))]);
    // Each of these bytes refers to the whole field in the header table, which has two newer ones.
    let short = [block(&[]), vec![0x80 | 64; 100]].concat();
    assert!(short.len() < REUSED_FRAME_BYTES_MAX);
    for (stream, block) in [(1, first), (3, short)] {
        let head = frame(kind::HEADERS, CALL | flag::END_STREAM, stream, &block);
        assert_eq!(feed(&mut session, &head).unwrap().len(), 1);
    }
    assert!(super::super::incoming::SPARE_FIELDS.take().is_none());
}

#[test]
fn counters_are_right_after_random_frames() {
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut session = session_with_settings();
        let mut stream_next = 1;
        for _ in 0..random.usize(1..60) {
            let stream = random.u32(..stream_next + 2) | 1;
            let bytes = match random.u8(..8) {
                0..3 => {
                    stream_next += 2;
                    call(stream_next, &vec![1; random.usize(..3000)])
                }
                3 => {
                    stream_next += 2;
                    frame(kind::HEADERS, CALL, stream_next, &block(&[]))
                }
                4 => frame(kind::DATA, random.u8(..2), stream, &[0, 0, 0, 9, 9, 1, 2]),
                5 => frame(kind::RST_STREAM, 0, stream, &[0; 4]),
                6 => frame(kind::WINDOW_UPDATE, 0, random.u32(..2) * stream, &[0, 0, 9, 9]),
                _ => frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, random.u8(..), 9]),
            };
            let Ok(events) = feed(&mut session, &bytes) else { break };
            for event in events {
                match event {
                    SessionEvent::RequestComplete(slot) => {
                        session.take_request(slot);
                        session.streams[slot].call.is_in_service = true;
                    }
                    // The slot may be free already.
                    SessionEvent::Reset(slot)
                        if session.streams.get(slot).is_some_and(|s| !s.call.is_in_service) =>
                    {
                        session.release(slot);
                    }
                    SessionEvent::Refused(slot, status) => {
                        session.respond_status(slot, StatusCode::OK, &status);
                        session.release(slot);
                    }
                    _ => {}
                }
            }
            let handed: Vec<usize> = (session.streams.iter())
                .filter(|(_, stream)| stream.call.is_in_service)
                .map(|(slot, _)| slot)
                .collect();
            if random.bool()
                && let Some(slot) = random.choice(&handed)
            {
                session.respond_unary(*slot, encoded(random.usize(..60_000))).ok();
                session.release(*slot);
            }
            session.write_waiting_streams();
            let pending: usize = session.streams.iter().map(|(_, s)| s.pending_bytes()).sum();
            assert_eq!(session.queued_bytes, pending, "seed {seed}");
            let bodies: usize = session.streams.iter().map(|(_, s)| s.request.body.len()).sum();
            assert_eq!(session.bodies_bytes, bodies, "seed {seed}");
            for (id, slot) in &session.open_streams {
                assert!(!session.streams[*slot].is_closed() && session.streams[*slot].id == *id);
            }
            assert!(session.streams.len() <= 8, "seed {seed}");
        }
        session.close();
        assert_eq!(
            (session.queued_bytes, session.bodies_bytes, session.open_streams.len()),
            (0, 0, 0)
        );
    }
}

#[test]
fn only_a_ping_after_a_little_data_waits_for_its_acknowledgement() {
    let mut session = session_with_settings();
    // Writes so many bytes of data, and receives the ping `number`. Returns the numbers of the
    // pings that are acknowledged.
    let mut ping_after = |data_bytes: usize, number: u8| {
        session.sender.write_data(1, &mut 65_535, &vec![0; data_bytes]);
        feed(&mut session, &frame(kind::PING, 0, 0, &[number; 8])).unwrap();
        let acks = sent(&mut session).into_iter().filter(|frame| frame.0 == kind::PING);
        acks.map(|frame| frame.3[0]).collect::<Vec<_>>()
    };
    assert_eq!(ping_after(100, 1), [0; 0]);
    assert_eq!(ping_after(100, 2), [1, 2], "a second ping in flight measures no bandwidth");
    assert_eq!(ping_after(40_000, 3), [3], "the window may be too small");
    assert_eq!(ping_after(0, 4), [4], "no data has followed the last ping");
}
