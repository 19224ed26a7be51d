//! Compares the store with a model after random requests, in everything that clients can see.

use std::task::Poll;

use bytes::BytesMut;
use fastrand::Rng;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::ids::{LeaseId, Revision};
use urd_base::limits::TXN_OPS_DEFAULT;
use urd_proto::etcdserverpb::response_op::Response as Operation;
use urd_proto::etcdserverpb::{AlarmType, RangeRequest, RangeResponse, ResponseHeader, TxnRequest};

use super::generator::Generator;
use super::oracle::Oracle;
use super::{Feed, assert_sound};
use crate::command::Command;
use crate::lease::Lease;
use crate::{
    CommandOutcome, CommandResponse, LargeRead, RangeScan, RangeStep, ResponseDraft, TxnRead, View,
    has_writes, validate,
};

const COMMANDS: usize = 400;
const RANGES_EACH: usize = 6;

/// Reads a range in slices of `budget` bytes, and joins them as the api does.
pub(super) fn range_in_slices(
    view: &View,
    request: &RangeRequest,
    budget: usize,
) -> Result<RangeResponse, Rejected> {
    let mut scan = RangeScan::new(view.clone(), request).unwrap()?;
    let mut encoded = BytesMut::new();
    let tail = loop {
        if let RangeStep::Done(tail) = scan.step(budget, &mut encoded).unwrap() {
            break tail;
        }
    };
    let kvs = RangeResponse::decode(encoded.freeze()).expect("own bytes").kvs;
    let mut response =
        view.range(&RangeRequest { count_only: true, ..request.clone() }).unwrap()?;
    assert_eq!(response.header.map(|header| header.revision), Some(tail.revision.0));
    response.kvs = kvs;
    response.more = tail.more;
    response.count = tail.count;
    Ok(response)
}

/// Decodes a large response, after measuring it in slices of `budget` bytes and encoding it in
/// parts of random size.
fn in_parts<M: Message + Default>(
    mut read: LargeRead,
    header: ResponseHeader,
    budget: usize,
    rng: &mut Rng,
) -> M {
    while !read.measure(budget).unwrap() {}
    let mut message = read.into_message(header);
    let length = message.left();
    let mut encoded = BytesMut::new();
    while message.left() > 0 {
        encoded.extend_from_slice(&message.part(rng.usize(1..5000)).unwrap());
    }
    assert_eq!(encoded.len() as u64, length);
    let decoded = M::decode(encoded.freeze()).expect("own bytes");
    assert_eq!(decoded.encoded_len() as u64, length);
    decoded
}

/// Reads a range that is found to be large after some slices of `budget` bytes.
pub(super) fn range_in_parts(
    view: &View,
    request: &RangeRequest,
    budget: usize,
    rng: &mut Rng,
) -> Result<RangeResponse, Rejected> {
    let mut scan = RangeScan::new(view.clone(), request).unwrap()?;
    let mut begun = BytesMut::new();
    for _ in 0..rng.usize(..12) {
        if let RangeStep::Done(_) = scan.step(budget, &mut begun).unwrap() {
            return view.range(request).unwrap();
        }
    }
    let header = ResponseHeader { revision: 7, raft_term: 9, ..ResponseHeader::default() };
    let response: RangeResponse =
        in_parts(LargeRead::range(scan, begun.freeze()), header, budget, rng);
    assert_eq!(response.header.map(|header| (header.revision, header.raft_term)), Some((7, 9)));
    Ok(RangeResponse { header: view.range(request).unwrap()?.header, ..response })
}

/// Reads the key-values of a draft as the api does: at once if `budget` suffices, else in parts.
pub(super) fn complete(
    view: &View,
    draft: ResponseDraft,
    budget: usize,
    rng: &mut Rng,
) -> CommandResponse {
    let draft = match draft.complete(view, budget).unwrap() {
        Ok(response) => return response,
        Err(draft) => draft,
    };
    let header = ResponseHeader { revision: draft.revision().0, ..ResponseHeader::default() };
    let read = LargeRead::draft(view.clone(), draft.clone());
    match draft.response() {
        Operation::ResponsePut(_) => CommandResponse::Put(in_parts(read, header, budget, rng)),
        Operation::ResponseDeleteRange(_) => {
            CommandResponse::DeleteRange(in_parts(read, header, budget, rng))
        }
        _ => CommandResponse::Txn(in_parts(read, header, budget, rng)),
    }
}

fn txn_in_slices(
    view: &View,
    request: &TxnRequest,
    budget: usize,
    rng: &mut Rng,
) -> CommandOutcome {
    let mut read = TxnRead::new(view.clone(), request.clone());
    loop {
        if let Poll::Ready(draft) = read.step(budget).unwrap() {
            return Ok(complete(view, draft?, budget, rng));
        }
    }
}

/// Applies a command in slices of random size, and reads its key-values afterwards.
fn apply_sliced(feed: &mut Feed, command: &Command, rng: &mut Rng) -> CommandOutcome {
    let mut any_work = || [1, 700, 5000, usize::MAX][rng.usize(..4)];
    let work = any_work();
    let budget = any_work() - 1;
    Ok(match feed.apply_in_slices(&[command], work, |_| {}).remove(0)? {
        CommandResponse::Draft(draft) => complete(&feed.view(), *draft, budget, rng),
        whole => whole,
    })
}

