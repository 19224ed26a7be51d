//! Finds out whether the other members in `--initial-cluster` are etcd, after none of them has sent a list of members.

use std::time::Duration;

use futures_lite::future::block_on;
use serde::Deserialize;
use urd_base::url::Url;
use urd_client::tls::Identity;
use urd_client::{Client, Source, Timing};

use crate::server::error::RunError;
use crate::system::stop::Stop;

/// Timeout of asking peers whether they run etcd. Short, since a new cluster's first start may spend it on peers that are not up.
const PATIENCE: Duration = Duration::from_secs(1);

/// A peer's JSON response to `GET /version`.
#[derive(Deserialize)]
struct Versions {
    etcdserver: String,
    /// Only Urd sends this field, so a peer without it is etcd.
    urdcluster: Option<u64>,
}

/// Asks each of the peer URLs for `/version`. Returns the URL and the version of the first peer that is etcd.
///
/// # Errors
/// A signal ended the start.
pub(super) fn find(
    endpoints: Vec<Url>,
    identity: &Identity,
    stop: &Stop,
) -> Result<Option<(String, String)>, RunError> {
    if endpoints.is_empty() {
        return Ok(None);
    }
    let tls = identity.settings().clone();
    let source = Source { endpoints, tls, login: None, ca_flag: "--peer-trusted-ca-file" };
    let request = move || {
        let timing = Timing { dial_timeout: PATIENCE, ..Timing::default() };
        let client = Client::start_timed(&source, timing).ok()?;
        block_on(client.get_each("/version")).into_iter().find_map(|(url, page)| {
            let versions: Versions = serde_json::from_slice(&page.ok()?).ok()?;
            versions.urdcluster.is_none().then_some((url, versions.etcdserver))
        })
    };
    Ok(stop.unless_set(2 * PATIENCE, request)?.flatten())
}
