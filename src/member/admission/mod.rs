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
//! 4. **Silence proves nothing.** An empty cluster begins only with all initial members. A directory
//!    takes a member id only with a proof that no quorum depends on another directory of that id
//!    (`newcomer::joining`), or it [replaces](rejoin) the member under a new id.
//! 5. **If two sides meet that could each have a quorum, one stops** ([`Encounters`]). A copy of
//!    the data at another address stops nobody.
//!
//! # Limit
//!
//! A copy of a directory has the id of its original. An older copy can form a majority with lagging
//! members or other copies, and so lose writes. The term nonces then keep it apart from members that
//! have applied those writes.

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
#[cfg(test)]
mod worlds;

pub use urd_base::identity::BootstrapWith;

pub use self::handshake_identity::{HandshakeIdentity, IdentityMismatch};
pub use self::messages::{AdmissionRequest, AdmissionResponse, BootstrapPeer, RunningMember};
pub use self::newcomer::{
    Absence, AdmissionReply, Admitted, Newcomer, NewcomerPlan, NewcomerRole, NewcomerStep, Peer,
    Wait,
};
pub use self::nonces::{LastEtcdEntry, TermNonces};
pub use self::record::DirectoryIdentity;
pub use self::sides::Encounters;
pub use self::standing::{AddressHash, Standing, Whereabouts};