/// All leases with their attached keys, read a few at a time.
fn leases(view: &View) -> Vec<(i64, Lease, Vec<Vec<u8>>)> {
    let mut leases = Vec::new();
    let mut from = Some(LeaseId(i64::MIN));
    while let Some(id) = from {
        from =
            view.for_each_lease(id, 2, |id, lease| leases.push((id.0, lease, Vec::new()))).unwrap();
    }
    for (id, lease, keys) in &mut leases {
        assert_eq!(view.lease(LeaseId(*id)).unwrap(), Some(*lease));
        let mut from = Some(Vec::new());
        while let Some(key) = from {
            from = view
                .for_each_attached(LeaseId(*id), &key, 20, |key| keys.push(key.to_vec()))
                .unwrap();
        }
        assert_eq!(view.count_attached(LeaseId(*id), 3).unwrap(), keys.len().min(3));
    }
    leases
}

fn is_valid(command: &Command) -> bool {
    match command {
        Command::Put(request) => validate::put(request).is_ok(),
        Command::DeleteRange(request) => validate::delete_range(request).is_ok(),
        Command::Txn(request) => validate::txn(request, TXN_OPS_DEFAULT).is_ok(),
        Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseCheckpoints(_)
        | Command::LeaseExpiry(_)
        | Command::Alarm(_)
        | Command::Compaction(_) => true,
        _ => unreachable!("the generator makes no members"),
    }
}

/// With `compresses`, about half of the long values are compressed before they are applied.
fn run(seed: u64, compresses: bool) {
    let mut generator = Generator::new(seed);
    let mut feed = if seed.is_multiple_of(3) { Feed::new() } else { Feed::upgraded() };
    let mut oracle = Oracle::new();
    for step in 0..COMMANDS {
        let at = format!("seed {seed}, step {step}");
        let command = generator.command(oracle.revision(), feed.index.0);
        if !is_valid(&command) {
            continue;
        }
        let before = feed.store.view();
        let expected = oracle.apply(&command);
        let compressed =
            if compresses && generator.rng().bool() { command.compressed() } else { None };
        let outcome =
            apply_sliced(&mut feed, compressed.as_ref().unwrap_or(&command), generator.rng());
        assert_eq!(outcome, expected, "{at}: {command:?}");
        if let Command::Txn(request) = &command
            && !has_writes(request)
            // As a request in the log it may be rejected; as a read it never is.
            && expected != Err(Rejected::Corrupt)
        {
            for budget in [usize::MAX, 100, 1] {
                let read = txn_in_slices(&before, request, budget, generator.rng());
                assert_eq!(read, expected, "{at}, {budget}: {request:?}");
            }
        }
        // Background work must not change any result.
        if generator.rng().bool() {
            feed.store.run_compaction();
        }
        let view = feed.view();
        assert_eq!(view.revision().0, oracle.revision(), "{at}");
        assert_eq!(view.compacted().0, oracle.compacted(), "{at}");
        assert_eq!(view.alarms(AlarmType::None), oracle.alarms(AlarmType::None), "{at}");
        assert_eq!(leases(&view), oracle.leases(), "{at}: {command:?}");
        for _ in 0..RANGES_EACH {
            let request = generator.range(oracle.revision());
            let budget = generator.rng().usize(0..200);
            let expected = oracle.range(&request);
            assert_eq!(view.range(&request).unwrap(), expected, "{at}: {request:?}");
            let sliced = range_in_slices(&view, &request, budget);
            assert_eq!(sliced, expected, "{at}, budget {budget}: {request:?}");
            let parts = range_in_parts(&view, &request, budget, generator.rng());
            assert_eq!(parts, expected, "{at}, budget {budget}: {request:?}");
        }
        let revision = generator.rng().i64(-1..=oracle.revision() + 1);
        assert_eq!(
            view.hash_kv(Revision(revision)).unwrap(),
            oracle.hash_kv(revision),
            "{at}: hash {revision}"
        );
        if step % 16 == 0 {
            assert_sound(&view);
        }
    }
    feed.finish();
}

#[test]
fn random_histories_agree_with_the_model() {
    for seed in 0..12 {
        run(seed, false);
    }
}

#[test]
fn compressed_values_change_nothing_that_clients_see() {
    for seed in 0..12 {
        run(seed, true);
    }
}

/// The same entries give the same outcomes and hashes, regardless of background work.
#[test]
fn the_same_log_gives_the_same_state() {
    for seed in 100..104 {
        let mut generator = Generator::new(seed);
        let mut eager = Feed::upgraded();
        let mut lazy = Feed::upgraded();
        for step in 0..COMMANDS {
            let newest = eager.store.view().revision().0;
            let command = generator.command(newest, eager.index.0);
            if !is_valid(&command) {
                continue;
            }
            assert_eq!(eager.apply(&command), lazy.apply(&command), "seed {seed}, step {step}");
            while !eager.store.run_compaction() {}
            eager.store.publish();
        }
        let eager_view = eager.view();
        let lazy_view = lazy.view();
        for revision in lazy_view.compacted().0.max(1)..=lazy_view.revision().0 {
            assert_eq!(
                eager_view.hash_kv(Revision(revision)).unwrap(),
                lazy_view.hash_kv(Revision(revision)).unwrap(),
                "seed {seed}, revision {revision}"
            );
        }
        assert!(eager.store.statistics().records <= lazy.store.statistics().records);
        eager.finish();
        lazy.finish();
    }
}
