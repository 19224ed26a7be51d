//! Prefetching: another thread reads the pages that applying an entry will need, so that the log
//! shard finds them in memory.
//!
//! That thread does the same walks and look-ups as applying does, on a published view. The view is
//! a little older than the state that the log shard will see, but pages that changed meanwhile are
//! mostly in memory. The log shard reuses the look-ups for the keys of puts ([`LookUp`]), and
//! repeats all others.
//!
//! Each prefetch has a budget in bytes, and never affects an outcome. It ignores damaged files,
//! because the read that needs the pages will report them.

use std::hint::black_box;
use std::ops::{ControlFlow, Range};

use urd_base::ids::LeaseId;
use urd_engine::{CachedLookUps, Checked, EngineReader, Residence};
use urd_proto::etcdserverpb::compare::CompareTarget;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{PutRequest, TxnRequest};

use super::command::{Batch, Command};
use super::lease::{Lease, attached_keys};
use super::record::LiveKeyValue;
use super::v2;
use super::view::View;
use super::walk::{Unvisited, UserKeyBounds, find_newest, walk_newest};
use super::work::spend;

/// Cost of one look-up in a prefetch's byte budget.
const LOOKUP_COST_BYTES: usize = 64;

/// Most commands in one batched look-up of keys if the index is in memory.
const COMMANDS_PER_MEMORY_LOOK_UP: usize = 32;
/// Most commands in one batched look-up if the index is on disk, which reads their leaves in
/// parallel.
const COMMANDS_PER_DISK_LOOK_UP: usize = 128;
const KEYS_PER_LOOK_UP: usize = 128;

/// Index look-ups made in advance for a range of a raft entry's commands: the newest version of
/// each key that they put.
#[derive(Debug)]
pub struct LookUp {
    pub(super) commands: Range<usize>,
    pub(super) found: Checked<CachedLookUps>,
}

impl LookUp {
    /// Looks up the put keys of the first few `commands`. The result says which ones it covers.
    pub(super) fn of(
        reader: &EngineReader,
        batch: &Batch,
        commands: Range<usize>,
        residence: Residence,
    ) -> Self {
        let commands_max = if residence == Residence::Memory {
            COMMANDS_PER_MEMORY_LOOK_UP
        } else {
            COMMANDS_PER_DISK_LOOK_UP
        };
        let commands = commands.start..commands.end.min(commands.start + commands_max);
        let keys = put_keys(&batch.commands()[commands.clone()]).take(KEYS_PER_LOOK_UP);
        Self { found: reader.look_up(keys, residence), commands }
    }
}

/// Prefetches about `budget_bytes` of the pages that applying `command` reads. Keys of puts are
/// left to a separate [`LookUp`].
pub fn prefetch(view: &View, command: &Command, budget_bytes: usize) {
    Prefetch { view, budget_bytes }.prefetch_command(command).ok();
}

/// The keys that `commands` put if their transactions succeed, without the puts of nested
/// transactions.
fn put_keys(commands: &[Command]) -> impl Iterator<Item = &[u8]> {
    commands.iter().flat_map(|command| {
        let (put, ops) = match command {
            Command::Put(put) | Command::CompressedPut(put) => (Some(put), &[][..]),
            Command::Txn(txn) | Command::CompressedTxn(txn) => (None, &txn.success[..]),
            _ => (None, &[][..]),
        };
        let txn_puts = ops.iter().filter_map(|op| match &op.request {
            Some(Request::RequestPut(put)) => Some(put),
            _ => None,
        });
        put.into_iter().chain(txn_puts).map(|put| &put.key[..])
    })
}

/// Looks up the put keys of all `commands`, one group at a time.
pub fn look_up_puts(
    view: &View,
    batch: &Batch,
    mut commands: Range<usize>,
    residence: Residence,
) -> Vec<LookUp> {
    let mut look_ups = Vec::new();
    while !commands.is_empty() {
        let look_up = LookUp::of(view.snapshot(), batch, commands.clone(), residence);
        commands.start = look_up.commands.end;
        look_ups.push(look_up);
    }
    look_ups
}

/// Asks the kernel to read the index leaves of all keys that `commands` put, so that the disk reads
/// them in parallel.
pub fn request_leaves(view: &View, commands: &[Command]) {
    view.snapshot().request_keys(put_keys(commands)).ok();
}

/// Prefetches the records of `leases`, and up to `keys_max` attached keys of each.
pub fn prefetch_leases(view: &View, leases: &[LeaseId], keys_max: usize) {
    for &id in leases {
        black_box((view.lease(id).ok(), view.count_attached(id, keys_max).ok()));
    }
}

/// How much of a key-value applying will read.
#[derive(Clone, Copy)]
enum NeededParts {
    Key,
    KeyAndValue,
}

impl NeededParts {
    /// Reads the stored bytes of the value. Empty if only the key is needed.
    fn read_value<'a>(self, live: &LiveKeyValue<'a>) -> Checked<&'a [u8]> {
        match self {
            Self::Key => Ok(&[]),
            Self::KeyAndValue => Ok(live.record.value.read()?.stored_bytes()),
        }
    }
}

struct Prefetch<'a> {
    view: &'a View,
    budget_bytes: usize,
}

