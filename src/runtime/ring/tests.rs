//! Sockets on the ring, at each level that the kernel has.

use std::io::{ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::{poll_once, yield_now, zip};
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use rustix::net::sockopt::set_socket_send_buffer_size;

use super::buffers::ReceiveBuffers;
use super::outbound::QUEUED_BYTES_MAX;
use super::queue::{RING, Ring, RingLevel};
use crate::entered::current;
use crate::{Executor, TcpListener, TcpStream, sleep, spawn_local};

fn at_each_level(test: impl AsyncFn()) {
    let highest = Ring::new().unwrap().level();
    for level in
        [RingLevel::Basic, RingLevel::Cooperative, RingLevel::Multishot, RingLevel::Deferred]
    {
        if level <= highest {
            println!("at {level:?}");
            Executor::with_ring(Ring::with_level(level).unwrap()).unwrap().run(test());
        }
    }
}

/// A stream on the ring, and its other end, which does not block.
fn pair() -> (TcpStream, UnixStream) {
    let (near, far) = UnixStream::pair().unwrap();
    far.set_nonblocking(true).unwrap();
    (OwnedFd::from(near).into(), far)
}

/// Lets the driver submit all requests, and handle their completions.
async fn settle() {
    for _ in 0..3 {
        sleep(Duration::from_micros(1)).await;
    }
}

/// Leaves a request that waits for the stream's next bytes.
async fn begin_reading(stream: &mut TcpStream) {
    assert!(poll_once(stream.read(&mut [0])).await.is_none());
}

fn held_buffers() -> u16 {
    current(&RING).buffers().map_or(0, ReceiveBuffers::filled_count)
}

#[test]
fn any_writes_arrive_in_order_for_any_reads() {
    at_each_level(async || {
        for seed in 0..20 {
            let mut random = fastrand::Rng::with_seed(seed);
            let sent: Vec<u8> = (0..200_000).map(|_| random.u8(..)).collect();
            let (near, far) = UnixStream::pair().unwrap();
            set_socket_send_buffer_size(&near, 1 << random.u32(12..18)).unwrap();
            let mut writer = TcpStream::from(OwnedFd::from(near));
            let mut reader = TcpStream::from(OwnedFd::from(far));
            let mut writers_random = random.fork();
            let writing = async {
                let mut rest = &sent[..];
                while !rest.is_empty() {
                    let length = piece(&mut writers_random).await.min(rest.len());
                    rest = &rest[writer.write(&rest[..length]).await.unwrap()..];
                }
                writer.close().await.unwrap();
            };
            let reading = async {
                let mut received: Vec<u8> = Vec::new();
                loop {
                    let mut buffer = vec![0; piece(&mut random).await];
                    if random.u8(..8) == 0 {
                        let length = reader.peek(&mut buffer).await.unwrap();
                        assert!(
                            sent[received.len()..].starts_with(&buffer[..length]),
                            "seed {seed}"
                        );
                    }
                    match reader.read(&mut buffer).await.unwrap() {
                        0 => return received,
                        length => received.extend(&buffer[..length]),
                    }
                }
            };
            assert!(zip(writing, reading).await.1 == sent, "seed {seed}");
            assert_eq!(held_buffers(), 0, "seed {seed}");
        }
    });
}

/// Pauses at random, and draws the length of a read or a write.
async fn piece(random: &mut fastrand::Rng) -> usize {
    match random.u8(..4) {
        0 => settle().await,
        1 => yield_now().await,
        _ => {}
    }
    let bound = 1 << random.u32(1..16);
    random.usize(1..bound)
}

#[test]
fn a_reader_that_does_not_read_stops_its_sender() {
    at_each_level(async || {
        let (mut near, mut far) = pair();
        begin_reading(&mut near).await;
        let mut sent = 0;
        while let Ok(bytes) = far.write(&[7; 1000]) {
            sent += bytes;
            assert!(sent < 4 << 20, "the ring takes all bytes");
            settle().await;
        }
        assert!(held_buffers() <= 4);
        near.read_exact(&mut vec![0; sent]).await.unwrap();
        assert_eq!(held_buffers(), 0);
    });
}

#[test]
fn sockets_are_served_while_slow_readers_hold_all_buffers() {
    at_each_level(async || {
        let (mut early, mut early_far) = pair();
        begin_reading(&mut early).await;
        let mut slow = Vec::new();
        let has_free = || current(&RING).buffers().is_some_and(ReceiveBuffers::has_free);
        while slow.is_empty() || has_free() {
            assert!(slow.len() < 400, "slow readers hold fewer buffers than expected");
            let (mut near, mut far) = pair();
            begin_reading(&mut near).await;
            far.write_all(&[7; 30_000]).unwrap();
            settle().await;
            slow.push((near, far));
        }
        let (mut late, mut late_far) = pair();
        for (near, far) in [(&mut early, &mut early_far), (&mut late, &mut late_far)] {
            for _ in 0..3 {
                begin_reading(near).await;
                far.write_all(b"ping").unwrap();
                near.read_exact(&mut [0; 4]).await.unwrap();
            }
        }
        slow[0].0.read_exact(&mut [0; 30_000]).await.unwrap();
        drop(slow);
        settle().await;
        assert_eq!(held_buffers(), 0);
    });
}

#[test]
fn a_dropped_stream_sends_its_last_bytes_and_closes_its_socket() {
    at_each_level(async || {
        let (mut near, mut far) = pair();
        begin_reading(&mut near).await;
        settle().await;
        near.write_all(b"last ").await.unwrap();
        near.write_all(b"words").await.unwrap();
        drop(near);
        // This socket must not get the descriptor before the sends have used it.
        let (_next, mut next_far) = pair();
        settle().await;
        let mut received = String::new();
        far.read_to_string(&mut received).unwrap();
        assert_eq!(received, "last words");
        assert_eq!(next_far.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    });
}

#[test]
fn a_full_socket_stops_its_writer_and_can_be_dropped() {
    at_each_level(async || {
        let (mut near, mut far) = pair();
        let mut written = 0;
        while let Some(bytes) = poll_once(near.write(&[7; 1000])).await {
            written += bytes.unwrap();
            assert!(written < 4 << 20, "the ring takes all bytes");
            settle().await;
        }
        assert!(poll_once(near.close()).await.is_none(), "it waits for the last bytes");
        drop(near);
        settle().await;
        let received = far.read_to_end(&mut Vec::new()).expect("the socket is closed");
        assert!(written - received <= 2 * QUEUED_BYTES_MAX);
    });
}

#[test]
fn a_later_write_reports_the_error_of_a_send() {
    at_each_level(async || {
        let (mut near, far) = pair();
        drop(far);
        near.write_all(b"lost").await.unwrap();
        settle().await;
        assert_eq!(near.write(b"more").await.unwrap_err().kind(), ErrorKind::BrokenPipe);
        assert_eq!(near.read(&mut [0]).await.unwrap(), 0);
    });
}

#[test]
fn more_sends_than_the_ring_has_entries_leave_in_one_pass() {
    at_each_level(async || {
        let mut pairs: Vec<_> = (0..300).map(|_| pair()).collect();
        for (near, _) in &mut pairs {
            near.write_all(b"x").await.unwrap();
        }
        yield_now().await;
        assert!(pairs.iter_mut().all(|(_, far)| far.read(&mut [0]).is_ok_and(|bytes| bytes == 1)));
    });
}

#[test]
fn the_port_of_a_cancelled_listener_is_free_at_once() {
    at_each_level(async || {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let accepting = spawn_local(async move { listener.accept().await });
        settle().await;
        accepting.cancel().await;
        TcpListener::bind(address).unwrap();
    });
}

#[test]
fn tasks_go_on_in_the_next_run_and_end_with_their_executor() {
    let executor = Executor::with_ring(Ring::new().unwrap()).unwrap();
    let alive = Rc::new(());
    let in_task = Rc::clone(&alive);
    let mut far = executor.run(async {
        let (near, far) = pair();
        let echo = async move {
            let (reader, writer) = futures_lite::io::split(near);
            futures_lite::io::copy(reader, writer).await.unwrap();
        };
        let spin = async move {
            let _alive = in_task;
            loop {
                yield_now().await;
            }
        };
        spawn_local(echo).detach();
        spawn_local(spin).detach();
        far
    });
    far.write_all(b"x").unwrap();
    executor.run(settle());
    drop(executor);
    let mut received = Vec::new();
    far.read_to_end(&mut received).unwrap();
    assert_eq!((&received[..], Rc::strong_count(&alive)), (&b"x"[..], 1));
}

#[test]
fn only_a_ring_that_can_avoid_iowait_sleeps_in_the_kernels_wait() {
    at_each_level(async || {
        let call_file = std::fs::canonicalize("/proc/thread-self").unwrap().join("syscall");
        let blocked_in = crate::spawn_blocking(move || {
            let calls = std::iter::repeat_with(|| {
                std::thread::sleep(Duration::from_millis(5));
                std::fs::read_to_string(&call_file).unwrap()
            });
            let mut numbers = calls.filter_map(|call| call.split(' ').next()?.parse().ok());
            numbers.find(|number| [libc::SYS_io_uring_enter, libc::SYS_ppoll].contains(number))
        });
        let is_in_ring = blocked_in.await == Some(libc::SYS_io_uring_enter);
        assert_eq!(is_in_ring, current(&RING).level() == RingLevel::Deferred);
    });
}
