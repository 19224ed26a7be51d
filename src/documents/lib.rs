//! The documents that tools and members exchange: a member's [`diagnosis`], and the keys that
//! coordinate a [`takeover`] from etcd.

pub mod diagnosis;
pub mod takeover;
