//! Users, roles and permissions of etcd's v3 API.
//!
//! - [`AuthRequest`]: a change of users and roles, or a login, as entries hold it. `change` applies
//!   it.
//! - [`Auth`]: all users and roles as of an entry, immutable. Every [`View`](super::View) has one.
//! - `ranges`: the keys that permissions cover, merged. `permit`: checks a request's permissions.
//!
//! ```text
//! user   authpb.User; `password` is the bcrypt hash
//! role   authpb.Role
//! auth   1 if authentication is enabled, else 0 (1); auth revision (8, big-endian)
//! ```
//!
//! **Reads** are checked against the users and roles of the view that they read. **Writes** have
//! their [`Caller`] before them in the entry, and are checked against the users and roles as of
//! that entry. So a permission that was revoked before the write is applied does not count.
//!
//! **Requests without a caller** come from clients without credentials and from the member itself.
//! While authentication is enabled they may not read or write keys, nor change users. Allowed are
//! the member's own proposals (expiry and checkpoints of leases, alarms, compactions, its name and
//! URLs, the cluster version), and requests that v2's own checks admit.
//!
//! This module neither verifies nor makes passwords and tokens: `auth` and `api` do.

mod change;
mod permit;
mod ranges;
pub(super) mod request;
pub(super) mod state;

pub(super) use change::{apply, replace};
pub(super) use permit::permit;
pub use ranges::is_valid_range;
pub use request::{AuthRequest, Authenticate, TokenChange};
pub use state::{Auth, Caller, ROOT, Role, User};
pub(super) use state::{is_valid_record, status_record};
