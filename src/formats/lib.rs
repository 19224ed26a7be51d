//! Data outside of a member: the files of [`etcd`], and the [`archive`].
//!
//! # What it may know
//!
//! This crate uses the store, the engine, the disks of `urd_wal`, etcd's messages in `urd_proto`,
//! and `urd_base`. It reaches buckets with the HTTP client of `urd_client`. It does not depend on
//! `urd_member` or `urd_runtime`.
//!
//! # What always holds
//!
//! - Every byte that it reads is untrusted: a damaged file is an error, and never a panic.
//! - Archiving never delays a put. If the archive's queue or disk is full, the archive has a gap.

pub mod archive;
pub mod etcd;
