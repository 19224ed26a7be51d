//! The behaviour that the server relies on, on both kinds of executors.

use std::cell::{Cell, RefCell};
use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant};

use futures_lite::future::{pending, poll_once, yield_now, zip};
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use rustix::net::{AddressFamily, SocketType, bind, getsockname, socket};
use urd_wal::{Log, LogOptions, NewEntry};

use super::*;

const KINDS: [Io; 2] = [Io::Uring, Io::Epoll];
const MICROSECOND: Duration = Duration::from_micros(1);

fn run<T: 'static>(io: Io, test: impl Future<Output = T> + 'static) -> T {
    Executor::of(io).unwrap().run(async { spawn_local(test).await })
}

fn on_both(test: impl AsyncFn() + Copy + 'static) {
    for io in KINDS {
        println!("on {io}");
        run(io, async move { test().await });
    }
}

#[test]
fn glommios_version_was_checked() {
    const CHECKED_VERSION: &str = "0.9.0";
    let lock = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../Cargo.lock");
    let locked = std::fs::read_to_string(lock).unwrap();
    assert!(
        locked.contains(&format!("name = \"glommio\"\nversion = \"{CHECKED_VERSION}\"")),
        "glommio was updated. Run the tests of `runtime`, read glommio's changes of `LocalExecutor::run` and of its \
         tasks, and then change CHECKED_VERSION."
    );
}

#[test]
fn a_new_task_runs_at_once_and_a_yielding_one_after_all_that_are_runnable() {
    on_both(async || {
        // More tasks than tokio runs between two looks for packets.
        const TASKS: usize = 200;
        let steps = Rc::new(RefCell::new(Vec::new()));
        let task = |number: usize| {
            let steps = Rc::clone(&steps);
            spawn_local(async move {
                steps.borrow_mut().push(number);
                yield_now().await;
                steps.borrow_mut().push(TASKS + number);
            })
        };
        let _tasks: Vec<_> = (0..TASKS).map(task).collect();
        assert_eq!(*steps.borrow(), Vec::from_iter(0..TASKS));
        yield_now().await;
        assert_eq!(*steps.borrow(), Vec::from_iter(0..2 * TASKS));
    });
}

#[test]
fn a_task_keeps_its_waker_and_is_polled_only_after_a_wake_up() {
    on_both(async || {
        let wakers = Rc::new(RefCell::new(Vec::new()));
        let seen = Rc::clone(&wakers);
        let _task = spawn_local(std::future::poll_fn(move |context| {
            seen.borrow_mut().push(context.waker().clone());
            std::task::Poll::<()>::Pending
        }));
        yield_now().await;
        assert_eq!(wakers.borrow().len(), 1);
        for polls in 2..4 {
            wakers.borrow()[0].wake_by_ref();
            yield_now().await;
            assert_eq!(wakers.borrow().len(), polls);
        }
    });
}

#[test]
fn dropping_a_task_cancels_it_and_a_detached_one_runs_on() {
    on_both(async || {
        let owned = Rc::new(());
        let task = |wait: Duration| {
            let owned = Rc::clone(&owned);
            spawn_local(async move {
                sleep(wait).await;
                pending::<()>().await;
                drop(owned);
            })
        };
        let hour = Duration::from_secs(3600);
        task(hour).cancel().await;
        assert_eq!(Rc::strong_count(&owned), 1);
        drop(task(hour));
        yield_now().await;
        assert_eq!(Rc::strong_count(&owned), 1);
        task(hour).detach();
        yield_now().await;
        assert_eq!(Rc::strong_count(&owned), 2);
        assert_eq!(spawn_local(async { 7 }).await, 7);
    });
}

#[test]
fn short_timers_are_not_rounded_up_to_milliseconds() {
    on_both(async || {
        for duration in [MICROSECOND, 100 * MICROSECOND] {
            // A busy machine delays most of them, but not all.
            let mut shortest = Duration::MAX;
            for _ in 0..10_000 {
                let begin = Instant::now();
                sleep(duration).await;
                shortest = shortest.min(begin.elapsed());
                if shortest < 700 * MICROSECOND {
                    break;
                }
            }
            assert!((duration..700 * MICROSECOND).contains(&shortest), "{shortest:?}");
        }
    });
}

#[test]
fn timers_expire_in_their_order_beside_dropped_ones() {
    on_both(async || {
        let mut dropped = Timer::new(Duration::from_millis(2));
        poll_once(&mut dropped).await;
        drop(dropped);
        let mut never = Timer::new(Duration::from_secs(3600));
        let mut later = Timer::new(Duration::from_millis(20));
        assert!(poll_once(&mut never).await.is_none());
        poll_once(&mut later).await;
        let begin = Instant::now();
        sleep(Duration::from_millis(5)).await;
        assert!(begin.elapsed() >= Duration::from_millis(5));
        (&mut later).await;
        assert!(poll_once(&mut later).await.is_some(), "it stays ready");
        assert!(poll_once(&mut never).await.is_none());
    });
}

