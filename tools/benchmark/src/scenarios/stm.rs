//! `stm`: software transactional memory as in etcd's client library.
//!
//! A transaction reads its keys one after the other. Then it writes some of them, on the condition
//! that the keys it read are unchanged. If they are not, it starts again.
//!
//! | isolation | reads | condition |
//! |---|---|---|
//! | `c`, read committed | current values | none |
//! | `r`, repeatable reads | current values | the keys read are unchanged |
//! | `s`, serializable | at the first read's revision | the keys read are unchanged |
//! | `ss`, serializable snapshot | at the first read's revision | the same, and the keys written are unchanged since that revision |
//!
//! At `s` and `ss` a failed transaction reads the keys for the next attempt.
//!
//! With another `--stm-locker`, each transaction also holds a lock that all clients share.

use super::events::EventStream;
use super::leases::{KIND_GRANT, Sessions};
use super::messages::{
    first_pair_of_range, get, mod_revision_below, mod_revision_equals, put, put_op, range_op,
};
use super::mutex::{lock_by_client, lock_by_service};
use super::preparation::clear;
use super::thread::{LoadClient, Method, PerRoute, ScenarioThread};
use super::{Scenario, ScenarioFuture};
use crate::args::Amount;
use crate::generate::{numbered_key, random_letters, scale_below, seeded_random};
use crate::schedule::ScheduledRequest;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;
use urd_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use urd_proto::v3lockpb::{UnlockRequest, UnlockResponse};

/// Bytes of a key, as in etcd's benchmark tool.
const KEY_SIZE: u32 = 16;
/// The most attempts at one transaction. An attempt fails only if another client's succeeded, so
/// more indicate a server fault.
const ATTEMPTS_MAX: usize = 10_000;

#[derive(Clone, Debug, Args)]
pub(crate) struct StmArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Transaction isolation level
    #[arg(long, default_value = "r")]
    isolation: Isolation,
    /// Number of different keys
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=i64::MAX as u64))]
    keys: u64,
    /// Number of keys that a transaction reads
    #[arg(long, default_value_t = 1)]
    keys_per_txn: u64,
    /// Percentage of its keys that a transaction writes
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(..=100))]
    txn_wr_percent: u64,
    /// Kind of locking around each transaction
    #[arg(long, default_value = "stm")]
    stm_locker: Locker,
    /// Value size in bytes
    #[arg(long, default_value_t = 8)]
    val_size: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Isolation {
    #[value(name = "c")]
    ReadCommitted,
    #[value(name = "r")]
    RepeatableReads,
    #[value(name = "s")]
    Serializable,
    #[value(name = "ss")]
    SerializableSnapshot,
}