impl Prefetch<'_> {
    /// The budget is for this command alone, so v2's prefetch can take a copy of it.
    fn prefetch_command(&mut self, command: &Command) -> Checked<()> {
        match command {
            // A separate `LookUp` reads the put's key. Only a put with `ignore_value` needs more:
            // the key's old value.
            Command::Put(request) | Command::CompressedPut(request) if !request.ignore_value => {
                self.prefetch_lease(LeaseId(request.lease))?;
            }
            Command::Put(request) | Command::CompressedPut(request) => self.prefetch_put(request)?,
            Command::DeleteRange(request) => self.prefetch_range(&request.key, &request.range_end, NeededParts::Key)?,
            Command::Txn(request) | Command::CompressedTxn(request) => self.prefetch_txn(request)?,
            Command::LeaseGrant(request) => self.prefetch_lease(LeaseId(request.id))?,
            Command::LeaseRevoke(request) => self.prefetch_revocation(LeaseId(request.id))?,
            Command::LeaseCheckpoints(request) => {
                for checkpoint in &request.checkpoints {
                    self.prefetch_lease(LeaseId(checkpoint.id))?;
                }
            }
            Command::LeaseExpiry(request) => {
                for &id in &request.leases {
                    self.prefetch_revocation(LeaseId(id))?;
                }
            }
            // No prefetch for administrative commands: their tables (members, users, roles) are
            // small, and stay in memory.
            Command::Compaction(_)
            | Command::Alarm(_)
            | Command::MemberAdd(_)
            | Command::MemberRemove(_)
            | Command::MemberPromote(_)
            | Command::MemberUpdate(_)
            | Command::MemberPublish(_)
            | Command::ClusterVersion(_)
            | Command::Identify(_)
            | Command::Downgrade(_)
            | Command::Auth(_)
            // Migration steps need no prefetch: the leader awaits each one's outcome, so slow disk
            // reads only slow the migration.
            | Command::Migration(_) => {}
            Command::V2(request) => v2::prefetch(self.view, request, self.budget_bytes)?,
            Command::V2Expiry(request) => v2::prefetch_expiry(self.view, request, self.budget_bytes)?,
        }
        Ok(())
    }

    fn prefetch_put(&mut self, request: &PutRequest) -> Checked<()> {
        let needed_parts =
            if request.ignore_value { NeededParts::KeyAndValue } else { NeededParts::Key };
        self.prefetch_key(&request.key, needed_parts)?;
        self.prefetch_lease(LeaseId(request.lease))
    }

    fn prefetch_key(&mut self, user_key: &[u8], needed_parts: NeededParts) -> Checked<()> {
        if self.try_spend(LOOKUP_COST_BYTES)
            && let Some(live) = black_box(find_newest(self.view.snapshot(), user_key)?)
        {
            black_box(needed_parts.read_value(&live)?);
        }
        Ok(())
    }

    fn prefetch_txn(&mut self, request: &TxnRequest) -> Checked<()> {
        for compare in &request.compare {
            let needed_parts = match compare.target() {
                CompareTarget::Value => NeededParts::KeyAndValue,
                _ => NeededParts::Key,
            };
            self.prefetch_range(&compare.key, &compare.range_end, needed_parts)?;
        }
        // Prefetch both branches: the choice depends on entries that are not applied yet.
        for op in request.success.iter().chain(&request.failure) {
            match &op.request {
                Some(Request::RequestPut(put)) => self.prefetch_put(put)?,
                Some(Request::RequestDeleteRange(delete)) => {
                    self.prefetch_range(&delete.key, &delete.range_end, NeededParts::Key)?;
                }
                Some(Request::RequestTxn(nested)) => self.prefetch_txn(nested)?,
                // Applying does not read a range: the shard that responds does so afterwards.
                Some(Request::RequestRange(_)) | None => {}
            }
        }
        Ok(())
    }

    fn prefetch_range(
        &mut self,
        key: &[u8],
        range_end: &[u8],
        needed_parts: NeededParts,
    ) -> Checked<()> {
        let reader = self.view.snapshot();
        // Keys beyond the budget are read when the request is applied.
        _ = walk_newest(
            reader,
            &mut Unvisited::from(UserKeyBounds::new(key, range_end)),
            &mut self.budget_bytes,
            |live, budget_bytes| {
                spend(budget_bytes, LOOKUP_COST_BYTES + needed_parts.read_value(&live)?.len());
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(())
    }

    /// Prefetches the record of a lease, or the pages where it would be.
    fn prefetch_lease(&mut self, id: LeaseId) -> Checked<()> {
        if id != Lease::NONE && self.try_spend(LOOKUP_COST_BYTES) {
            black_box(self.view.lease(id)?);
        }
        Ok(())
    }

    fn prefetch_revocation(&mut self, id: LeaseId) -> Checked<()> {
        self.prefetch_lease(id)?;
        let mut user_keys = attached_keys(self.view.snapshot(), id)?;
        while self.budget_bytes > 0
            && let Some(user_key) = user_keys.try_next()?
        {
            self.prefetch_key(user_key, NeededParts::Key)?;
        }
        Ok(())
    }

    /// Subtracts `bytes` from the prefetch's budget. False if the budget was already spent.
    fn try_spend(&mut self, bytes: usize) -> bool {
        let had_budget = self.budget_bytes > 0;
        spend(&mut self.budget_bytes, bytes);
        had_budget
    }
}
