//! A bbolt database: pages of one size, numbered from 0, that hold a tree of keys and values for
//! each bucket.
//!
//! Numbers are little-endian. Positions of keys count from the first byte of the element that names
//! them.
//!
//! - page header (16): page number (8), kind (2), count of elements (2), count of further pages
//!   that belong to this one (4)
//! - meta page (pages 0 and 1): header, magic number (4), version (4), page size (4), 0 (4), bucket
//!   of all buckets (16), page of the free list (8), count of pages (8), transaction (8), FNV-1a of
//!   the 56 bytes before it (8)
//! - bucket (16): its root page (8), its sequence (8); root page 0: the root page's bytes follow
//! - branch page: header, elements, keys
//! - branch element (16): position of the key (4), its length (4), page (8) whose first key it is
//! - leaf page: header, elements, keys and values
//! - leaf element (16): 1 if the value is a bucket, or 0 (4), position of the key (4), its length
//!   (4), length of the value after it (4)
//!
//! A transaction writes new pages and then the meta page with the older transaction. So one of the
//! two is always whole, and the valid one with the higher transaction counts.
//!
//! Reader and writer are our own: the crates for this format, `bbolt-rs` and `nut`, panic on
//! damaged pages and write only to a database file on disk, never a stream.

use super::EtcdFileError;

pub mod live;
pub mod read;
pub mod write;

const MAGIC: u32 = 0xED0C_DAED;
/// The only version of the format.
const VERSION: u32 = 2;
const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// Length of a bucket's header: the number of its root page, and its sequence.
const BUCKET_BYTES: usize = 16;
/// Length of a meta page's content, with its checksum.
const META_BYTES: usize = 64;
/// Length of the part of a meta page's content that the checksum covers.
const META_CHECKED_BYTES: usize = 56;
/// The smallest valid page size. Page sizes are powers of two.
const PAGE_BYTES_MIN: usize = 512;
const PAGE_BYTES_MAX: usize = 32 << 20;

const KIND_BRANCH: u16 = 0x01;
const KIND_LEAF: u16 = 0x02;
const KIND_META: u16 = 0x04;

/// Marks a leaf's value as a bucket.
const FLAG_BUCKET: u32 = 0x01;

/// The checksum of a meta page: FNV-1a with 64 bits.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3)
    })
}