impl Isolation {
    /// Whether this isolation level makes all reads of a transaction at the revision of its first
    /// read.
    fn pins_revision(self) -> bool {
        matches!(self, Isolation::Serializable | Isolation::SerializableSnapshot)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Locker {
    /// Isolate transactions by their compares, without a lock
    Stm,
    /// Take a lock with transactions and watches, as etcd's client library does
    LockClient,
    /// Take a lock through the Lock service
    LockRpc,
}

pub(crate) struct Stm {
    args: StmArgs,
    prefix: &'static str,
    lock_prefix: &'static str,
    seed: u64,
    value: Bytes,
}

/// The revisions that one attempt of an STM transaction has read, against which its commit checks
/// for conflicts.
#[derive(Debug, Default)]
struct ReadSet {
    /// The mod revision of each key, in the order of the reads. 0 for a missing key.
    mod_revisions: Vec<i64>,
    /// The store's revision at the first read.
    revision: i64,
}

impl Stm {
    pub(crate) fn new(args: &StmArgs, prefix: &'static str, seed: u64) -> Result<Stm, String> {
        if args.keys_per_txn > args.keys {
            return Err(format!(
                "--keys-per-txn={} must not be more than --keys={}",
                args.keys_per_txn, args.keys
            ));
        }
        let lock_prefix = format!("{prefix}lock/").leak();
        Ok(Stm {
            args: args.clone(),
            prefix,
            lock_prefix,
            seed,
            value: random_letters(seed, args.val_size),
        })
    }

    /// The distinct pseudo-random keys that the benchmark's transaction `number` reads, in order.
    fn keys(&self, number: u64) -> Vec<Bytes> {
        let key_count = self.args.keys_per_txn;
        let seed = seeded_random(self.seed, number);
        let mut chosen = BTreeSet::new();
        let choose = |nth| {
            // Draw a random key. If this transaction already has it, take the next unused one:
            // drawing again could take long.
            let drawn_number = scale_below(seeded_random(seed, nth), self.args.keys);
            let candidates = (0..key_count).map(|step| (drawn_number + step) % self.args.keys);
            let mut unused = candidates.filter(|&key_number| chosen.insert(key_number));
            unused
                .next()
                .map(|it| [self.prefix.as_bytes(), &numbered_key(it, KEY_SIZE)].concat().into())
        };
        (0..key_count).filter_map(choose).collect()
    }

    fn commit_request(&self, keys: &[Bytes], read_set: &ReadSet) -> TxnRequest {
        let isolation = self.args.isolation;
        let written_keys = &keys[..keys.len() * self.args.txn_wr_percent as usize / 100];
        let mut transaction = TxnRequest::default();
        if isolation != Isolation::ReadCommitted {
            let revisions_read = keys.iter().zip(&read_set.mod_revisions);
            transaction.compare.extend(
                revisions_read.map(|(key, &revision)| mod_revision_equals(key.clone(), revision)),
            );
        }
        if isolation == Isolation::SerializableSnapshot {
            let unchanged_since_first_read =
                |key: &Bytes| mod_revision_below(key.clone(), read_set.revision + 1);
            transaction.compare.extend(written_keys.iter().map(unchanged_since_first_read));
        }
        let write = |key: &Bytes| put_op(put(key.clone(), self.value.clone()));
        transaction.success.extend(written_keys.iter().map(write));
        // On a conflict, read all keys in the same transaction, so that the retry need not read
        // them.
        if isolation.pins_revision() {
            transaction.failure.extend(keys.iter().map(|key| range_op(get(key.clone()))));
        }
        transaction
    }

    async fn read_keys(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        keys: &[Bytes],
    ) -> Result<ReadSet, String> {
        let mut read_set = ReadSet::default();
        for (nth, key) in keys.iter().enumerate() {
            let is_pinned = nth > 0 && self.args.isolation.pins_revision();
            let revision = if is_pinned { read_set.revision } else { 0 };
            let request = RangeRequest { revision, serializable: is_pinned, ..get(key.clone()) };
            let (response, _): (RangeResponse, _) =
                thread.call(&client.channel, Method::Range, &request).await?;
            if nth == 0 {
                read_set.revision = response.header.map_or(0, |header| header.revision);
            }
            read_set.mod_revisions.push(response.kvs.first().map_or(0, |pair| pair.mod_revision));
        }
        Ok(read_set)
    }

    async fn transact_with_locker(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        (sessions, streams): (&Sessions, &PerRoute<EventStream>),
        number: u64,
    ) -> Result<Instant, String> {
        let (locker, prefix, channel) = (self.args.stm_locker, self.lock_prefix, &client.channel);
        let key = match locker {
            Locker::Stm => return self.transact(thread, client, number).await,
            Locker::LockClient => {
                lock_by_client(thread, client, streams, prefix, sessions.of(client)).await?
            }
            Locker::LockRpc => {
                lock_by_service(thread, channel, prefix, sessions.of(client)).await?
            }
        };
        let outcome = self.transact(thread, client, number).await;
        let at = if locker == Locker::LockRpc {
            thread
                .call::<_, UnlockResponse>(channel, Method::Unlock, &UnlockRequest { key })
                .await?
                .1
        } else {
            let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
            thread.call::<_, DeleteRangeResponse>(channel, Method::DeleteRange, &delete).await?.1
        };
        outcome.and(Ok(at))
    }

    async fn transact(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        number: u64,
    ) -> Result<Instant, String> {
        let keys = self.keys(number);
        let mut read_at_conflict = None;
        for retries in 0..ATTEMPTS_MAX {
            let read_set = match read_at_conflict.take() {
                Some(read_set) => read_set,
                None => self.read_keys(thread, client, &keys).await?,
            };
            let transaction = self.commit_request(&keys, &read_set);
            let (response, at): (TxnResponse, _) =
                thread.call(&client.channel, Method::Txn, &transaction).await?;
            if response.succeeded {
                thread.add_to_counter("retries", retries as u64);
                return Ok(at);
            }
            if self.args.isolation.pins_revision() {
                read_at_conflict = Some(read_set_after_conflict(&response)?);
            }
        }
        Err(format!("no success in {ATTEMPTS_MAX} attempts"))
    }
}

impl Scenario for Stm {
    fn kinds(&self) -> Vec<&'static str> {
        vec!["stm", KIND_GRANT]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            let mut sessions = Rc::<Sessions>::default();
            if self.args.stm_locker != Locker::Stm {
                clear(&thread, self.lock_prefix).await?;
                sessions = Rc::new(Sessions::open(&thread).await?);
            }
            let (of_clients, streams) = (sessions.clone(), PerRoute::new(&thread));
            thread.begin_load()?;
            let send = async move |thread: &ScenarioThread,
                                   client: &LoadClient,
                                   request: ScheduledRequest| {
                (
                    "stm",
                    self.transact_with_locker(
                        thread,
                        client,
                        (&of_clients, &streams),
                        request.number,
                    )
                    .await,
                )
            };
            thread.run_clients(send).await;
            sessions.close(&thread).await;
            Ok(())
        })
    }
}

