//! Tests of the whole store: against a simple model, by scripts, and with invalid data.

mod auth;
mod batches;
mod compaction_hashes;
mod compressed;
mod consistency_check;
mod damage;
mod encodings;
mod gaps;
mod generator;
mod load;
mod logged_fields;
mod long_entries;
mod members;
mod migration;
mod model;
mod oracle;
mod scripts;
mod slices;
mod usage;
mod validation;
mod versions;

use std::task::Poll;

use bytes::Bytes;
use futures_lite::future::block_on;
use urd_base::ids::{Index, Term};
use urd_base::version::SUPPORTED_VERSIONS;
use urd_engine::{EngineExport, EngineImport, HistoryChange, HistoryCursor, TableCursor};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use urd_wal::disk::memory::MemoryDisk;

use super::command::{Batch, BatchBuilder, ClusterVersion, Command};
use super::{CommandOutcome, CommandResponse, Store, View, check};
use crate::membership;

/// A store to which commands are applied one after the other, as from a raft log.
#[derive(Default)]
struct Feed {
    store: Store,
    index: Index,
}

impl Feed {
    fn new() -> Self {
        Self { store: Store::new(), index: Index(0) }
    }

    /// A store of a cluster with the newest version. [`Feed::new`] has the first one.
    fn upgraded() -> Self {
        let mut feed = Self::new();
        feed.upgrade();
        feed
    }

    /// Raises the cluster version without an entry, so that indexes stay those of the model.
    fn upgrade(&mut self) {
        let raise = Command::ClusterVersion(ClusterVersion::new(SUPPORTED_VERSIONS.highest));
        membership::apply(&mut self.store.engine, &mut self.store.state, &raise).unwrap();
    }

    /// Applies an entry with one command, after encoding and decoding it.
    fn apply(&mut self, command: &Command) -> CommandOutcome {
        let [outcome] =
            <[CommandOutcome; 1]>::try_from(self.apply_all(&[command])).expect("one outcome each");
        outcome
    }

    /// Applies an entry with several commands. If a response lacks key-values, publishes the entry
    /// and reads them.
    fn apply_all(&mut self, commands: &[&Command]) -> Vec<CommandOutcome> {
        let outcomes = self.apply_in_slices(commands, usize::MAX, |_| {});
        let mut complete = |response| match response {
            CommandResponse::Draft(draft) => {
                draft.complete(&self.store.publish(), usize::MAX).unwrap().expect("work is left")
            }
            whole => whole,
        };
        outcomes.into_iter().map(|outcome| outcome.map(&mut complete)).collect()
    }

    /// Applies an entry in slices of `work`, and calls `after` after each.
    fn apply_in_slices(
        &mut self,
        commands: &[&Command],
        work: usize,
        mut after: impl FnMut(&Store),
    ) -> Vec<CommandOutcome> {
        let mut batch = BatchBuilder::default();
        for command in commands {
            batch.append_command(command);
        }
        let batch = Batch::decode(batch.finish()).expect("own bytes");
        self.index = self.index.next();
        loop {
            let outcomes = self
                .store
                .apply_slice(self.index, Term(1), &batch, &mut { work })
                .map(Result::unwrap);
            after(&self.store);
            if let Poll::Ready(outcomes) = outcomes {
                return outcomes;
            }
        }
    }

    fn view(&mut self) -> View {
        self.store.publish()
    }

    /// Writes a checkpoint, and opens a copy of the disk.
    fn reopen(&mut self, disk: &MemoryDisk) -> Store {
        block_on(self.store.write_checkpoint(disk)).expect("a disk that works");
        open(&disk.copy())
    }

    /// Ends a test: checks the newest view.
    fn finish(mut self) {
        self.store.publish();
        assert_eq!(self.store.check(), []);
    }
}

fn open(disk: &MemoryDisk) -> Store {
    Store::open(block_on(urd_engine::open(disk)).expect("sound files")).expect("a store")
}

/// Sends a snapshot to an empty directory.
fn receive(mut stream: EngineExport) -> Store {
    let mut import =
        block_on(EngineImport::begin(MemoryDisk::new(512))).expect("a disk that works");
    while let Some(chunk) = stream.next_chunk().expect("sound files") {
        import = block_on(import.write(&chunk)).expect("a sound chunk");
    }
    let incoming = block_on(import.finish()).expect("a whole stream");
    Store::open(block_on(incoming.install()).expect("a disk that works")).expect("a store")
}

fn assert_sound(view: &View) {
    let faults = check(view);
    assert!(faults.is_empty(), "the view is not sound: {faults:#?}");
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }
}

fn range(key: &str, range_end: &str) -> RangeRequest {
    RangeRequest { key: bytes(key), range_end: bytes(range_end), ..RangeRequest::default() }
}

fn delete(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(key), range_end: bytes(range_end), prev_kv: false }
}

fn compact(revision: i64) -> Command {
    Command::Compaction(CompactionRequest { revision, physical: false })
}

fn txn_of(success: Vec<Request>) -> TxnRequest {
    let success = success.into_iter().map(op).collect();
    TxnRequest { compare: Vec::new(), success, failure: Vec::new() }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn ok(outcome: CommandOutcome) -> CommandResponse {
    outcome.expect("the request is valid")
}

/// The records of a cursor over sound files.
pub(crate) fn records(
    cursor: crate::Checked<TableCursor<'_>>,
) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut cursor = cursor.unwrap();
    std::iter::from_fn(move || cursor.try_next().unwrap())
}

/// The changes of a cursor over sound files.
fn history(cursor: crate::Checked<HistoryCursor<'_>>) -> impl Iterator<Item = HistoryChange<'_>> {
    let mut cursor = cursor.unwrap();
    std::iter::from_fn(move || cursor.try_next().unwrap())
}
