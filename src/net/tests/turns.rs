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

/// Makes `calls` calls, one after the other, each together with a ping.
fn make_calls(address: SocketAddr, calls: u32, done: &AtomicU32) {
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.write_all(&preface()).unwrap();
    for id in (1..2 * calls).step_by(2) {
        let ping = raw_frame(PING, 0, 0, &[7; 8]);
        stream.write_all(&[ping, call(id, PUT, b"message")].concat()).unwrap();
        let mut is_acknowledged = false;
        loop {
            match read_frame(&mut stream) {
                (PING, ACK, 0) => is_acknowledged = true,
                (HEADERS, flags, stream) if flags & END_STREAM != 0 => {
                    assert!(is_acknowledged && stream == id, "call {id}");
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

#[test]
fn a_ping_is_acknowledged_before_a_slow_response() {
    with_server(Options::default(), async |server| {
        let mut raw = server.raw().await;
        let ping = raw_frame(PING, 0, 0, b"12345678");
        write(&mut raw, &[preface(), ping, call(1, RANGE, b"")].concat()).await;
        read_until(&mut raw, b"12345678").await;
        assert_eq!(server.toy.held.borrow().len(), 1);
    });
}
