//! How `urdctl takeover` and the members that carry etcd agree on a switch between etcd and Urd.
//!
//! The [`SwitchOrder`] is a role. Everything else is a key below `urd-takeover/CLUSTER/`, with
//! hexadecimal ids:
//!
//! - `members/MEMBER` is that member's [`TakeoverReport`] as JSON, attached to a lease.
//! - `roll-call` is empty. `urdctl` puts it before an order, and each running member answers by
//!   copying the put's revision into its report.
//! - `order` is `urd` or `etcd`, the [`MemberProgram`] that was last ordered. No member obeys
//!   it. `urdctl` shows it, and its revision tells a late member that the others have its writes.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use urd_base::ids::{ClusterId, MemberId, Revision};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberProgram {
    Etcd,
    Urd,
}

impl MemberProgram {
    /// The value of the `order` key that selects this program.
    pub fn order(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Urd => "urd",
        }
    }

    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::Etcd => Self::Urd,
            Self::Urd => Self::Etcd,
        }
    }

    /// Parses the value of the `order` key.
    pub fn of_order(value: &[u8]) -> Option<Self> {
        [Self::Etcd, Self::Urd].into_iter().find(|program| program.order().as_bytes() == value)
    }
}

impl fmt::Display for MemberProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Etcd => "etcd",
            Self::Urd => "Urd",
        })
    }
}

/// An order to switch, stored as the name of a role without permissions: `urd-takeover-PROGRAM`,
/// followed by `-TICKET` for each member.
///
/// Only root can create a role, and no operation on keys touches one. A snapshot does contain roles,
/// so an order counts only for the processes whose random tickets it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwitchOrder {
    pub program: MemberProgram,
    pub tickets: BTreeSet<u32>,
}

impl SwitchOrder {
    const ROLE_PREFIX: &str = "urd-takeover-";

    /// An order for those senders of `reports` that do not run `program` yet.
    pub fn to<'a>(
        program: MemberProgram,
        reports: impl Iterator<Item = &'a TakeoverReport>,
    ) -> Self {
        Self {
            program,
            tickets: reports.filter(|it| it.runs != program).map(|it| it.ticket).collect(),
        }
    }

    pub fn role(&self) -> String {
        let start = format!("{}{}", Self::ROLE_PREFIX, self.program.order());
        self.tickets.iter().fold(start, |role, ticket| format!("{role}-{ticket:08x}"))
    }

    /// `None` for any other role.
    pub fn of_role(name: &str) -> Option<Self> {
        let mut parts = name.strip_prefix(Self::ROLE_PREFIX)?.split('-');
        let program = MemberProgram::of_order(parts.next()?.as_bytes())?;
        let tickets = parts.map(|it| u32::from_str_radix(it, 16).ok()).collect::<Option<_>>()?;
        Some(Self { program, tickets }).filter(|it| !it.tickets.is_empty() && it.role() == name)
    }
}

/// A member's program, and whether the member can switch to the other one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeoverReport {
    pub runs: MemberProgram,
    pub version: String,
    pub checks: Vec<TakeoverCheck>,
    /// Whether the member has read an order to switch, and waits only for the other members.
    pub is_prepared: bool,
    /// The revision of the newest roll call that the member has read, or 0.
    pub roll_call: Revision,
    /// The number by which a [`SwitchOrder`] names this process.
    pub ticket: u32,
    /// The raft term in which the member has changed to its program, or 0.
    pub switch_term: u64,
}

impl TakeoverReport {
    pub fn new(runs: MemberProgram, version: String, checks: Vec<TakeoverCheck>) -> Self {
        Self {
            runs,
            version,
            checks,
            is_prepared: false,
            roll_call: Revision(0),
            ticket: 0,
            switch_term: 0,
        }
    }

    pub fn is_ready(&self) -> bool {
        self.checks.iter().all(|check| check.has_passed)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeoverCheck {
    pub name: String,
    pub has_passed: bool,
    /// The finding. If the check has failed, it includes the remedy.
    pub text: String,
}

impl TakeoverCheck {
    /// A check that has passed if `outcome` is `Ok`. Either text becomes its finding.
    pub fn new(name: &str, outcome: Result<String, String>) -> Self {
        Self {
            name: name.to_owned(),
            has_passed: outcome.is_ok(),
            text: outcome.unwrap_or_else(|text| text),
        }
    }
}

/// The keys of one cluster.
#[derive(Clone, Copy, Debug)]
pub struct TakeoverKeys(pub ClusterId);

impl TakeoverKeys {
    /// The start and exclusive end of the keys. `0` is the character after `/`.
    pub fn range(self) -> [String; 2] {
        ['/', '0'].map(|last| format!("urd-takeover/{}{last}", self.0))
    }

    pub fn order(self) -> String {
        format!("urd-takeover/{}/order", self.0)
    }

    pub fn roll_call(self) -> String {
        format!("urd-takeover/{}/roll-call", self.0)
    }

    pub fn report(self, member: MemberId) -> String {
        format!("urd-takeover/{}/members/{member}", self.0)
    }
}
