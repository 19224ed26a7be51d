//! Notifies the service manager that started this process, as `sd_notify(3)` describes: when the
//! member is ready, when it stops, and for a watchdog that it makes progress.
//!
//! A start that takes longer than [`SLOW_START`] also sends what it waits for, so that
//! `systemctl status` shows it.

use std::cell::{Cell, RefCell};
use std::env;
use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

/// A member that is not ready after this time reports to the service manager what it waits for.
const SLOW_START: Duration = Duration::from_secs(10);

/// The service manager's socket, and the notifications that were sent.
pub struct ServiceManager {
    socket: Option<SocketAddr>,
    watchdog: Option<Duration>,
    started: Instant,
    is_ready: Cell<bool>,
    is_stopping: Cell<bool>,
    last_status: RefCell<String>,
}

impl ServiceManager {
    /// Reads `NOTIFY_SOCKET`, `WATCHDOG_USEC` and `WATCHDOG_PID`.
    pub fn of_environment() -> Self {
        Self::new(|name| env::var_os(name))
    }

    /// `variable` looks up an environment variable.
    fn new(variable: impl Fn(&str) -> Option<OsString>) -> Self {
        let socket = variable("NOTIFY_SOCKET").and_then(|name| match parse_notify_socket(&name) {
            Ok(address) => Some(address),
            Err(error) => {
                tracing::warn!(%error, ?name, "cannot notify the service manager: unusable NOTIFY_SOCKET");
                None
            }
        });
        let number = |name: &str| variable(name)?.to_str()?.parse::<u64>().ok();
        let is_watchdog_for_this_process = socket.is_some()
            && number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let watchdog = number("WATCHDOG_USEC")
            .filter(|microseconds| *microseconds > 0 && is_watchdog_for_this_process);
        Self {
            socket,
            watchdog: watchdog.map(Duration::from_micros),
            started: Instant::now(),
            is_ready: Cell::new(false),
            is_stopping: Cell::new(false),
            last_status: RefCell::default(),
        }
    }

    /// How long the member may go without [`Self::ping_watchdog`], if there is a watchdog.
    pub fn watchdog(&self) -> Option<Duration> {
        self.watchdog
    }

    /// Logs what the starting member waits for, and sends it to systemd as `STATUS=`. Does so only
    /// once the start has taken `SLOW_START`, and only if the text has changed.
    pub fn starting(&self, status: &str) {
        let is_slow = self.started.elapsed() >= SLOW_START;
        if is_slow && !self.is_ready.get() && *self.last_status.borrow() != status {
            self.last_status.replace(status.to_owned());
            tracing::warn!("still starting: {status}");
            self.set_status(status);
        }
    }

    /// Sets the text that `systemctl status` shows.
    pub fn set_status(&self, status: &str) {
        self.send(&format!("STATUS={status}"));
    }

    /// Sends `READY=1` with `status`, once.
    pub fn ready(&self, status: &str) {
        if !self.is_ready.replace(true) {
            self.send(&format!("READY=1\nSTATUS={status}"));
        }
    }

    /// Sends `STOPPING=1` with `status`, once. systemd counts a service that was never ready as
    /// failed, so call [`Self::ready`] first if the end is a success.
    pub fn stopping(&self, status: &str) {
        if !self.is_stopping.replace(true) {
            self.send(&format!("STOPPING=1\nSTATUS={status}"));
        }
    }

    /// Sends `WATCHDOG=1` if systemd's watchdog is on. A member that restarts itself for a repair
    /// must call this during its startup too, because systemd keeps the watchdog running.
    pub fn ping_watchdog(&self) {
        if self.watchdog.is_some() {
            self.send("WATCHDOG=1");
        }
    }

    /// Sends a notification as `sd_notify(3)` does, if there is a service manager. The call blocks
    /// a thread that also serves requests, so it has a timeout.
    fn send(&self, state: &str) {
        let Some(address) = &self.socket else { return };
        let sent = UnixDatagram::unbound().and_then(|socket| {
            socket.set_write_timeout(Some(Duration::from_secs(1)))?;
            socket.send_to_addr(state.as_bytes(), address)
        });
        if let Err(error) = sent {
            tracing::warn!(%error, state, "cannot notify the service manager");
        }
    }
}

/// Parses `NOTIFY_SOCKET`: an absolute path, or `@` and a name in Linux' abstract namespace.
fn parse_notify_socket(name: &OsString) -> io::Result<SocketAddr> {
    match name.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        [b'/', ..] => SocketAddr::from_pathname(name),
        _ => Err(io::Error::new(io::ErrorKind::InvalidInput, "it must begin with / or @")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manager(socket: &str, watchdog: &[(&str, &str)]) -> ServiceManager {
        ServiceManager::new(|name| match name {
            "NOTIFY_SOCKET" if socket.is_empty() => None,
            "NOTIFY_SOCKET" => Some(socket.into()),
            name => {
                watchdog.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into())
            }
        })
    }

    fn received(socket: &UnixDatagram) -> String {
        let mut buffer = [0; 256];
        let length = socket.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    }

    #[test]
    fn each_state_is_sent_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify").display().to_string();
        let abstract_name = format!("@urd-test-{}", std::process::id());
        for name in [path, abstract_name] {
            let socket =
                UnixDatagram::bind_addr(&parse_notify_socket(&name.clone().into()).unwrap())
                    .unwrap();
            let manager = manager(&name, &[("WATCHDOG_USEC", "2000000")]);
            manager.starting("too early");
            manager.ready("serving");
            manager.ready("again");
            manager.ping_watchdog();
            manager.stopping("by a signal");
            manager.stopping("again");
            assert_eq!(received(&socket), "READY=1\nSTATUS=serving", "{name}");
            assert_eq!(received(&socket), "WATCHDOG=1");
            assert_eq!(received(&socket), "STOPPING=1\nSTATUS=by a signal");
            socket.set_nonblocking(true).unwrap();
            assert!(socket.recv(&mut [0]).is_err(), "another notification was sent");
        }
    }

    #[test]
    fn a_slow_start_reports_what_it_waits_for() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        let mut manager = manager(path.to_str().unwrap(), &[]);
        manager.started -= SLOW_START;
        manager.starting("waiting for a leader");
        manager.starting("waiting for a leader");
        manager.starting("reading the log");
        assert_eq!(received(&socket), "STATUS=waiting for a leader");
        assert_eq!(received(&socket), "STATUS=reading the log");
    }

    #[test]
    fn a_watchdog_for_another_process_is_ignored() {
        let pid = std::process::id().to_string();
        let watchdog = |variables| manager("@x", variables).watchdog();
        assert_eq!(watchdog(&[("WATCHDOG_USEC", "2000000")]), Some(Duration::from_secs(2)));
        let own = [("WATCHDOG_USEC", "2000000"), ("WATCHDOG_PID", &*pid)];
        assert_eq!(watchdog(&own), Some(Duration::from_secs(2)));
        assert_eq!(watchdog(&[("WATCHDOG_USEC", "2000000"), ("WATCHDOG_PID", "1")]), None);
        assert_eq!(watchdog(&[("WATCHDOG_USEC", "0")]), None);
        assert_eq!(manager("", &[("WATCHDOG_USEC", "2000000")]).watchdog(), None);
        // A notification that cannot be sent does no harm.
        manager("nonsense", &[]).ready("serving");
        manager("/nowhere/at/all", &[]).ready("serving");
    }
}
