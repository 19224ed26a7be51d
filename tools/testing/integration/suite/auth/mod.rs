//! Authentication and permissions (v3), compared with etcd 3.7.1, with error codes and texts.
//!
//! - [`table`]: which user may call which method?
//! - [`differential`]: do random requests by random users get equal responses from Urd and etcd?
//! - [`members`]: do all members have the same users, roles and tokens?
//! - [`vulnerabilities`]: are published vulnerabilities of etcd absent?
//!
//! Debian's etcd 3.4 checks less than 3.7.1 and has other texts. So files beside these tests have
//! the responses of 3.7.1. To record them again, name an etcd 3.7 and set `URD_TEST_RECORD`:
//!
//! ```text
//! URD_TEST_RECORD=1 URD_TEST_SUBJECT=/path/to/etcd cargo test --test suite auth::table
//! ```

mod differential;
pub(crate) mod fixture;
mod management;
mod members;
mod record;
mod rows;
mod rows_of_locks;
mod rows_of_root;
mod table;
mod vulnerabilities;
mod watcher;
