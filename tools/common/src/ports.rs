//! Free ports for servers that are started again on the same port.
//!
//! The kernel could give a port of its ephemeral range to an outgoing connection while the server
//! is down. So ports come from below that range.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};

/// The first port to try: below Linux's default `net.ipv4.ip_local_port_range`, above the ports of
/// common services.
const FIRST_PORT: u16 = 18_000;
const PORT_COUNT: u16 = 14_000;

static ATTEMPTS: AtomicU16 = AtomicU16::new(0);

/// A port of 127.0.0.1 without a listener. The first 2,000 ports that a process tries are all
/// different.
pub fn free() -> u16 {
    // Start at a port that depends on the process id, so that concurrent processes try different
    // ports.
    let start_offset = (std::process::id() % u32::from(PORT_COUNT)) as u16;
    for _ in 0..PORT_COUNT {
        let attempt = ATTEMPTS.fetch_add(1, Ordering::Relaxed);
        // With steps of 7, processes with neighbouring ids do not try the same ports.
        let port = FIRST_PORT + (start_offset.wrapping_add(attempt.wrapping_mul(7))) % PORT_COUNT;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("no free port between {FIRST_PORT} and {}", FIRST_PORT + PORT_COUNT)
}
