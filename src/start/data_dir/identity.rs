//! The file `identity.json`.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};
use urd_base::identity::{InitialMember, MemberIdentity};
use urd_base::ids::{ClusterId, MemberId};

use super::error::{DataDirError, io_error};

pub const IDENTITY: &str = "identity.json";
pub(super) const IDENTITY_NEW: &str = "identity.json.new";
const FORMAT: u32 = 2;
/// The format number of `identity.json` if the checkpoint's format is too new for Urd's first
/// release. On seeing this number, that release asks for an upgrade instead of reporting a damaged
/// checkpoint.
const FORMAT_AFTER_FIRST_RELEASE: u32 = 3;
/// The format of `identity.json` in early versions, which ran only a single member.
const FORMAT_SINGLE_MEMBER: u32 = 1;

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

/// The contents of `identity.json` in format 1.
#[derive(Deserialize)]
struct SingleMemberIdentity {
    cluster_id: u64,
    member_id: u64,
    voters: Vec<u64>,
}

impl StoredIdentity {
    pub fn new(cluster_id: u64, member_id: u64, initial_members: Vec<InitialMember>) -> Self {
        Self { format: FORMAT, cluster_id, member_id, initial_members }
    }

    pub fn ids(&self) -> MemberIdentity {
        MemberIdentity { cluster: ClusterId(self.cluster_id), member: MemberId(self.member_id) }
    }

    /// Whether this identity equals `other`, apart from the format number, and the name and URLs
    /// that old files do not store.
    pub(crate) fn is_equivalent_to(&self, other: &Self) -> bool {
        let mut normalized = Self { format: other.format, ..self.clone() };
        if let Some(own) = other.initial_members.iter().find(|it| it.id == other.member_id) {
            normalized.fill_own_name_and_urls(&own.name, &own.peer_urls);
        }
        normalized == *other
    }

    /// Fills in this member's name and peer URLs among the initial members: format 1 of
    /// `identity.json` does not store them.
    pub fn fill_own_name_and_urls(&mut self, name: &str, peer_urls: &[String]) {
        for member in &mut self.initial_members {
            if member.id == self.member_id && member.peer_urls.is_empty() {
                name.clone_into(&mut member.name);
                peer_urls.clone_into(&mut member.peer_urls);
            }
        }
    }
}

/// Writes `identity.json` in `directory`, atomically and durably.
pub fn store(directory: &Path, identity: &StoredIdentity) -> Result<(), DataDirError> {
    let json =
        serde_json::to_vec_pretty(identity).expect("invariant: strings and numbers are JSON");
    super::files::replace(directory, IDENTITY, &json)
}

/// Raises the format number in `identity.json`, so that Urd's first release refuses to start: it
/// cannot read newer checkpoints.
///
/// # Errors
/// The identity cannot be read or written. The old one stays.
pub fn refuse_first_release(directory: &Path) -> Result<(), DataDirError> {
    let path = directory.join(IDENTITY);
    let bytes = fs::read(&path).map_err(|source| io_error("read", &path, source))?;
    let identity = parse(&path, &bytes)?;
    if identity.format >= FORMAT_AFTER_FIRST_RELEASE {
        return Ok(());
    }
    store(directory, &StoredIdentity { format: FORMAT_AFTER_FIRST_RELEASE, ..identity })
}

/// Parses `identity.json` in any known format, and checks its ids. `path` is only for errors.
pub(super) fn parse(path: &Path, bytes: &[u8]) -> Result<StoredIdentity, DataDirError> {
    let malformed = |what: String| DataDirError::Identity { path: path.to_owned(), what };
    let unreadable = |error| malformed(format!("not readable: {error}"));
    let value: serde_json::Value = serde_json::from_slice(bytes).map_err(unreadable)?;
    let format = value.get("format").and_then(serde_json::Value::as_u64);
    if let Some(found) = format.filter(|found| *found > u64::from(FORMAT_AFTER_FIRST_RELEASE)) {
        return Err(DataDirError::Newer {
            path: path.to_owned(),
            found,
            known: FORMAT_AFTER_FIRST_RELEASE,
        });
    }
    // The oldest format has only the ids of the voters, without names and URLs.
    let identity = if format == Some(u64::from(FORMAT_SINGLE_MEMBER)) {
        let SingleMemberIdentity { cluster_id, member_id, voters } =
            serde_json::from_value(value).map_err(unreadable)?;
        let nameless_member = |id| InitialMember { id, name: String::new(), peer_urls: Vec::new() };
        StoredIdentity::new(
            cluster_id,
            member_id,
            voters.into_iter().map(nameless_member).collect(),
        )
    } else {
        serde_json::from_value(value).map_err(unreadable)?
    };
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
