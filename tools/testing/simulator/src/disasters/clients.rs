//! Clients that put new keys, read all keys, and update one key by compare-and-swap. They keep what
//! they have seen through every recovery.

use std::collections::BTreeSet;

use bytes::Bytes;
use urd_base::history::ClusterHistory;
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::response_op::Response;
use urd_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use urd_store::CommandResponse;
use urd_store::command::Command;

use super::checks::{Check, Violation};
use super::site::{DisasterSite, MachineState, SeenVersion, SentCall};
use super::watchers::all_keys;
use crate::calls::{CallId, ClientCall, ClientReply};

/// The key of the compare-and-swap clients.
const SWAPPED: Bytes = Bytes::from_static(b"swapped");

/// Now and then a client sends a request to `machine`.
pub(super) fn call(site: &mut DisasterSite, machine: usize) {
    let MachineState::Running(running) = &mut site.machines[machine].state else { return };
    let value = Bytes::from(format!("{:x}", site.rng.u64(..)));
    let (call, sent) = match site.rng.u32(..16) {
        0 if site.has_writers => {
            let put = PutRequest { key: value.clone(), value: value.clone(), ..Default::default() };
            (ClientCall::Write(Command::Put(put)), SentCall::Put(value))
        }
        1 | 2 if site.has_writers => {
            let client = site.rng.usize(..site.swappers.len());
            let seen = site.swappers[client].clone();
            // A revision of a lost history can only match once the member has reached it again, so
            // all clients but the first wait for that.
            let revision = running.process.view.revision().0;
            if client > 0 && seen.as_ref().is_some_and(|it| it.mod_revision > revision) {
                return;
            }
            let txn = swap(seen.as_ref().map_or(0, |it| it.mod_revision), value.clone());
            (ClientCall::Write(Command::Txn(txn)), SentCall::Swap { client, seen, value })
        }
        3 => (ClientCall::Read(all_keys()), SentCall::Read { sent_at: site.now }),
        _ => return,
    };
    let id = site.now * 10 + machine as u64;
    running.calls.insert(id, sent);
    running.process.call(id, "", call);
}

/// Writes `value` if the key is still at `mod_revision`, and reads the key otherwise.
fn swap(mod_revision: i64, value: Bytes) -> TxnRequest {
    let compare = Compare {
        key: SWAPPED,
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Compare::default()
    };
    let put = PutRequest { key: SWAPPED, value, prev_kv: true, ..PutRequest::default() };
    let range = RangeRequest { key: SWAPPED, ..RangeRequest::default() };
    TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        failure: vec![RequestOp { request: Some(Request::RequestRange(range)) }],
    }
}

pub(super) fn end_call(
    site: &mut DisasterSite,
    machine: usize,
    call: CallId,
    reply: ClientReply,
) -> Result<(), Violation> {
    let MachineState::Running(running) = &mut site.machines[machine].state else { return Ok(()) };
    let sent = running.calls.remove(&call);
    let (Some(sent), ClientReply::Written(_) | ClientReply::Read(_)) = (sent, &reply) else {
        return Ok(());
    };
    let Some(history) = running.process.view.members().history().cloned() else {
        return site
            .checks
            .fail(Check::Durability, "a cluster without a history serves".to_owned());
    };
    site.checks.serve(history.timeline, site.now)?;
    match (sent, reply) {
        (SentCall::Put(key), ClientReply::Written(CommandResponse::Put(response))) => {
            site.checks.timelines.get_mut(history.timeline).writes.push((site.now, key.clone()));
            site.count("acknowledged writes");
            site.checks.acknowledge(&history, revision(response.header), key)
        }
        (
            SentCall::Swap { client, seen, value },
            ClientReply::Written(CommandResponse::Txn(it)),
        ) => {
            site.swappers[client] = end_swap(site, history, seen, value, it)?;
            Ok(())
        }
        (SentCall::Read { sent_at }, ClientReply::Read(response)) => {
            running.read_at = Some(site.now);
            let revision = revision(response.header);
            for watcher in &mut site.watchers {
                watcher.list(&history, revision, &response.kvs);
            }
            let found: BTreeSet<Bytes> = response.kvs.into_iter().map(|pair| pair.key).collect();
            site.checks.read(history.timeline, sent_at, &found)
        }
        (_, reply) => unreachable!("{reply:?} is the response to another kind of call"),
    }
}

/// Checks the `response` to a swap of `seen` for `value`. Returns what the client has seen now.
fn end_swap(
    site: &mut DisasterSite,
    history: ClusterHistory,
    seen: Option<SeenVersion>,
    value: Bytes,
    mut response: TxnResponse,
) -> Result<Option<SeenVersion>, Violation> {
    let seen = seen.filter(|seen| seen.history.origin == history.origin);
    if seen.as_ref().is_some_and(|seen| seen.history.timeline != history.timeline) {
        site.count("compares with a revision of another timeline");
    }
    let replaced = match response.responses.pop().and_then(|it| it.response) {
        Some(Response::ResponsePut(put)) => put.prev_kv.map(|pair| pair.value),
        Some(Response::ResponseRange(mut range)) => {
            return Ok(range.kvs.pop().map(|pair| SeenVersion {
                mod_revision: pair.mod_revision,
                value: pair.value,
                history,
            }));
        }
        other => unreachable!("a swap does not respond with {other:?}"),
    };
    if let Some(seen) = seen
        && replaced.as_ref() != Some(&seen.value)
        && ![&seen.history, &history].iter().any(|it| site.checks.timelines.may_have_forked(it))
    {
        let SeenVersion { mod_revision, value, .. } = seen;
        let text = format!("a compare with {value:?} at {mod_revision} has matched {replaced:?}");
        site.checks.fail(Check::Compare, text)?;
    }
    let mod_revision = revision(response.header);
    site.checks.acknowledge(&history, mod_revision, value.clone())?;
    Ok(Some(SeenVersion { mod_revision, value, history }))
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.expect("a response has a header").revision
}

/// Lets each watcher visit the member on `machine`.
pub(super) fn watch(site: &mut DisasterSite, machine: usize) -> Result<(), Violation> {
    for nth in 0..site.watchers.len() {
        let DisasterSite { machines, watchers, checks, rng, now, .. } = site;
        let Some(process) = machines[machine].process_mut() else { break };
        if let Some(event) = watchers[nth].visit(machine, process, checks, *now, rng)? {
            site.count(event);
        }
    }
    Ok(())
}
