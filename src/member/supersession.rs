//! The verdict that a member's cluster has continued with other data. [Admission](crate::admission)
//! reaches it.

use std::fmt;

use serde::{Deserialize, Serialize};
use urd_base::ids::MemberId;

/// Why a member must not serve its data. The verdict stays in the data directory until a start with
/// `--reinstate` or `--force-new-cluster`, because the other side may still serve while it is
/// unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supersession {
    /// A member of the side that continues.
    pub by: MemberId,
    pub cause: SupersessionCause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SupersessionCause {
    /// An operator has forced or restored a cluster at the address of a member.
    Recovery,
    /// This side began on older copies. The cluster's member list had already reached `generation`.
    OldCopy { generation: u64 },
    /// This side has another log than the working cluster to which its addresses belong.
    ForeignData,
}

impl fmt::Display for Supersession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by = self.by;
        let cause = match self.cause {
            SupersessionCause::Recovery => "the cluster was forced or restored without it",
            SupersessionCause::OldCopy { .. } => {
                "its data comes from an older copy with an outdated member list"
            }
            SupersessionCause::ForeignData => "it has taken the place of a member with other data",
        };
        write!(
            f,
            "this member is superseded: {cause}. Member {by} continues the cluster, so this one \
             serves no clients, and keeps its data. To continue with the data of member {by}, \
             stop this member, move its data directory away, and let it join again (`member \
             remove` if it is still listed, then `member add`). To continue with the data of this \
             member, stop the other side permanently, and restart the superseded members with \
             --reinstate, or one of them with --force-new-cluster if they have no quorum. See \
             docs/operating/histories.md"
        )
    }
}
