//! The checks of this mode, and the bugs that it can plant.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkCheck {
    /// Writes succeed in bounded time while a majority of sound voters can talk, at each member
    /// that can talk to the leader.
    Progress,
    /// A member serves only after it has applied all that was committed before it started.
    Readiness,
    /// A voter or learner that is cut off from all others notices that it has no leader.
    LostLeader,
    /// Former members and old copies do not serve once they can talk to the real cluster.
    OneCluster,
    /// A clone never takes part, and does not disturb the connections of the real member.
    NoTrace,
    /// A linearizable read finds each acknowledged write at its revision.
    Durability,
    /// A sound member starts, and ends only after its removal.
    Process,
}

impl NetworkCheck {
    pub(super) fn fail<T>(self, text: String) -> Checked<T> {
        Err(NetworkViolation { check: self, text })
    }
}

#[derive(Clone, Debug)]
pub struct NetworkViolation {
    pub check: NetworkCheck,
    pub text: String,
}

pub(super) type Checked<T = ()> = Result<T, NetworkViolation>;

impl fmt::Display for NetworkViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.check, self.text)
    }
}

/// A bug to plant. Each changes what passes through an interface of the product, and none changes
/// which mishaps are drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum NetworkBug {
    /// A member refuses the connections of members that are not in its own list.
    RefuseUnknown,
    /// A member never calls back a peer that cannot dial it, so both directions must work.
    NoCallbacks,
    /// Sockets hide the progress of a write, so timeouts measure the time for whole frames.
    TimeWholeFrames,
    /// A member serves as soon as it knows a leader.
    ServeWithLeader,
    /// All processes of a member have the same id, so peers take a clone for the member.
    ConfuseClones,
    /// A member draws no conclusion from the card of a peer that was forced into a new cluster.
    IgnoreRecovery,
}

impl NetworkBug {
    #[must_use]
    pub fn check(self) -> NetworkCheck {
        match self {
            Self::RefuseUnknown | Self::NoCallbacks | Self::TimeWholeFrames => {
                NetworkCheck::Progress
            }
            Self::ServeWithLeader => NetworkCheck::Readiness,
            Self::ConfuseClones => NetworkCheck::NoTrace,
            Self::IgnoreRecovery => NetworkCheck::OneCluster,
        }
    }
}
