//! Prefetching: another thread reads the pages that applying an entry will need, so that the log shard finds them in memory.
//!
//! That thread does the same walks and look-ups as applying does, on a published view. The view is a little older than the state
//! that the log shard will see; pages that changed meanwhile are mostly in memory. The log shard reuses the look-ups for the keys
//! of puts ([`LookUp`]), and repeats all others.
//!
//! Each prefetch has a budget in bytes. It never affects an outcome.

use std::hint::black_box;
use std::ops::{ControlFlow, Range};

use urd_base::ids::LeaseId;
use urd_engine::{CachedLookUps, Checked, EngineReader, Residence};
use urd_proto::etcdserverpb::compare::CompareTarget;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{PutRequest, TxnRequest};

use super::command::{Batch, Command};
use super::lease::{Lease, attached};
use super::v2;
use super::view::View;
use super::walk::{KeyBounds, newest, walk_newest};

/// Cost of one look-up in a prefetch's byte budget.
const LOOKUP_COST_BYTES: usize = 64;

/// Most commands in one batched look-up of keys if the index is in memory. If it is on disk, `KEYS_TOGETHER` applies.
const COMMANDS_TOGETHER: usize = 32;
const KEYS_TOGETHER: usize = 128;

/// Index look-ups made in advance for a range of a raft entry's commands: the newest version of each key that they put.
#[derive(Debug)]
pub struct LookUp {
    pub(super) commands: Range<usize>,
    pub(super) found: Checked<CachedLookUps>,
}

impl LookUp {
    /// Looks up the keys that `batch` puts at the positions `commands`. May stop early: the result has the positions covered.
    pub(super) fn of(
        reader: &EngineReader,
        batch: &Batch,
        commands: Range<usize>,
        from: Residence,
    ) -> Self {
        let count = if from == Residence::Memory { COMMANDS_TOGETHER } else { KEYS_TOGETHER };
        let commands = commands.start..commands.end.min(commands.start + count);
        let keys = put_keys(&batch.commands()[commands.clone()]).take(KEYS_TOGETHER);
        Self { found: reader.look_up(keys, from), commands }
    }
}

/// Prefetches about `budget` bytes of the pages that applying `command` reads. Keys of puts are left to a separate [`LookUp`].
pub fn prefetch(view: &View, command: &Command, budget: usize) {
    // Damage is ignored: the real read meets it.
    Prefetch { view, budget }.command(command).ok();
}

/// The keys that `commands` put if their transactions succeed, without the puts of nested transactions.
fn put_keys(commands: &[Command]) -> impl Iterator<Item = &[u8]> {
    commands.iter().flat_map(|command| {
        let (put, ops) = match command {
            Command::Put(put) | Command::CompressedPut(put) => (Some(put), &[][..]),
            Command::Txn(txn) | Command::CompressedTxn(txn) => (None, &txn.success[..]),
            _ => (None, &[][..]),
        };
        let nested = ops.iter().filter_map(|op| match &op.request {
            Some(Request::RequestPut(put)) => Some(put),
            _ => None,
        });
        put.into_iter().chain(nested).map(|put| &put.key[..])
    })
}

impl View {
    /// Looks up the newest version of each key that `batch` puts in its commands at the positions `commands`.
    pub fn look_up(
        &self,
        batch: &Batch,
        mut commands: Range<usize>,
        from: Residence,
    ) -> Vec<LookUp> {
        let mut all = Vec::new();
        while !commands.is_empty() {
            let next = LookUp::of(self.snapshot(), batch, commands.clone(), from);
            commands.start = next.commands.end;
            all.push(next);
        }
        all
    }

    /// Asks the kernel to read the index leaves of all keys that `commands` put, so that the disk reads them in parallel.
    pub fn request_leaves(&self, commands: &[Command]) {
        // Damage is ignored: the real read meets it.
        self.snapshot().request_keys(put_keys(commands)).ok();
    }

    /// Prefetches the records of `leases`, and up to `keys_max` attached keys of each.
    pub fn prefetch_leases(&self, leases: &[LeaseId], keys_max: usize) {
        for &id in leases {
            // Damage is ignored: the real read meets it.
            black_box((self.lease(id).ok(), self.count_attached(id, keys_max).ok()));
        }
    }
}

struct Prefetch<'a> {
    view: &'a View,
    budget: usize,
}

