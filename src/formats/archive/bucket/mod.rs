//! An archive in an S3-compatible store, shared by all members of a cluster.
//!
//! Its objects have the same names and contents as the files of a local archive. An encrypted
//! object is an `age` file, and its name ends with `.age`.
//!
//! | file | what it does |
//! |---|---|
//! | `client` | S3 requests, with their keys, retries and XML |
//! | `listing` | lists and reads objects |
//! | `upload` | writes one object, in parts if it is long |
//! | `storage` | the bucket as the uploader uses it |

mod client;
mod listing;
mod storage;
mod upload;

pub use urd_archive_settings::{BucketAddress, Recipients};

pub(super) use self::listing::{BucketListing, PrivateKey, read_identities};
pub(super) use self::storage::storage;
