//! Free ports for servers that are started again on the same port.
//!
//! The kernel could give a port of its ephemeral range to an outgoing connection while the server is down. So ports
//! come from below that range.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};

/// The first port to try: below Linux's default `net.ipv4.ip_local_port_range`, above the ports of common services.
const FIRST: u16 = 18_000;
const COUNT: u16 = 14_000;

static OFFSET: AtomicU16 = AtomicU16::new(0);

/// A port of 127.0.0.1 without a listener. The first 2,000 ports that a process tries are all different.
pub fn free() -> u16 {
    // Start at a port that depends on the process id, so that concurrent processes try different ports.
    let start = (std::process::id() % u32::from(COUNT)) as u16;
    for _ in 0..COUNT {
        let offset = OFFSET.fetch_add(1, Ordering::Relaxed);
        let port = FIRST + (start.wrapping_add(offset.wrapping_mul(7))) % COUNT;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("no free port between {FIRST} and {}", FIRST + COUNT)
}
