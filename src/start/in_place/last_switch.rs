//! Records where the log stood when a member last changed between etcd and Urd.
//!
//! etcd cannot tell two histories apart. So a late carrier uses this to tell a majority that has
//! switched from one that was put back on older copies.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};
use urd_base::ids::Revision;
use urd_config::MEMBER;
use urd_documents::takeover::MemberProgram;

use crate::data_dir::{DataDirError, replace};

const FILE: &str = ".last-switch";

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LastSwitch {
    pub(crate) to: MemberProgram,
    pub(crate) term: u64,
    pub(crate) revision: Revision,
}

impl LastSwitch {
    /// Has term 0 if no switch to the program that `runs` is recorded.
    pub(crate) fn read(data_dir: &Path, runs: MemberProgram) -> Self {
        let bytes = fs::read(data_dir.join(MEMBER).join(FILE)).unwrap_or_default();
        let recorded = serde_json::from_slice(&bytes).ok().filter(|it: &Self| it.to == runs);
        recorded.unwrap_or(Self { to: runs, term: 0, revision: Revision(0) })
    }

    pub(super) fn write(self, data_dir: &Path) -> Result<(), DataDirError> {
        let bytes = serde_json::to_vec(&self).expect("invariant: the record is JSON");
        replace(&data_dir.join(MEMBER), FILE, &bytes)
    }

    /// A lower bound of the term of the entry that has made `revision`. A write after a switch needs
    /// an election.
    pub(crate) fn term_at(self, revision: Revision) -> u64 {
        self.term + u64::from(self.term > 0 && revision > self.revision)
    }
}
