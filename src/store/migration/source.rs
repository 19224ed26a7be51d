//! The history of the cluster that a migration copies. A take-over branches from it.

use prost::Message;
use urd_base::history::ClusterHistory;
use urd_base::ids::Index;
use urd_engine::{Checked, EngineReader};

use crate::keys::SOURCE_KEY;

/// The source's history, and how far the copy has it. The leader proposes it, and the store keeps
/// it until the migration ends.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Source {
    #[prost(bytes = "vec", tag = "1")]
    history: Vec<u8>,
    #[prost(uint64, tag = "2")]
    index: u64,
}

impl Source {
    #[must_use]
    pub fn new(history: &ClusterHistory, index: Index) -> Self {
        Self { history: history.encode(), index: index.0 }
    }

    /// `None` if the source is etcd, or has not reported its history yet. An invalid record counts
    /// as none, because it is validated before it is written, and the consistency check reports it.
    pub fn read(reader: &EngineReader) -> Checked<Option<Self>> {
        Ok(reader.get(SOURCE_KEY)?.and_then(|record| Self::decode(record).ok()))
    }

    /// `None` if the encoding is invalid.
    #[must_use]
    pub fn history(&self) -> Option<ClusterHistory> {
        ClusterHistory::decode(&self.history)
    }

    /// An entry of the source's log up to which all key changes are copied, or 0. A watch reports
    /// no indexes, so later entries may be copied too.
    #[must_use]
    pub fn index(&self) -> Index {
        Index(self.index)
    }
}
