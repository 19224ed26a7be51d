//! Calls with streams of messages in both directions.

use super::*;

fn arrived(connection: &mut Connection<u32>) -> Vec<(u32, Vec<u8>)> {
    let messages = connection.take_messages();
    messages.into_iter().map(|arrived| (arrived.stream, arrived.message)).collect()
}

/// The bytes sent on `stream`.
fn data_of(frames: &[(FrameHeader, Vec<u8>)], stream: u32) -> Vec<u8> {
    let data = frames.iter().filter(|(head, _)| head.kind == kind::DATA && head.stream == stream);
    data.flat_map(|(_, payload)| payload.clone()).collect()
}

fn window_update(stream: u32, increment: u32) -> Vec<u8> {
    frame(kind::WINDOW_UPDATE, 0, stream, &increment.to_be_bytes())
}

#[test]
fn messages_go_both_ways_until_the_server_ends() {
    let mut connection = open(&[]);
    let stream = connection.open_stream(1, 7);
    assert_eq!(stream, 1);
    connection.send(stream, &message(b"one"));
    connection.send(stream, &message(b"two"));
    let frames = sent(&mut connection);
    assert_eq!(data_of(&frames, stream), [message(b"one"), message(b"two")].concat());
    assert!(frames.iter().all(|(head, _)| !head.has(flag::END_STREAM)), "we do not end it");

    receive(&mut connection, &frame(kind::HEADERS, flag::END_HEADERS, stream, &headers_ok()));
    let both = [message(b"first"), message(b"")].concat();
    receive(&mut connection, &frame(kind::DATA, 0, stream, &both));
    let expected = [(stream, b"first".to_vec()), (stream, Vec::new())];
    assert_eq!(arrived(&mut connection), expected);
    assert_eq!(connection.calls_open(), 1);

    let end = flag::END_HEADERS | flag::END_STREAM;
    receive(&mut connection, &frame(kind::HEADERS, end, stream, &trailers_ok()));
    assert_eq!(finished(&mut connection), [(7, Ok(CallResponse::default()))]);
    sent(&mut connection);
    connection.send(stream, &message(b"too late"));
    assert_eq!(sent(&mut connection).len(), 0);
}

#[test]
fn stream_messages_may_arrive_in_parts() {
    let whole = [message(b"a message"), message(b""), message(b"another")].concat();
    for cut in 0..=whole.len() {
        let mut connection = open(&[]);
        let stream = connection.start_at(1, &message(b""), Keep::EachMessage, 1);
        receive(&mut connection, &frame(kind::HEADERS, flag::END_HEADERS, stream, &headers_ok()));
        receive(&mut connection, &frame(kind::DATA, 0, stream, &whole[..cut]));
        receive(&mut connection, &frame(kind::DATA, 0, stream, &whole[cut..]));
        let expected = [&b"a message"[..], b"", b"another"].map(|text| (stream, text.to_vec()));
        assert_eq!(arrived(&mut connection), expected, "cut at {cut}");
    }
}

#[test]
fn end_within_a_message_is_an_error() {
    let mut connection = open(&[]);
    let stream = connection.open_stream(1, 1);
    receive(&mut connection, &frame(kind::HEADERS, flag::END_HEADERS, stream, &headers_ok()));
    receive(&mut connection, &frame(kind::DATA, 0, stream, &message(b"cut off")[..8]));
    let end = flag::END_HEADERS | flag::END_STREAM;
    receive(&mut connection, &frame(kind::HEADERS, end, stream, &trailers_ok()));
    let error = CallError::Malformed("it ended within its message");
    assert_eq!(finished(&mut connection), [(1, Err(error))]);
    assert_eq!(arrived(&mut connection), []);
}

#[test]
fn stream_may_end_without_headers() {
    let mut connection = open(&[]);
    let stream = connection.open_stream(1, 1);
    let block = [&headers_ok()[..], &trailer("grpc-status", "12")].concat();
    let end = flag::END_HEADERS | flag::END_STREAM;
    receive(&mut connection, &frame(kind::HEADERS, end, stream, &block));
    let error = CallError::Status { code: Code(12), message: String::new() };
    assert_eq!(finished(&mut connection), [(1, Err(error))]);
}

#[test]
fn windows_limit_all_data_of_a_stream() {
    let mut connection = open(&[(setting::INITIAL_WINDOW_SIZE, 10)]);
    let stream = connection.open_stream(1, 1);
    let other = connection.open_stream(1, 2);
    let texts = [message(b"abc"), message(b"defg"), message(b"h")];
    for text in &texts {
        connection.send(stream, text);
    }
    let whole = texts.concat();
    assert_eq!(data_of(&sent(&mut connection), stream), whole[..10]);
    receive(&mut connection, &window_update(0, 1000));
    assert_eq!(data_bytes(&sent(&mut connection)), 0, "the stream's own window is used up");
    receive(&mut connection, &window_update(stream, 6));
    assert_eq!(data_of(&sent(&mut connection), stream), whole[10..16]);
    receive(&mut connection, &window_update(stream, 100));
    assert_eq!(data_of(&sent(&mut connection), stream), whole[16..]);
    // Credit of one stream does not count for the other.
    connection.send(other, &whole);
    assert_eq!(data_of(&sent(&mut connection), other), whole[..10]);
    // A larger initial window counts for open streams too.
    receive(&mut connection, &settings(&[(setting::INITIAL_WINDOW_SIZE, 15)]));
    assert_eq!(data_of(&sent(&mut connection), other), whole[10..15]);
}

#[test]
fn receive_window_of_a_long_stream_is_opened_again() {
    let mut connection = open(&[]);
    let stream = connection.open_stream(1, 1);
    sent(&mut connection);
    receive(&mut connection, &frame(kind::HEADERS, flag::END_HEADERS, stream, &headers_ok()));
    let payload = message(&[0; PAYLOAD_BYTES_MAX - MESSAGE_HEAD_BYTES]);
    let data = frame(kind::DATA, 0, stream, &payload);
    let mut space = 65_535;
    for nth in 0..100 {
        assert!(space >= payload.len(), "{space} left before message {nth}");
        receive(&mut connection, &data);
        connection.take_messages();
        space = space - payload.len() + topped_up(&mut connection, stream);
    }
}

#[test]
fn a_large_message_opens_the_window_for_all_of_it() {
    let mut connection = open(&[]);
    let stream = connection.open_stream(1, 1);
    sent(&mut connection);
    receive(&mut connection, &frame(kind::HEADERS, flag::END_HEADERS, stream, &headers_ok()));
    let message = message(&vec![0; 1_000_000]);
    let mut space = 65_535;
    for (nth, piece) in message.chunks(PAYLOAD_BYTES_MAX).enumerate() {
        space -= piece.len();
        receive(&mut connection, &frame(kind::DATA, 0, stream, piece));
        space += topped_up(&mut connection, stream);
        assert!(nth > 0 || space > 1_000_000, "{space}");
    }
    let messages = connection.take_messages();
    assert_eq!(messages[0].message.len(), 1_000_000);
    assert!((49_000..=65_535).contains(&space), "{space}");
}

/// Bytes by which WINDOW_UPDATE frames opened the window of a stream.
fn topped_up(connection: &mut Connection<u32>, stream: u32) -> usize {
    let frames = sent(connection).into_iter();
    let updates =
        frames.filter(|(head, _)| head.kind == kind::WINDOW_UPDATE && head.stream == stream);
    updates.map(|(_, payload)| u32::from_be_bytes(payload.try_into().unwrap()) as usize).sum()
}