impl Prefetch<'_> {
    /// Reads the pages that applying `command` will need, so that the thread that applies it finds them in memory.
    fn command(&mut self, command: &Command) -> Checked<()> {
        match command {
            // A separate `LookUp` reads the put's key. Only a put with `ignore_value` needs more: the key's old value.
            Command::Put(request) | Command::CompressedPut(request) if !request.ignore_value => {
                self.lease(LeaseId(request.lease))?;
            }
            Command::Put(request) | Command::CompressedPut(request) => self.put(request)?,
            Command::DeleteRange(request) => self.walk(&request.key, &request.range_end, false)?,
            Command::Txn(request) | Command::CompressedTxn(request) => self.txn(request)?,
            Command::LeaseGrant(request) => self.lease(LeaseId(request.id))?,
            Command::LeaseRevoke(request) => self.revocation(LeaseId(request.id))?,
            Command::LeaseCheckpoints(request) => {
                for checkpoint in &request.checkpoints {
                    self.lease(LeaseId(checkpoint.id))?;
                }
            }
            Command::LeaseExpiry(request) => {
                for &id in &request.leases {
                    self.revocation(LeaseId(id))?;
                }
            }
            // No prefetch for administrative commands: their tables (members, users, roles) are small, and stay in memory.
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
            // Migration steps need no prefetch: the leader awaits each one's outcome, so slow disk reads only slow the migration.
            | Command::Mirror(_) => {}
            Command::V2(request) => v2::prefetch(self.view, request, self.budget)?,
            Command::V2Expiry(request) => v2::prefetch_expiry(self.view, request, self.budget)?,
        }
        Ok(())
    }

    fn put(&mut self, request: &PutRequest) -> Checked<()> {
        self.newest(&request.key, request.ignore_value)?;
        self.lease(LeaseId(request.lease))
    }

    /// Prefetches the newest version of a key, and with `with_value` its value.
    fn newest(&mut self, user_key: &[u8], with_value: bool) -> Checked<()> {
        if self.spend(LOOKUP_COST_BYTES) {
            let live = black_box(newest(self.view.snapshot(), user_key)?);
            if with_value && let Some(live) = live {
                black_box(live.record.value.read()?.stored_bytes());
            }
        }
        Ok(())
    }

    fn txn(&mut self, request: &TxnRequest) -> Checked<()> {
        for compare in &request.compare {
            let with_values = compare.target == CompareTarget::Value as i32;
            self.walk(&compare.key, &compare.range_end, with_values)?;
        }
        // Prefetch both branches: the choice depends on entries that are not applied yet.
        for op in request.success.iter().chain(&request.failure) {
            match &op.request {
                Some(Request::RequestPut(put)) => self.put(put)?,
                Some(Request::RequestDeleteRange(delete)) => {
                    self.walk(&delete.key, &delete.range_end, false)?;
                }
                Some(Request::RequestTxn(nested)) => self.txn(nested)?,
                // Applying does not read a range: the shard that responds does so afterwards.
                Some(Request::RequestRange(_)) | None => {}
            }
        }
        Ok(())
    }

    /// Prefetches the keys of a range, and with `with_values` their values.
    fn walk(&mut self, key: &[u8], range_end: &[u8], with_values: bool) -> Checked<()> {
        let reader = self.view.snapshot();
        // Stop when the prefetch's byte budget is spent. The range's remaining keys are read when the request is applied.
        _ = walk_newest(reader, &mut KeyBounds::new(key, range_end), &mut self.budget, |live| {
            let value = if with_values { live.record.value.read()?.stored_bytes() } else { &[] };
            Ok(ControlFlow::Continue(LOOKUP_COST_BYTES + value.len()))
        })?;
        Ok(())
    }

    /// Prefetches the record of a lease, or the pages where it would be.
    fn lease(&mut self, id: LeaseId) -> Checked<()> {
        if id != Lease::NONE && self.spend(LOOKUP_COST_BYTES) {
            black_box(self.view.lease(id)?);
        }
        Ok(())
    }

    /// Prefetches the record of a lease and the keys that revoking it will delete, until the budget is spent.
    fn revocation(&mut self, id: LeaseId) -> Checked<()> {
        self.lease(id)?;
        let mut user_keys = attached(self.view.snapshot(), id, &[])?;
        while let Some(user_key) = user_keys.try_next()? {
            self.newest(user_key, false)?;
            if self.budget == 0 {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Subtracts `bytes` from the prefetch's budget. False if the budget was already spent.
    fn spend(&mut self, bytes: usize) -> bool {
        let had = self.budget > 0;
        self.budget = self.budget.saturating_sub(bytes);
        had
    }
}
