//! Decides whether a member may serve clients. Client ports, probes, systemd's status, metrics and
//! the console all read the result from [`Published`](crate::published::Published).
//!
//! ```text
//! AwaitingLeader <──> CatchingUp ──> Preparing ──> Serving <──> Outvoted
//! any state ──> Superseded
//! ```
//!
//! Knowing a leader does not make a member's data current. So a starting member requests a read
//! index, which covers everything that was committed before the start, and waits until it has
//! applied that index. This needs no write. As in etcd, a member that has caught up once keeps
//! its clients without a quorum, for serializable reads.

use std::fmt;

use urd_base::ids::Index;

use crate::supersession::Supersession;

/// Whether a member serves clients, or why it does not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServingState {
    #[default]
    AwaitingLeader,
    /// The member may lack entries that were committed before its start.
    CatchingUp,
    /// The member has caught up, and waits for the last steps of its startup.
    Preparing,
    Serving,
    /// The member has served, but most voters now run with another history. Their own data may come
    /// back, so this can end.
    Outvoted,
    /// The cluster has continued with other data. The member has stopped raft, and keeps its files.
    Superseded(Supersession),
}

/// The inputs of [`ServingState::next`].
#[derive(Clone, Copy, Debug)]
pub struct ServingFacts {
    pub has_leader: bool,
    /// The first read index that a quorum has confirmed to this process.
    pub startup_index: Option<Index>,
    /// The last entry that readers see.
    pub applied: Index,
    /// See [`World::is_prepared`](crate::World::is_prepared).
    pub is_prepared: bool,
    /// Handshakes with a majority of the voters fail, because their data conflict with this
    /// member's.
    pub is_outvoted: bool,
    pub supersession: Option<Supersession>,
}

impl ServingState {
    #[must_use]
    pub fn next(self, facts: ServingFacts) -> Self {
        let has_caught_up = facts.startup_index.is_some_and(|index| index <= facts.applied);
        match (self, facts.supersession) {
            (Self::Superseded(_), _) => self,
            (_, Some(supersession)) => Self::Superseded(supersession),
            (Self::Serving | Self::Outvoted, None) if facts.is_outvoted => Self::Outvoted,
            (Self::Serving | Self::Outvoted, None) => Self::Serving,
            _ if has_caught_up && facts.is_prepared => Self::Serving,
            _ if has_caught_up => Self::Preparing,
            _ if facts.has_leader => Self::CatchingUp,
            _ => Self::AwaitingLeader,
        }
    }

    #[must_use]
    pub fn may_serve(self) -> bool {
        self == Self::Serving
    }

    #[must_use]
    pub fn has_caught_up(self) -> bool {
        matches!(self, Self::Preparing | Self::Serving | Self::Outvoted)
    }

    #[must_use]
    pub fn is_superseded(self) -> bool {
        matches!(self, Self::Superseded(_))
    }

    #[must_use]
    pub fn is_starting(self) -> bool {
        matches!(self, Self::AwaitingLeader | Self::CatchingUp | Self::Preparing)
    }

    /// Whether the member leaves the clients to another side.
    #[must_use]
    pub fn has_yielded(self) -> bool {
        matches!(self, Self::Outvoted | Self::Superseded(_))
    }

    /// The state's name in the metrics and for the console.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::AwaitingLeader => "awaiting_leader",
            Self::CatchingUp => "catching_up",
            Self::Preparing => "preparing",
            Self::Serving => "serving",
            Self::Outvoted => "outvoted",
            Self::Superseded(_) => "superseded",
        }
    }
}

impl fmt::Display for ServingState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AwaitingLeader => "waiting for a leader: a majority of the members must be running",
            Self::CatchingUp => "catching up with the writes that were committed before startup",
            Self::Preparing => {
                "publishing this member's URLs, comparing its data, enabling authentication, or awaiting its promotion"
            }
            Self::Serving => "serving clients",
            Self::Outvoted => {
                "most voters have other data, so this member serves no clients; see docs/operating/histories.md"
            }
            Self::Superseded(supersession) => return supersession.fmt(f),
        })
    }
}

#[cfg(test)]
mod tests {
    use urd_base::ids::MemberId;

    use super::ServingState::{
        AwaitingLeader, CatchingUp, Outvoted, Preparing, Serving, Superseded,
    };
    use super::*;
    use crate::supersession::SupersessionCause;

    #[test]
    fn a_member_serves_from_catching_up_until_it_is_superseded() {
        let verdict = Supersession { by: MemberId(2), cause: SupersessionCause::Recovery };
        let mut state = ServingState::default();
        for (has_leader, startup_index, applied, is_prepared, supersession, expected) in [
            (false, None, 5, true, None, AwaitingLeader),
            (true, None, 5, true, None, CatchingUp),
            (true, Some(9), 8, true, None, CatchingUp),
            (false, Some(9), 8, true, None, AwaitingLeader),
            (true, Some(9), 9, false, None, Preparing),
            (true, Some(9), 9, true, None, Serving),
            (false, Some(9), 9, false, None, Serving),
            (false, Some(9), 9, true, None, Outvoted),
            (true, Some(9), 9, true, None, Serving),
            (true, Some(9), 9, true, Some(verdict), Superseded(verdict)),
            (true, Some(9), 9, true, None, Superseded(verdict)),
        ] {
            state = state.next(ServingFacts {
                has_leader,
                startup_index: startup_index.map(Index),
                applied: Index(applied),
                is_prepared,
                is_outvoted: expected == Outvoted,
                supersession,
            });
            assert_eq!(state, expected);
        }
    }
}
