//! Repairs this member's files after damage.
//!
//! 1. A start, a read, a merge or the server's scrubber finds damage. Or a majority has other data.
//! 2. The member leaves a marker in its directory, and the process starts anew ([`restart`]).
//! 3. A start that finds the marker runs the [repair](urd_member::repair) before it opens the data
//!    ([`session`]). It finds the other members in the file `members` ([`known_members`]).
//!
//! A member that has lost its whole directory comes back as a new one
//! ([`admission_io`](super::admission_io)).

pub mod kept_files;
pub mod known_members;
pub mod restart;
pub mod session;