/// Takes the current mod revisions from the failure branch of a commit.
fn read_set_after_conflict(response: &TxnResponse) -> Result<ReadSet, String> {
    let revisions = response.responses.iter().map(|response| {
        first_pair_of_range(response).map(|pair| pair.map_or(0, |pair| pair.mod_revision))
    });
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    Ok(ReadSet { mod_revisions: revisions.collect::<Result<_, _>>()?, revision })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{WorkloadArgs, parsed};

    fn stm(line: &str) -> Result<Stm, String> {
        let WorkloadArgs::Stm(args) = parsed(line).workload else { panic!("{line}") };
        Stm::new(&args, "", 1)
    }

    #[test]
    fn keys_of_a_transaction_differ() {
        for (keys, per_txn) in [(1, 1), (5, 5), (1000, 999), (10, 0)] {
            let stm = stm(&format!("stm --keys={keys} --keys-per-txn={per_txn}")).unwrap();
            for number in 0..20 {
                let chosen: BTreeSet<Bytes> = stm.keys(number).into_iter().collect();
                assert_eq!(chosen.len(), per_txn);
            }
        }
    }

    #[test]
    fn conditions_depend_on_the_isolation() {
        // Conditions, writes, and reads of the failure branch.
        for (isolation, expected) in
            [("c", (0, 2, 0)), ("r", (4, 2, 0)), ("s", (4, 2, 4)), ("ss", (6, 2, 4))]
        {
            let stm =
                stm(&format!("stm --isolation={isolation} --keys=9 --keys-per-txn=4")).unwrap();
            let read = ReadSet { mod_revisions: vec![3, 0, 2, 1], revision: 3 };
            let txn = stm.commit_request(&stm.keys(0), &read);
            let counts = (txn.compare.len(), txn.success.len(), txn.failure.len());
            assert_eq!(counts, expected, "{isolation}");
        }
    }

    #[test]
    fn invalid_flags_are_refused() {
        assert!(stm("stm --keys-per-txn=2").err().unwrap().contains("--keys=1"));
    }
}
