//! Finds out whether other members run etcd, for example when none of them has sent a member list.

use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::block_on;
use serde::Deserialize;
use urd_base::url::Url;
use urd_client::{Client, SourceCluster, Timing};
use urd_settings::tls;

/// Timeout of asking peers whether they run etcd. Short, since a new cluster's first start may
/// spend it on peers that are not up.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// A peer's JSON response to `GET /version`.
#[derive(Deserialize)]
pub(crate) struct Versions {
    pub(super) etcdserver: String,
    /// Only Urd sends this field, so a peer without it is etcd.
    urdcluster: Option<u64>,
}

impl Versions {
    pub(crate) fn is_urd(&self) -> bool {
        self.urdcluster.is_some()
    }
}

/// Each peer URL with its response to `GET /version`, or the reason why there is none.
type Responses = Vec<(String, Result<Versions, String>)>;

/// A client of the HTTP pages at peer URLs. Fails if there are none, or if the certificates cannot
/// be loaded.
pub(crate) fn peer_client(endpoints: Vec<Url>, tls: tls::Settings) -> Result<Client, String> {
    if endpoints.is_empty() {
        return Err("there is no peer URL".to_owned());
    }
    let source = SourceCluster {
        endpoints,
        tls,
        login: Default::default(),
        ca_flag: "--peer-trusted-ca-file",
    };
    let timing = Timing { dial_timeout: DIAL_TIMEOUT, ..Timing::default() };
    Client::start_with_timeouts(&source, timing).map_err(|error| error.to_string())
}

/// Asks each of the peer URLs for `/version`.
pub(crate) fn ask_versions(endpoints: Vec<Url>, tls: tls::Settings) -> Result<Responses, String> {
    let client = peer_client(endpoints, tls)?;
    let parse = |page: Bytes| serde_json::from_slice(&page).map_err(|error| error.to_string());
    let pages = block_on(client.get_each("/version"));
    Ok(pages.into_iter().map(|(url, page)| (url, page.and_then(parse))).collect())
}
