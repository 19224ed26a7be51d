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
//! | `backlog` | the entries that the bucket does not have yet |
//! | `uploader` | decides what to upload, and removes old objects |
//! | `settings` | the inputs of the uploader |
//! | `absent` | takes the place of this module in a build without the feature `buckets` |

mod address;
mod backlog;
mod client;
mod listing;
mod settings;
mod upload;
mod uploader;
mod variables;

pub use self::address::Address;
pub(super) use self::listing::{Listing, PrivateKey, read_identities};
pub(super) use self::settings::Seen;
pub use self::settings::Settings;
pub use self::upload::Recipients;
pub(super) use self::uploader::Uploader;
