//! Data outside of a member: the files of [`etcd`], and the [`archive`].
//!
//! It knows the store. Every byte that it reads is untrusted: a damaged file is an error, and never a panic.

pub mod archive;
pub mod etcd;
