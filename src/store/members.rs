//! The members of the cluster: names, URLs, who votes, the cluster [version], and an enabled
//! downgrade.
//!
//! Members are replicated state: changed by entries, and part of checkpoints and snapshots. Raft's
//! configuration follows from this table ([`Members::conf`]), never the other way round. The id of
//! a removed member stays in a table and is never used again.
//!
//! A *new* cluster begins as if a snapshot at index 1 had been installed
//! ([`Store::bootstrap`](super::Store::bootstrap)). All first members compute it from the same
//! flags, so it is the same on each. Members that join later get a snapshot, because no log begins
//! at 1.
//!
//! Changes are checked when they are applied, only against the table, so that the result is the
//! same on every member. Before it proposes one, the leader checks that enough members are started
//! and connected (`raft::membership`), and the api checks URLs.

use std::collections::BTreeSet;

use prost::Message;
pub use urd_proto::etcdserverpb::Member;

use urd_base::history::{ClusterHistory, LogId};
use urd_base::ids::{Index, MemberId, Term};
use urd_base::version::{self, ETCD_CLUSTER_VERSION, SUPPORTED_VERSIONS, Version};
use urd_engine::{Checked, Engine, EngineReader};

use super::fault::StoreFault;
use super::history::Recorded;
use super::keys;
use super::table_scan::TableScan;

/// The raft index of a new cluster's initial state, which has the first members. The log continues
/// after it.
pub const FIRST_INDEX: Index = Index(1);
pub(crate) const FIRST_TERM: Term = Term(1);

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Members {
    list: Vec<Member>,
    version: Version,
    downgrade: Option<String>,
    recorded: Recorded,
    removed: Vec<MemberId>,
}

impl Members {
    pub(super) fn read(reader: &EngineReader) -> Result<Self, StoreFault> {
        let invalid = || StoreFault::new("a member's record is not readable");
        let mut members = Vec::new();
        let mut records =
            TableScan::new(reader, &keys::member(MemberId(0)), keys::parse_member_key)?;
        while let Some((id, value)) = records.try_next()? {
            let member = Member::decode(value).ok().filter(|member| member.id == id.0);
            members.push(member.ok_or_else(invalid)?);
        }
        let version = match reader.get(keys::VERSION_KEY)? {
            Some(record) => Version(*record.first().ok_or_else(invalid)?),
            None => version::FIRST,
        };
        let downgrade = match reader.get(keys::DOWNGRADE_KEY)? {
            Some(target) => Some(String::from_utf8(target.to_vec()).map_err(|_| invalid())?),
            None => None,
        };
        let records =
            TableScan::new(reader, &keys::removed_member(MemberId(0)), keys::parse_removed_key)?;
        let removed = records.keys().collect::<Checked<_>>()?;
        let recorded = Recorded::read(reader, invalid)?;
        Ok(Self { list: members, version, downgrade, recorded, removed })
    }

    pub fn recorded(&self) -> &Recorded {
        &self.recorded
    }

    /// See [`Recorded::history`].
    pub fn history(&self) -> Option<&ClusterHistory> {
        self.recorded.history.as_ref()
    }

    /// See [`Recorded::log`].
    pub fn log(&self) -> Option<LogId> {
        self.recorded.log
    }

    /// The cluster version, which all members understand. It never falls.
    pub fn version(&self) -> Version {
        self.version
    }

    /// The target of an enabled downgrade, such as `3.6.0`.
    pub fn downgrade(&self) -> Option<&str> {
        self.downgrade.as_deref()
    }

    /// The cluster and storage version of etcd that clients see: an enabled downgrade's target, or
    /// else `ETCD_CLUSTER_VERSION`.
    pub fn etcd_version(&self) -> &str {
        self.downgrade().unwrap_or(ETCD_CLUSTER_VERSION)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.list.iter()
    }

    pub fn to_vec(&self) -> Vec<Member> {
        self.list.clone()
    }

    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Whether no members are known: on a joining member, before it has a snapshot.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The ids of the removed members, in ascending order.
    pub fn removed(&self) -> &[MemberId] {
        &self.removed
    }

    /// A number that grows with each addition, promotion and removal of a member.
    pub fn generation(&self) -> u64 {
        (self.list.len() + self.voters().count() + 3 * self.removed.len()) as u64
    }

    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.binary_search(&id).is_ok()
    }

    #[inline]
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.list.iter().find(|member| member.id == id.0)
    }

    #[inline]
    pub fn is_learner(&self, id: MemberId) -> bool {
        self.get(id).is_some_and(|member| member.is_learner)
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.list.iter().filter(|member| !member.is_learner)
    }

    pub fn voter_ids(&self) -> impl Iterator<Item = MemberId> {
        self.voters().map(|voter| MemberId(voter.id))
    }

    /// Whether `counts` is true for more than half of the voters.
    pub fn has_majority(&self, counts: impl Fn(MemberId) -> bool) -> bool {
        self.voter_ids().filter(|id| counts(*id)).count() > self.voters().count() / 2
    }

    /// Raft's configuration: the ids of the voters and of the learners, as raft's messages have
    /// them.
    pub fn conf(&self) -> (Vec<u64>, Vec<u64>) {
        let learners = self.list.iter().filter(|member| member.is_learner);
        (
            self.voters().map(|voter| voter.id).collect(),
            learners.map(|learner| learner.id).collect(),
        )
    }

    pub(super) fn is_peer_url_taken(&self, except_id: u64, peer_urls: &[String]) -> bool {
        let others = self.list.iter().filter(|member| member.id != except_id);
        others.flat_map(|member| &member.peer_urls).any(|url| peer_urls.contains(url))
    }

    /// Reports removed members that are still listed, and peer URLs that two members share, for the
    /// store's consistency check.
    pub(super) fn inconsistencies(&self) -> Vec<String> {
        let mut faults = Vec::new();
        let mut seen_urls = BTreeSet::new();
        for member in &self.list {
            let id = MemberId(member.id);
            if self.is_removed(id) {
                faults.push(format!("member {id} was removed but is still listed"));
            }
            // Deduplicate a member's own URLs first: as in etcd, it may name one twice.
            let member_urls: BTreeSet<&String> = member.peer_urls.iter().collect();
            for url in member_urls {
                if !seen_urls.insert(url) {
                    faults
                        .push(format!("member {id} shares the peer URL {url} with another member"));
                }
            }
        }
        faults
    }
}

/// Whether the member has a name. An added member publishes it after its first start, but an
/// initial member may have it earlier.
pub fn is_started(member: &Member) -> bool {
    !member.name.is_empty()
}

/// Whether `member` has ever published its client URLs. Its name would prove nothing: initial
/// members have one before they start.
pub fn has_run(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

pub(super) fn write_member(engine: &mut Engine, member: &Member) -> Checked<()> {
    engine.insert(&keys::member(MemberId(member.id)), &member.encode_to_vec())
}

/// Removes a member's record, and records its id as removed, so that it is never used again.
pub(super) fn remove_member(engine: &mut Engine, id: MemberId) -> Checked<()> {
    engine.remove(&keys::member(id))?;
    engine.insert(&keys::removed_member(id), b"")
}

/// Like [`Members::read`], but also fails if the cluster version is newer than this release.
pub(super) fn open(reader: &EngineReader) -> Result<Members, StoreFault> {
    let members = Members::read(reader)?;
    let version = members.version;
    let highest = SUPPORTED_VERSIONS.highest;
    if version > highest {
        let text = format!("the cluster has version {version}, this binary understands {highest}");
        return Err(StoreFault::newer(&text));
    }
    Ok(members)
}
