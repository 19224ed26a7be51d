//! An archive in an S3-compatible store, shared by all members of a cluster.
//!
//! Its objects have the names and the bytes of an archive's files. An encrypted one is an `age` file, and its name ends with
//! `.age`.
//!
//! | file | what it does |
//! |---|---|
//! | `address` | the URL, and the keys from variables and files |
//! | `client` | S3's requests, with retries |
//! | `listing` | the objects, and reading them |
//! | `upload` | writes one object, in parts if it is long |
//! | `backlog` | the entries that the bucket does not have yet |
//! | `uploader` | decides what to upload, and removes old objects |

mod address;
mod backlog;
mod client;
mod listing;
mod upload;
mod uploader;

pub use self::address::Address;
pub(super) use self::listing::{Listing, read_identities};
pub use self::upload::Recipients;
pub use self::uploader::Settings;
pub(super) use self::uploader::{Seen, Uploader};
