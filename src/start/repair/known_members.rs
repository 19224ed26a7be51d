//! The file `members`: the other members' peer URLs, and a copy of this member's identity. A repair
//! needs both when the files that have them are damaged.
//!
//! Its first line is JSON, and the second one that line's CRC-32. A file with any other content is
//! ignored.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};
use urd_base::identity::InitialMember;
use urd_proto::etcdserverpb::Member;

use crate::bootstrap::to_member_message;
use crate::data_dir::{self, DataDirError, IDENTITY, MEMBERS, StoredIdentity};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownMembers {
    identity: StoredIdentity,
    members: Vec<InitialMember>,
}

impl KnownMembers {
    pub fn new<'a>(identity: &StoredIdentity, members: impl Iterator<Item = &'a Member>) -> Self {
        let id_name_and_urls = |it: &Member| InitialMember {
            id: it.id,
            name: it.name.clone(),
            peer_urls: it.peer_urls.clone(),
        };
        Self { identity: identity.clone(), members: members.map(id_name_and_urls).collect() }
    }

    /// `None` if the file is missing or damaged.
    pub(crate) fn read(state_dir: &Path) -> Option<Self> {
        let text = fs::read_to_string(state_dir.join(MEMBERS)).ok()?;
        let known: Self = serde_json::from_str(text.lines().next()?).ok()?;
        // Encoding it again verifies the checksum in the second line.
        (known.encode() == text).then_some(known)
    }

    fn encode(&self) -> String {
        let line = serde_json::to_string(self).expect("invariant: strings and numbers are JSON");
        data_dir::with_checksum(&line)
    }

    /// Does nothing if the file is up to date.
    pub fn write(&self, state_dir: &Path) -> Result<(), DataDirError> {
        if Self::read(state_dir).as_ref() == Some(self) {
            return Ok(());
        }
        data_dir::replace(state_dir, MEMBERS, self.encode().as_bytes())
    }

    pub fn members(&self) -> Vec<Member> {
        self.members.iter().map(to_member_message).collect()
    }

    pub(crate) fn identity(&self) -> &StoredIdentity {
        &self.identity
    }

    /// Restores `identity.json` from its copy in the file `members`, if it is missing, damaged or
    /// differs from that copy.
    pub fn restore_identity(&self, state_dir: &Path) -> Result<(), DataDirError> {
        match data_dir::read_identity(state_dir) {
            Ok(Some(found)) if found.is_equivalent_to(&self.identity) => Ok(()),
            Ok(_) | Err(DataDirError::Identity { .. }) => {
                let path = state_dir.join(IDENTITY);
                tracing::warn!("{} is missing or damaged: restoring it", path.display());
                data_dir::store_identity(state_dir, &self.identity)
            }
            Err(error) => Err(error),
        }
    }
}
