//! The keys through which `urdctl takeover` and the members that carry etcd agree on a switch
//! between etcd and Urd. They are below `urd-takeover/CLUSTER/`:
//!
//! - `order` is `urd` or `etcd`, the [`MemberProgram`] that all members should run. It is written
//!   by `urdctl`, or by a member with `--takeover-after`.
//! - `roll-call` is empty. `urdctl` puts it before an order, and each running member answers by
//!   copying the put's revision into its report.
//! - `members/MEMBER` is that member's [`TakeoverReport`] as JSON, attached to a lease.
//!
//! The ids are hexadecimal. The cluster id prevents a copy of the keys from switching another
//! cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, MemberId, Revision};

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
}

impl TakeoverReport {
    pub fn new(runs: MemberProgram, version: String, checks: Vec<TakeoverCheck>) -> Self {
        Self { runs, version, checks, is_prepared: false, roll_call: Revision(0) }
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
