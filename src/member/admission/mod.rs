//! Admits members to a raft log: the decisions of a first start, of a rejoin, and of each handshake between members.
//!
//! Nothing here does I/O, or reads a clock. The server and the simulator send the requests, and store the [`DirectoryIdentity`].
//!
//! # What always holds
//!
//! 1. **A log has its id before its first vote.** The founders of a new or restored cluster agree on a random
//!    [`LogId`](urd_base::history::LogId) ([`bootstrap`]). A member that joins learns it from a running one ([`Newcomer`]). Only a
//!    log of an earlier release, or of etcd, gets its id from an entry.
//! 2. **A member records a peer's disk durably before it takes a message of that peer.** The leader also writes the disks to the
//!    log, so that members which have never met the peer know its disk.
//! 3. **Two members exchange nothing unless their [`HandshakeIdentity`]s agree**: in the id of the log, in the disk of each member that
//!    both know, and in the [`TermNonces`] of their entries. A member shows its card again when it changes.
//! 4. **An empty disk takes no id that is known with another disk.** It [replaces](rejoin) that member under a new id instead.
//! 5. **Of two sides that have met and could each have a quorum, one stops** ([`Encounters`]). A copy of the data at another
//!    address stops nobody.
//!
//! # What cannot be known
//!
//! - Without `--auto-rejoin`, an empty disk takes an id that no *reachable* member knows, as in etcd. If only members that are
//!   down have met the former disk, its writes can be lost. When those members return, rule 3 keeps them apart, with their data.
//!   With the flag, the disk waits until all other voters have responded, or until a leader has written the disk to the log.
//! - A copy of a directory has the id of its original. An older copy can form a majority with members that lag, or with other
//!   copies, and so lose writes. Members that have applied those writes then stay apart by their marks.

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
pub use self::nonces::TermNonces;
pub use self::record::DirectoryIdentity;
pub use self::sides::Encounters;
pub use self::standing::{AddressHash, Standing, Whereabouts};
