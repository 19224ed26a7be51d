//! Notifications to systemd, received on a socket of the test.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::harness::{
    Launch, Program, READY_TIMEOUT, only_urd, scratch_directory, subject_is_etcd,
};

const STOP_MAX: Duration = Duration::from_secs(20);

/// The next notification, or `None` after `patience`.
fn next_notification(socket: &UnixDatagram, patience: Duration) -> Option<String> {
    let mut buffer = [0; 4096];
    socket.set_read_timeout(Some(patience)).expect("a timeout above zero");
    let length = socket.recv(&mut buffer).ok()?;
    Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

#[test]
fn start_and_stop_are_notified() {
    let directory = scratch_directory();
    let path = directory.path().join("notify");
    let name = format!("urd-notify-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let sockets = [
        (UnixDatagram::bind(&path).expect("bind a path"), path.display().to_string()),
        (UnixDatagram::bind_addr(&address).expect("bind a name"), format!("@{name}")),
    ];
    for (socket, place) in sockets {
        let mut server = Launch::new(Program::Subject).environment("NOTIFY_SOCKET", &place).start();
        let first = next_notification(&socket, READY_TIMEOUT).expect("it says that it is ready");
        assert!(first.starts_with("READY=1"), "{place}: {first}");
        // etcd sends nothing more.
        if subject_is_etcd() {
            continue;
        }
        server.signal(Signal::TERM);
        let last = next_notification(&socket, STOP_MAX).expect("it says that it stops");
        assert!(last.starts_with("STOPPING=1"), "{place}: {last}");
        assert_eq!(server.wait_exit(STOP_MAX).code(), Some(0));
    }
}

#[test]
fn feeds_the_watchdog_while_it_works() {
    if only_urd("it knows no watchdog") {
        return;
    }
    let directory = scratch_directory();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("bind a path");
    let period = Duration::from_secs(4);
    let _server = Launch::new(Program::Subject)
        .environment("NOTIFY_SOCKET", &path.display().to_string())
        .environment("WATCHDOG_USEC", &period.as_micros().to_string())
        .start();
    assert!(
        next_notification(&socket, READY_TIMEOUT).expect("a first word").starts_with("READY=1")
    );
    let begin = Instant::now();
    for _ in 0..4 {
        assert_eq!(next_notification(&socket, period).as_deref(), Some("WATCHDOG=1"));
    }
    assert!(begin.elapsed() < 4 * period, "often enough for half of the period");
}
