//! The file `identity.json`.

use std::collections::HashSet;
use std::path::Path;

use serde::{Deserialize, Serialize};
use urd_base::identity::{InitialMember, MemberIdentity};
use urd_base::ids::{ClusterId, MemberId};

use super::error::DataDirError;

pub const IDENTITY: &str = "identity.json";
const FORMAT: u32 = 2;
/// Format 3 differs from format 2 only in its number.
const NEWEST_FORMAT: u32 = 3;

/// A member's identity, as its data directory has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredIdentity {
    pub(super) format: u32,
    pub cluster_id: u64,
    pub member_id: u64,
    /// The first members of the cluster. Empty if this member joined a running one.
    #[serde(rename = "first_members")]
    pub initial_members: Vec<InitialMember>,
}

impl StoredIdentity {
    pub fn new(cluster_id: u64, member_id: u64, initial_members: Vec<InitialMember>) -> Self {
        Self { format: FORMAT, cluster_id, member_id, initial_members }
    }

    pub fn ids(&self) -> MemberIdentity {
        MemberIdentity { cluster: ClusterId(self.cluster_id), member: MemberId(self.member_id) }
    }

    /// Whether this identity equals `other`, apart from the format number.
    pub(crate) fn is_equivalent_to(&self, other: &Self) -> bool {
        Self { format: other.format, ..self.clone() } == *other
    }
}

/// Writes `identity.json` in `directory`, atomically and durably.
pub fn store(directory: &Path, identity: &StoredIdentity) -> Result<(), DataDirError> {
    let json =
        serde_json::to_vec_pretty(identity).expect("invariant: strings and numbers are JSON");
    super::files::replace(directory, IDENTITY, &json)
}

/// Parses `identity.json`, and checks its ids. `path` is only for errors.
pub(super) fn parse(path: &Path, bytes: &[u8]) -> Result<StoredIdentity, DataDirError> {
    let malformed = |what: String| DataDirError::Identity { path: path.to_owned(), what };
    let unreadable = |error| malformed(format!("not readable: {error}"));
    let value: serde_json::Value = serde_json::from_slice(bytes).map_err(unreadable)?;
    let format = value.get("format").and_then(serde_json::Value::as_u64);
    if let Some(found) = format.filter(|found| *found > u64::from(NEWEST_FORMAT)) {
        return Err(DataDirError::Newer { path: path.to_owned(), found, known: NEWEST_FORMAT });
    }
    let identity: StoredIdentity = serde_json::from_value(value).map_err(unreadable)?;
    let ids: HashSet<u64> = identity.initial_members.iter().map(|member| member.id).collect();
    if identity.member_id == 0 {
        return Err(malformed("the member's id is 0".to_owned()));
    }
    if ids.len() < identity.initial_members.len() {
        return Err(malformed("two of the initial members have the same id".to_owned()));
    }
    // A member that has joined a running cluster stores no first members.
    if !ids.is_empty() && !ids.contains(&identity.member_id) {
        return Err(malformed("the member is not among the initial members".to_owned()));
    }
    Ok(identity)
}
