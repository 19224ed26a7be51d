//! Decides which write gives a key the wanted state, shows all of them, and asks.
//!
//! The plan has the values that it will put. So a compaction does no harm once the plan is made.

use std::collections::HashMap;
use std::io::BufRead;

use bytes::Bytes;
use clap::Args;
use urd_base::ids::LeaseId;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::mvccpb::KeyValue;

use super::write::Writes;
use crate::failure::{Failure, succeed_or_exit};
use crate::output::print_report;
use crate::v3::client::Client;
use crate::v3::history::quote;
use crate::v3::methods::LEASE_TIME_TO_LIVE;
use crate::v3::print::Printer;

const LEASES_CACHED_MAX: usize = 100_000;
const PRINT_BYTES: usize = 64 << 10;

#[derive(Debug, Args)]
pub(super) struct PlanArgs {
    /// Also restore keys whose lease has expired or was revoked. They get no lease, and never
    /// expire
    #[arg(long)]
    without_ended_leases: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(super) yes: bool,
}

pub(super) struct Plan<'a> {
    client: &'a Client,
    printer: Printer,
    args: PlanArgs,
    writes: Writes,
    skipped: u64,
    unprinted: String,
    has_ended_by_lease: HashMap<i64, bool>,
}

pub(super) fn are_equal(one: Option<&KeyValue>, other: Option<&KeyValue>) -> bool {
    one.map(|it| (&it.value, it.lease)) == other.map(|it| (&it.value, it.lease))
}

/// 0 for a key that is absent.
pub(super) fn mod_revision(pair: Option<&KeyValue>) -> i64 {
    pair.map_or(0, |pair| pair.mod_revision)
}

pub(super) fn describe(value: &str, lease: i64) -> String {
    if lease == 0 { format!("({value})") } else { format!("({value}, lease {})", LeaseId(lease)) }
}

impl<'a> Plan<'a> {
    pub(super) fn new(client: &'a Client, printer: Printer, args: PlanArgs) -> Plan<'a> {
        let (writes, unprinted, has_ended_by_lease) = Default::default();
        Plan { client, printer, args, writes, skipped: 0, unprinted, has_ended_by_lease }
    }

    /// Plans to change `key` from `current` to `wanted`. With a `conflict`, it only reports that.
    pub(super) async fn add(
        &mut self,
        key: &[u8],
        mut wanted: Option<KeyValue>,
        current: Option<KeyValue>,
        conflict: Option<&str>,
    ) -> Result<(), Failure> {
        if !are_equal(wanted.as_ref(), current.as_ref())
            && let Some(wanted) = &mut wanted
            && self.has_ended(wanted.lease).await?
        {
            // It may be a lock or a registration of a dead client.
            if !self.args.without_ended_leases {
                return self.skip(
                    key,
                    "its lease has ended; --without-ended-leases puts it back for good",
                );
            }
            wanted.lease = 0;
        }
        if are_equal(wanted.as_ref(), current.as_ref()) {
            return Ok(());
        } else if let Some(conflict) = conflict {
            return self.skip(key, &format!("{conflict}; --overwrite discards that"));
        }
        // A slice would keep its whole page in memory.
        let (quoted, key) = (quote(self.printer, key), Bytes::copy_from_slice(key));
        let revision = mod_revision(current.as_ref());
        let (line, request) = match wanted {
            None => (
                format!("delete {quoted}"),
                Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key: key.clone(),
                    ..Default::default()
                }),
            ),
            Some(KeyValue { value, lease, .. }) => {
                let verb = if current.is_some() { "update" } else { "create" };
                let details = describe(&format!("{} bytes", value.len()), lease);
                let value = Bytes::copy_from_slice(&value);
                let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
                (format!("{verb} {quoted} {details}"), Request::RequestPut(put))
            }
        };
        self.unprinted += &match revision {
            0 => format!("{line}\n"),
            _ => format!("{line}, last changed in revision {revision}\n"),
        };
        if self.unprinted.len() >= PRINT_BYTES {
            self.print()?;
        }
        self.writes.push(key, revision, request)
    }

    /// Asks "`verb` these 5 keys`goal`?", and fails unless the user agrees.
    pub(super) async fn confirm(&mut self, verb: &str, goal: &str) -> Result<(), Failure> {
        self.print()?;
        let planned = self.writes.count();
        if planned == 0
            || self.args.yes
            || ask(&format!("{verb} these {planned} keys{goal}?")).await
        {
            return Ok(());
        }
        Err(Failure::error("nothing was changed: answer yes, or add --yes"))
    }

    /// Writes the keys except those that `has_changed`, and prints "`past` 5 of 5 keys`goal`".
    pub(super) async fn carry_out(
        self,
        past: &str,
        goal: &str,
        has_changed: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Failure> {
        // An error is returned only after the summary, since earlier transactions may have succeeded.
        let (mut written, total) = (0, self.writes.count() + self.skipped);
        let outcome = self.writes.send(self.client, self.printer, &has_changed, &mut written).await;
        print_report(format!("{past} {written} of {total} keys{goal}\n"))?;
        outcome?;
        succeed_or_exit(written == total, 1)
    }

    fn print(&mut self) -> Result<(), Failure> {
        print_report(std::mem::take(&mut self.unprinted))
    }

    fn skip(&mut self, key: &[u8], reason: &str) -> Result<(), Failure> {
        self.print()?;
        eprintln!("skip {}: {reason}", quote(self.printer, key));
        self.skipped += 1;
        Ok(())
    }

    async fn has_ended(&mut self, id: i64) -> Result<bool, Failure> {
        if id != 0 && !self.has_ended_by_lease.contains_key(&id) {
            if self.has_ended_by_lease.len() >= LEASES_CACHED_MAX {
                self.has_ended_by_lease.clear();
            }
            let request = pb::LeaseTimeToLiveRequest { id, keys: false };
            // The server reports an expired or revoked lease with a negative TTL.
            let ttl = self.client.call(&LEASE_TIME_TO_LIVE, &request).await?.ttl;
            self.has_ended_by_lease.insert(id, ttl < 0);
        }
        Ok(self.has_ended_by_lease.get(&id) == Some(&true))
    }
}

async fn ask(question: &str) -> bool {
    eprintln!("{question} [yes/no]");
    let answer = tokio::task::spawn_blocking(|| std::io::stdin().lock().lines().next()?.ok()).await;
    answer.ok().flatten().is_some_and(|line| ["y", "yes"].contains(&&*line.trim().to_lowercase()))
}
