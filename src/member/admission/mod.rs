//! Admits members to a raft log: at their first startup, when they rejoin, and in each handshake.
//!
//! Nothing here does I/O or reads a clock. The server and the simulator send the requests, and
//! store the [`DirectoryIdentity`].
//!
//! # Invariants
//!
//! 1. **A log has its id before its first vote.** The initial members of a new or restored cluster
//!    agree on a random [`LogId`](urd_base::history::LogId) ([`bootstrap`]). A joining member
//!    learns it from a running one ([`Newcomer`]). Only a log of an earlier release, or of etcd,
//!    gets its id from an entry.
//! 2. **A member durably records a peer's directory id before it accepts a message from that
//!    peer.** The leader also writes these ids to the log, for members that have never met the
//!    peer.
//! 3. **Two members exchange nothing unless their [`HandshakeIdentity`]s agree** on the log id, on
//!    the directory of each member that both know, and on their [`TermNonces`]. A member sends its
//!    identity again when it changes.
//! 4. **An empty directory never takes a member id that is known with another directory.** It
//!    [replaces](rejoin) that member under a new id instead. The exception is an interrupted join
//!    or restore on which no quorum depends. The new directory then succeeds the former one, which is refused.
//! 5. **If two sides meet that could each have a quorum, one stops** ([`Encounters`]). A copy of
//!    the data at another address stops nobody.
//!
//! # Limits
//!
//! - Without `--auto-rejoin`, an empty directory takes an id that no *reachable* member knows, as
//!   in etcd. If only members that are down have met the former directory, its writes can be lost.
//!   When those members return, rule 3 keeps them apart, with their data. With the flag, the
//!   newcomer waits until all other voters have responded, or until a leader has written its
//!   directory id to the log.
//! - A copy of a directory has the id of its original. An older copy can form a majority with
//!   lagging members or other copies, and so lose writes. The term nonces then keep it apart from
//!   members that have applied those writes.

pub mod bootstrap;
mod handshake_identity;
mod messages;
mod newcomer;
mod nonces;
mod record;
pub mod rejoin;
mod sides;
mod standing;
#[cfg(test)]
mod tests;

pub use self::handshake_identity::{HandshakeIdentity, IdentityMismatch};
pub use self::messages::{AdmissionRequest, AdmissionResponse, BootstrapPeer, RunningMember};
pub use self::newcomer::{
    AdmissionReply, Admitted, Newcomer, NewcomerPlan, NewcomerRole, NewcomerStep, Wait,
};
pub use self::nonces::{LastEtcdEntry, TermNonces};
pub use self::record::DirectoryIdentity;
pub use self::sides::Encounters;
pub use self::standing::{AddressHash, Standing, Whereabouts};
