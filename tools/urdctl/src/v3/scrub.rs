//! `scrub`: has the members read all their files, one endpoint after the other.

use std::time::Instant;

use clap::Args;
use urd_proto::etcdserverpb::StatusRequest;
use urd_proto::urdpb::ScrubRequest;

use super::client::Client;
use super::endpoint::endpoints;
use super::global::Global;
use super::methods::{SCRUB, STATUS};
use crate::failure::Failure;
use crate::go;
use crate::output::print;

/// Verify all files of a member now, and wait for the result. A member repairs the damage that it finds
#[derive(Debug, Args)]
pub(crate) struct ScrubArgs {
    /// Include all members of the cluster, not only --endpoints
    #[arg(long)]
    cluster: bool,
}

pub(crate) async fn run(global: &Global, args: ScrubArgs) -> Result<(), Failure> {
    global.printer()?;
    let client = Client::new(global)?;
    let mut has_failed = false;
    for endpoint in endpoints(&client, args.cluster).await? {
        let (begin, client) = (Instant::now(), client.only(&endpoint)?);
        // Check with a status request that the member responds, because the scrub request has no timeout.
        let done = match client.call(&STATUS, &StatusRequest {}).await {
            Ok(_) => client.call_within(None, &SCRUB, &ScrubRequest {}).await,
            Err(failure) => Err(failure),
        };
        let took = go::GoDuration(begin.elapsed());
        has_failed |= !done.as_ref().is_ok_and(|response| response.damage.is_empty());
        match done {
            Ok(response) if response.damage.is_empty() => print(format!(
                "{endpoint} has no damage: read {} bytes in {took}\n",
                response.bytes
            ))?,
            Ok(response) => print(format!("{endpoint} is damaged: {}\n", response.damage))?,
            Err(failure) => eprintln!("cannot scrub {endpoint}: {failure}"),
        }
    }
    if has_failed { Err(Failure::silent(1)) } else { Ok(()) }
}
