//! The ports of a member: loads their certificates, opens them, and serves the peer ports.

pub(super) mod certificates;
pub mod listen;
pub mod peer_port;
