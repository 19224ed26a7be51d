//! The checks after the last fault: equal data on all members, and no broken guarantee.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use urd_checkers::history::{
    ClientOperation, ClientOutcome, ClientRequest, ClientResponse, EventTimeline,
};
use urd_checkers::watching::ExpectedEvents;
use urd_checkers::{Violation, leases as lease_checker, linearizability, watching};
use urd_proto::etcdserverpb::RangeRequest;
use urd_proto::mvccpb::Event;
use urd_runtime::Timer;
use urd_tools::member::name;

use crate::cluster::{Cluster, POLL_INTERVAL, SETTLE_TIMEOUT};
use crate::connection::ClientConnection;
use crate::leases;
use crate::record::{Collected, Record};

/// The number of the client that reads in the end.
const CLIENT: u32 = 2_000;
/// Length of values in a written history.
const SHOWN_BYTES: usize = 64;

/// Waits until all leases have expired and all members and the first watcher have the same
/// revision. Then compares the members' data.
pub(crate) async fn settle(cluster: &mut Cluster, record: &Arc<Record>) -> Result<(), String> {
    let mut connection = ClientConnection::new(&cluster.endpoints, 0);
    wait_for_leases(&mut connection, record).await?;
    let revision = read_everything(&mut connection, record).await?;
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while record.last_revision() < revision {
        if Instant::now() >= deadline {
            return Err(format!(
                "the first watcher stays at revision {}, a read had {revision}",
                record.last_revision()
            ));
        }
        Timer::new(POLL_INTERVAL).await;
    }
    compare_hashes(cluster, revision).await
}

/// Without keepalives all leases expire, and their keys are deleted.
async fn wait_for_leases(connection: &mut ClientConnection, record: &Record) -> Result<(), String> {
    let key = leases::PREFIX.into();
    let range_end = leases::PREFIX_END.into();
    let range = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let answer = connection.ask(record, CLIENT, ClientRequest::Range(range.clone())).await;
        if let Some(ClientOutcome::Done(ClientResponse::Range(response))) = &answer
            && response.count == 0
        {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(format!("leases do not end: {answer:?}"));
        }
        Timer::new(POLL_INTERVAL).await;
    }
}

/// Reads all keys. Returns the revision.
async fn read_everything(
    connection: &mut ClientConnection,
    record: &Record,
) -> Result<i64, String> {
    let all = Bytes::from_static(&[0]);
    let range = RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() };
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        match connection.ask(record, CLIENT, ClientRequest::Range(range.clone())).await {
            Some(ClientOutcome::Done(response)) => return Ok(response.revision()),
            answer if Instant::now() >= deadline => {
                return Err(format!("no last read: {answer:?}"));
            }
            _ => {
                Timer::new(POLL_INTERVAL).await;
            }
        }
    }
}

/// Compares HashKV of all members at one revision.
async fn compare_hashes(cluster: &Cluster, revision: i64) -> Result<(), String> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let mut hashes = Vec::new();
        let mut missing = Vec::new();
        for nth in 0..cluster.members.len() {
            match cluster.hash(nth, revision).await {
                Ok(hash) => hashes.push((hash.compact_revision, hash.hash)),
                Err(error) => missing.push(format!("{}: {error}", name(nth))),
            }
        }
        // A member may also be late with a compaction.
        let comparable = hashes.iter().all(|(compacted, _)| *compacted == hashes[0].0);
        if missing.is_empty() && comparable {
            if hashes.iter().all(|hash| *hash == hashes[0]) {
                println!("all members have HashKV {:08x} at revision {revision}", hashes[0].1);
                return Ok(());
            }
            return Err(format!("members differ at {revision}: (compacted, hash) {hashes:?}"));
        }
        if Instant::now() >= deadline {
            return Err(format!("no hashes to compare: {hashes:?} {missing:?}"));
        }
        Timer::new(POLL_INTERVAL).await;
    }
}

/// Runs all checkers. Writes the history to a file if one finds an error.
pub(crate) fn judge(mut collected: Collected, seed: u64) -> Result<(), String> {
    let begun = Instant::now();
    match check(&collected) {
        Ok(text) => {
            println!("{text}; checked in {:.1} s", begun.elapsed().as_secs_f64());
            Ok(())
        }
        Err(violation) => {
            // Printed before the history, which may be long.
            println!("WRONG: {violation}");
            let file = format!("torture-{seed}.history");
            let written = write_out(&file, &mut collected, &violation);
            let written = match written {
                Ok(()) => format!("the history stands in {file}"),
                Err(error) => format!("the history could not be written to {file}: {error}"),
            };
            Err(format!("{violation}\n{written}"))
        }
    }
}

fn check(collected: &Collected) -> Result<String, Violation> {
    let timeline = EventTimeline::of_events(collected.events.iter().cloned())?;
    let summary = linearizability::check(&collected.operations, &timeline)?;
    let compactions = collected.operations.iter().filter_map(|operation| match operation.request {
        ClientRequest::Compaction(compaction) => Some(compaction.revision),
        _ => None,
    });
    let truth = ExpectedEvents::new(&timeline, compactions.max().unwrap_or(0));
    watching::check(&collected.watches, &truth)?;
    let seen = collected.seen();
    lease_checker::check(&collected.leases, &timeline, |revision| seen.get(&revision).copied())?;
    let faults = collected.faults.len();
    let watched = collected.watches.iter().flat_map(|watch| &watch.responses);
    let watched: usize = watched.map(|(_, response)| response.events.len()).sum();
    Ok(format!(
        "right: {} revisions, {summary:?}, {} watch streams with {watched} events, {} leases, {faults} notes of faults",
        timeline.last(),
        collected.watches.len(),
        collected.leases.len(),
    ))
}

fn write_out(file: &str, collected: &mut Collected, violation: &Violation) -> io::Result<()> {
    let mut out = BufWriter::new(File::create(file)?);
    writeln!(out, "{violation}\n\nFaults:")?;
    for (at, fault) in &collected.faults {
        writeln!(out, "{:.3} ms: {fault}", *at as f64 / 1e6)?;
    }
    writeln!(out, "\nOperations:")?;
    for (nth, operation) in collected.operations.iter_mut().enumerate() {
        shorten(operation);
        let request = &operation.request;
        let answer = &operation.answer;
        writeln!(out, "{nth}: {operation}\n    {request:?}\n    {answer:?}")?;
    }
    writeln!(out, "\nEvents:")?;
    for event in &mut collected.events {
        shorten_event(event);
        writeln!(out, "{event:?}")?;
    }
    writeln!(out, "\nWatches:")?;
    for watch in &mut collected.watches {
        let responses = watch.responses.iter_mut();
        responses.flat_map(|(_, response)| &mut response.events).for_each(shorten_event);
        writeln!(out, "{watch:?}")?;
    }
    writeln!(out, "\nLeases:")?;
    for lease in &collected.leases {
        writeln!(out, "{lease:?}")?;
    }
    out.flush()
}

/// Shortens large values.
fn shorten(operation: &mut ClientOperation) {
    if let ClientRequest::Put(put) = &mut operation.request {
        put.value.truncate(SHOWN_BYTES);
    }
    if let ClientOutcome::Done(response) = &mut operation.answer {
        response.for_each_key_value(&mut |kv| kv.value.truncate(SHOWN_BYTES));
    }
}

fn shorten_event(event: &mut Event) {
    for kv in event.kv.iter_mut().chain(&mut event.prev_kv) {
        kv.value.truncate(SHOWN_BYTES);
    }
}
