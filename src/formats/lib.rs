//! Data outside of a member: the files of [`etcd`], and the [`archive`].
//!
//! It knows the store, and takes the system's CAs from the client's crate. Every byte that it reads is untrusted: a damaged
//! file is an error, and never a panic.

pub mod archive;
pub mod etcd;
