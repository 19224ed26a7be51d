//! The keys through which `urdctl takeover` and the members that carry etcd agree on a switch between etcd and Urd.
//!
//! | key after `urd-takeover/CLUSTER/` | value | written by |
//! |---|---|---|
//! | `order` | `urd` or `etcd`: the [`MemberProgram`] that all members shall run | `urdctl`, or a member with `--takeover-after` |
//! | `roll-call` | nothing. Each member that runs puts its revision into its report | `urdctl`, before an order |
//! | `members/MEMBER` | a [`TakeoverReport`] as JSON, with a lease | that member |
//!
//! The ids are hexadecimal. The cluster's id keeps a mirror of the keys from switching another cluster.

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
    /// The value for the key `urd-takeover/CLUSTER/order`, which orders all members to run this program.
    pub fn order(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Urd => "urd",
        }
    }

    /// Parses the value of the key by which all members are ordered to switch to a program. `None` unless it is `etcd` or `urd`.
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
    /// A member's first status for `urdctl takeover`, which switches a cluster between etcd and Urd. `is_prepared` becomes true
    /// once the member has read the order to switch. `roll_call` becomes the revision of the last put by which `urdctl` has asked
    /// the members for a sign of life.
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
    /// The start and exclusive end of the keys by which `urdctl takeover` coordinates the cluster with the id `self.0`. `0` is
    /// the character after `/`.
    pub fn range(self) -> [String; 2] {
        ['/', '0'].map(|last| format!("urd-takeover/{}{last}", self.0))
    }

    /// The key whose value orders all members of the cluster `self.0` to run etcd or Urd.
    pub fn order(self) -> String {
        format!("urd-takeover/{}/order", self.0)
    }

    /// The key that `urdctl` puts to learn which members of the cluster `self.0` are running. Each answers by writing the put's
    /// revision into its status, the JSON value of `urd-takeover/CLUSTER/members/MEMBER`.
    pub fn roll_call(self) -> String {
        format!("urd-takeover/{}/roll-call", self.0)
    }

    /// The key in which `member` of the cluster `self.0` reports whether it runs etcd or Urd, and whether it can switch.
    pub fn report(self, member: MemberId) -> String {
        format!("urd-takeover/{}/members/{member}", self.0)
    }
}
