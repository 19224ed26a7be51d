//! An archive in an S3-compatible store, shared by all members of a cluster.
//!
//! Its objects have the names and the bytes of an archive's files. An encrypted one is an `age` file, and its name ends with
//! `.age`.
//!
//! | file | what it does |
//! |---|---|
//! | `address` | the URL |
//! | `variables` | the environment variables |
//! | `client` | S3's requests. Its folder has the keys, the retries and the XML |
//! | `listing` | the objects, and reading them |
//! | `upload` | writes one object, in parts if it is long |
//! | `storage` | the bucket as the uploader uses it |
//! | `absent` | takes the place of this module in a build without the feature `buckets` |

mod address;
mod client;
mod listing;
mod storage;
mod upload;
mod variables;

pub use self::address::BucketAddress;
pub(super) use self::listing::{BucketListing, PrivateKey, read_identities};
pub(super) use self::storage::storage;
pub use self::upload::Recipients;