#[test]
fn packets_come_before_a_timer_of_a_microsecond() {
    on_both(async || {
        let (mut client, server) = std::os::unix::net::UnixStream::pair().unwrap();
        let mut server = TcpStream::from(std::os::fd::OwnedFd::from(server));
        let received = Rc::new(Cell::new(0));
        let counted = Rc::clone(&received);
        let _reading = spawn_local(async move {
            while server.read_exact(&mut [0]).await.is_ok() {
                counted.set(counted.get() + 1);
            }
        });
        for sent in 1..=20 {
            client.write_all(b"x").unwrap();
            sleep(MICROSECOND).await;
            assert_eq!(received.get(), sent);
        }
    });
}

#[test]
fn timers_expire_beside_a_task_that_is_always_runnable() {
    on_both(async || {
        let mut timer = spawn_local(sleep(100 * MICROSECOND));
        while poll_once(&mut timer).await.is_none() {
            yield_now().await;
        }
    });
}

#[test]
fn periodic_tasks_wake_together() {
    on_both(async || {
        let interval = Duration::from_millis(20);
        let mut long = spawn_local(tick(5 * interval));
        let mut ticks = 0;
        while poll_once(&mut long).await.is_none() {
            tick(interval).await;
            yield_now().await;
            ticks += 1;
        }
        assert!((1..=5).contains(&ticks), "{ticks}");
    });
}

#[test]
fn blocking_work_has_one_thread() {
    on_both(async || {
        let thread = || spawn_blocking(|| thread::current().id());
        let (one, two) = zip(thread(), thread()).await;
        assert_eq!(one, two);
        assert_ne!(one, thread::current().id());
    });
}

#[test]
fn threads_of_a_pool_run_at_the_same_time_and_wake_a_sleeping_executor() {
    on_both(async || {
        let pool = Pool::new("test", 2, vec![0, 1]);
        for _ in 0..3 {
            let barrier = Arc::new(Barrier::new(2));
            let run = |answer: u32| {
                let barrier = Arc::clone(&barrier);
                pool.run(move || {
                    barrier.wait();
                    answer
                })
            };
            assert_eq!(zip(run(1), run(2)).await, (1, 2));
        }
    });
}

#[test]
fn a_socket_carries_more_than_its_buffers_hold_and_then_its_end() {
    on_both(async || {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let connecting = TcpStream::connect_timeout(address, Duration::from_secs(60));
        let (accepted, client) = zip(listener.accept(), connecting).await;
        let mut server = accepted.unwrap().bind_to_executor();
        let mut client = client.unwrap();
        assert_eq!(client.peer_addr().unwrap(), address);
        rustix::net::sockopt::set_socket_send_buffer_size(&client, 64 << 10).unwrap();
        let sent = b"0123456".repeat(200_000);
        let sending = async {
            client.write_all(&sent).await.unwrap();
            client.close().await.unwrap();
        };
        let receiving = async {
            let mut first = [0; 2];
            let mut all = Vec::new();
            assert_eq!(server.peek(&mut first).await.unwrap(), 2);
            server.read_to_end(&mut all).await.unwrap();
            (first, all)
        };
        let ((), (first, all)) = zip(sending, receiving).await;
        assert!(first == *b"01" && all == sent);
        // A bound port that nothing listens at. At a port that is merely free, a socket may connect
        // to itself.
        let silent = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        bind(&silent, &SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = getsockname(&silent).unwrap().try_into().unwrap();
        let refused = TcpStream::connect(address).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn short_and_long_writes_reach_the_log() {
    on_both(async || {
        let directory = tempfile::tempdir().unwrap();
        let disk = open_disk(directory.path(), &[]).await.unwrap();
        let options = LogOptions { segment_bytes: 16 << 20, ..LogOptions::new(7) };
        let (mut log, _) = Log::open(disk.clone(), options).await.unwrap();
        let payloads = [100, 9000, 700_000, 100, 20_000].map(|bytes| vec![bytes as u8; bytes]);
        let mut writes = Vec::new();
        for (index, payload) in (1..).zip(&payloads) {
            let write = log.append(None, &[NewEntry { index, payload: [payload, &[]] }]).unwrap();
            writes.push(spawn_local(write.done));
        }
        for write in writes {
            log.finish_write(write.await.unwrap());
        }
        log.close().await.unwrap();
        let (log, _) = Log::open(disk, options).await.unwrap();
        assert!(log.read(1, 6, usize::MAX).unwrap() == Vec::from_iter((1..).zip(payloads)));
    });
}

#[test]
fn no_wake_up_from_another_executor_is_lost() {
    const MESSAGES: u32 = 5000;
    for io in KINDS {
        let (requests, mut received) = tokio::sync::mpsc::channel(1);
        let (responses, mut answered) = tokio::sync::mpsc::channel(1);
        let echo = thread::spawn(move || {
            run(io, async move {
                while let Some(number) = received.recv().await {
                    responses.send(number).await.unwrap();
                }
            });
        });
        run(io, async move {
            for number in 0..MESSAGES {
                requests.send(number).await.unwrap();
                assert_eq!(answered.recv().await, Some(number));
            }
        });
        echo.join().unwrap();
    }
}
