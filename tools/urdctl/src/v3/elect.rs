//! `elect`: campaigns until interrupted, or prints the leader of an election.

use std::ffi::OsString;
use std::rc::Rc;

use bytes::Bytes;
use clap::Args;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use urd_proto::mvccpb::KeyValue;
use urd_proto::mvccpb::event::EventType;
use urd_tools::keys::prefix_end;

use super::client::Client;
use super::global::Global;
use super::interrupts::Interrupts;
use super::methods::RANGE;
use super::print::Printer;
use super::queue::{Place, prefix_of};
use super::session::Session;
use super::watching::{Watching, why_canceled};
use super::words::bytes_of;
use crate::failure::Failure;

/// Seconds after which another candidate wins if this client fails.
const TTL: i64 = 60;

/// Campaign with a proposal, or print the leader (-l)
#[derive(Debug, Args)]
#[command(override_usage = "urdctl elect <election-name> [proposal]")]
pub(crate) struct ElectArgs {
    /// `ELECTION [PROPOSAL]`
    #[arg(value_name = "ELECTION")]
    words: Vec<OsString>,
    /// Only print the leader
    #[arg(short, long)]
    listen: bool,
}

pub(crate) async fn run(global: &Global, args: ElectArgs) -> Result<(), Failure> {
    let mut words = args.words.into_iter().map(bytes_of);
    let (name, proposal, more) = (words.next(), words.next(), words.next());
    let (Some(name), None) = (name, more) else {
        return Err(Failure::bad_arguments(
            "elect takes one election name argument and an optional proposal argument",
        ));
    };
    let printer = global.printer()?;
    let client = Rc::new(Client::new(global)?);
    match proposal {
        None if !args.listen => Err(Failure::bad_arguments("no proposal argument but -l not set")),
        None => {
            let mut interrupts = Interrupts::new()?;
            interrupts.unless(observe(&client, printer, &name)).await.unwrap_or(Ok(()))
        }
        Some(_) if args.listen => Err(Failure::bad_arguments("proposal given but -l is set")),
        Some(proposal) => campaign(client, printer, &name, proposal).await,
    }
}

async fn campaign(
    client: Rc<Client>,
    printer: Printer,
    name: &[u8],
    proposal: Bytes,
) -> Result<(), Failure> {
    let mut interrupts = Interrupts::new()?;
    let session = Session::start(Rc::clone(&client), TTL).await?;
    let place = Place::enter(client, &session, name, proposal).await?;
    let result = match interrupts.unless(place.wait()).await {
        None => Err(Failure::error("context canceled")),
        Some(Err(failure)) => Err(failure),
        Some(Ok(own)) => match printer.get(&own) {
            Err(failure) => Err(failure),
            Ok(()) => match interrupts.unless(session.lost()).await {
                None => Ok(()),
                Some(()) => Err(Failure::error("elect: session expired")),
            },
        },
    };
    let left = place.leave().await;
    session.end().await;
    result.and(left)
}

/// Prints the leader and each of its proposals.
async fn observe(client: &Rc<Client>, printer: Printer, name: &[u8]) -> Result<(), Failure> {
    let prefix = prefix_of(name);
    loop {
        let oldest = pb::RangeRequest {
            key: prefix.clone(),
            range_end: prefix_end(&prefix),
            limit: 1,
            sort_order: SortOrder::Ascend.into(),
            sort_target: SortTarget::Create.into(),
            ..Default::default()
        };
        let mut response = client.call(&RANGE, &oldest).await?;
        let revision = response.header.unwrap_or_default().revision;
        let leader = match response.kvs.pop() {
            Some(leader) => leader,
            None => first_put(client, &prefix, revision + 1).await?,
        };
        let shown = |leader: &KeyValue| pb::RangeResponse {
            header: response.header,
            kvs: vec![leader.clone()],
            ..Default::default()
        };
        printer.get(&shown(&leader))?;
        let request = pb::WatchCreateRequest {
            key: leader.key.clone(),
            start_revision: revision.max(leader.mod_revision) + 1,
            ..Default::default()
        };
        let mut watching = Watching::new(Rc::clone(client), request);
        'leads: loop {
            let response = watching.next().await?;
            if response.canceled {
                return Err(Failure::error(why_canceled(&response)));
            }
            for event in &response.events {
                if event.r#type() == EventType::Delete {
                    break 'leads;
                }
                printer.get(&shown(&event.kv.clone().unwrap_or_default()))?;
            }
        }
    }
}

/// Waits for the first candidate.
async fn first_put(client: &Rc<Client>, prefix: &Bytes, from: i64) -> Result<KeyValue, Failure> {
    let request = pb::WatchCreateRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        start_revision: from,
        ..Default::default()
    };
    let mut watching = Watching::new(Rc::clone(client), request);
    loop {
        let response = watching.next().await?;
        if response.canceled {
            return Err(Failure::error(why_canceled(&response)));
        }
        let put = response.events.into_iter().find(|event| event.r#type() == EventType::Put);
        if let Some(kv) = put.and_then(|event| event.kv) {
            return Ok(kv);
        }
    }
}
