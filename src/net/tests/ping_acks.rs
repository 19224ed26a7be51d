//! Clients that send the next request, and a ping, as soon as they have a response.

use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use super::hostile::{call, preface, raw_frame};
use super::*;

const HEADERS: u8 = 1;
const PING: u8 = 6;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Reads a frame: its type, flags and stream.
fn read_frame(stream: &mut impl Read) -> (u8, u8, u32) {
    let mut head = [0; 9];
    stream.read_exact(&mut head).unwrap();
    let mut head = &head[..];
    let length = head.get_uint(3);
    let kind = head.get_u8();
    let flags = head.get_u8();
    std::io::copy(&mut stream.take(length), &mut std::io::sink()).unwrap();
    (kind, flags, head.get_u32())
}

/// Makes `calls` calls, one after the other, each together with a ping unless one is in flight.
fn make_calls(address: SocketAddr, calls: u32, done: &AtomicU32) {
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.write_all(&preface()).unwrap();
    let mut is_pinging = false;
    for id in (1..2 * calls).step_by(2) {
        let ping = if is_pinging { Vec::new() } else { raw_frame(PING, 0, 0, &[7; 8]) };
        is_pinging = true;
        stream.write_all(&[ping, call(id, PUT, b"message")].concat()).unwrap();
        loop {
            match read_frame(&mut stream) {
                (PING, ACK, 0) => is_pinging = false,
                (HEADERS, flags, stream) if flags & END_STREAM != 0 => {
                    assert_eq!(stream, id);
                    break;
                }
                _ => {}
            }
        }
        done.fetch_add(1, SeqCst);
    }
}

#[test]
fn a_quick_client_gets_its_responses_and_leaves_time_for_others() {
    with_server(Options::default(), async |server| {
        let address = server.address;
        let done = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&done);
        let quick = std::thread::spawn(move || make_calls(address, 2000, &counted));
        until(|| done.load(SeqCst) >= 100).await;
        let client = server.client().await;
        assert_eq!(client.call(PUT, b"other").await.status(), (0, ""));
        until(|| done.load(SeqCst) == 2000).await;
        quick.join().unwrap();
    });
}

/// Runs a blocking client, which gets a connection on which one small call has ended.
fn after_small_call(client: impl FnOnce(&mut std::net::TcpStream) + Send + 'static) {
    with_server(Options::default(), async |server| {
        let address = server.address;
        let client = std::thread::spawn(move || {
            let mut stream = std::net::TcpStream::connect(address).unwrap();
            stream.set_nodelay(true).unwrap();
            stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            stream.write_all(&preface()).unwrap();
            is_acknowledged_during_call(&mut stream, 1, PUT, b"message");
            client(&mut stream);
        });
        until(|| client.is_finished()).await;
        client.join().unwrap();
    });
}

/// Makes a call. Returns whether the acknowledgement of a ping arrives before its end.
fn is_acknowledged_during_call(
    stream: &mut std::net::TcpStream,
    id: u32,
    path: &str,
    message: &[u8],
) -> bool {
    stream.write_all(&call(id, path, message)).unwrap();
    let frames = std::iter::repeat_with(|| read_frame(stream));
    let before_end = frames.take_while(|frame| *frame != (HEADERS, END_HEADERS | END_STREAM, id));
    before_end.filter(|frame| *frame == (PING, ACK, 0)).count() > 0
}

fn ping(stream: &mut std::net::TcpStream) {
    stream.write_all(&raw_frame(PING, 0, 0, &[7; 8])).unwrap();
}

#[test]
fn a_held_acknowledgement_is_sent_without_a_response() {
    after_small_call(|stream| {
        let pinged_at = std::time::Instant::now();
        ping(stream);
        assert_eq!(read_frame(stream), (PING, ACK, 0));
        assert!(pinged_at.elapsed() >= Duration::from_millis(40), "it is held");
    });
}

#[test]
fn a_held_acknowledgement_follows_a_large_response() {
    after_small_call(|stream| {
        ping(stream);
        let is_early = is_acknowledged_during_call(stream, 3, TXN, b"40000");
        assert!(is_early || is_acknowledged_during_call(stream, 5, PUT, b"message"));
    });
}
