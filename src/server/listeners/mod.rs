//! The ports of a member: opens them, accepts connections, and gives each to a shard.

pub(super) mod certificates;
pub(super) mod frontend;
pub(super) mod listen;
pub(super) mod peer_port;
pub(super) mod placement;
