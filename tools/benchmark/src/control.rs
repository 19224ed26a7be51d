//! Requests beside the load: login, members, status, compaction and hash.

use std::time::{Duration, Instant};
use urd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, HashKvRequest, HashKvResponse, MemberListRequest,
    MemberListResponse, RangeRequest, RangeResponse,
};
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::login::SharedLogin;
use urd_tools::grpc::unary::{UnaryError, call};
use urd_tools::login::ClientCredentials;
use urd_tools::members;
use urd_tools::tls::ClientTls;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const COMPACT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of HashKV, which takes long over many keys.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);

/// Logs in at the first endpoint that responds.
pub(crate) async fn log_in(
    endpoints: &[Endpoint],
    credentials: ClientCredentials,
    timeout: Duration,
) -> Result<SharedLogin, String> {
    let mut reasons = String::new();
    for endpoint in endpoints {
        let login = match endpoint.dial(&[], timeout) {
            Ok(dial) => SharedLogin::new(&dial, credentials.clone()).await,
            Err(error) => Err(error.into()),
        };
        match login {
            Ok(login) => return Ok(login),
            Err(error @ UnaryError::Call(_)) => return Err(format!("--user: {error}")),
            Err(error) => reasons += &format!("\n{error}"),
        }
    }
    Err(format!("--user: no endpoint responds{reasons}"))
}

/// Returns the leader's endpoint, and the endpoints of all members. Endpoints in `given` come first, because the client URLs from
/// MemberList may be unreachable from here.
pub(crate) async fn leader(
    given: &[Endpoint],
    tls: &ClientTls,
) -> Result<(Endpoint, Vec<Endpoint>), String> {
    let mut responses = members::statuses(given, STATUS_TIMEOUT).await;
    let Some(asked) = responses.iter().position(Result::is_ok).map(|nth| &given[nth]) else {
        return Err(format!("--target-leader: no endpoint responds{}", errors(&responses)));
    };
    let path = "/etcdserverpb.Cluster/MemberList";
    let request = MemberListRequest::default();
    let list = call::<_, MemberListResponse>(asked, path, &request, STATUS_TIMEOUT).await;
    let mut all = given.to_vec();
    let urls = list.iter().flat_map(|list| &list.members).flat_map(|member| &member.client_ur_ls);
    for endpoint in urls.filter_map(|url| asked.of_member(url, tls)) {
        if all.iter().all(|known| known.authority != endpoint.authority) {
            all.push(endpoint);
        }
    }
    let find =
        |responses: &[Result<_, _>]| members::leader(responses.iter().map(|it| it.as_ref().ok()));
    if find(&responses).is_none() {
        responses.extend(members::statuses(&all[given.len()..], STATUS_TIMEOUT).await);
    }
    match find(&responses) {
        Some(nth) => Ok((all[nth].clone(), all)),
        None => {
            let tried: Vec<&str> = all.iter().map(|endpoint| &*endpoint.authority).collect();
            let tried = tried.join(", ");
            let errors = errors(&[list]) + &errors(&responses);
            Err(format!("--target-leader: no leader responds at {tried}{errors}"))
        }
    }
}

/// Joins the errors in `responses` to a text with one line for each.
fn errors<T>(responses: &[Result<T, UnaryError>]) -> String {
    let errors = responses.iter().filter_map(|response| response.as_ref().err());
    errors.map(|error| format!("\n{error}")).collect()
}

/// The `endpoints` that respond. Fails if there are none.
pub(crate) async fn reachable(endpoints: &[Endpoint]) -> Result<Vec<Endpoint>, String> {
    let responses = members::statuses(endpoints, STATUS_TIMEOUT).await;
    let reachable = endpoints.iter().zip(&responses).filter(|(_, response)| response.is_ok());
    let reachable: Vec<Endpoint> = reachable.map(|(endpoint, _)| endpoint.clone()).collect();
    match reachable.is_empty() {
        true => Err(format!("--survive-failover: no endpoint responds{}", errors(&responses))),
        false => Ok(reachable),
    }
}

/// Compacts all but the last `delta` revisions.
pub(crate) async fn compact(endpoint: &Endpoint, delta: i64) -> Result<(), UnaryError> {
    let range = RangeRequest { key: "foo".into(), ..RangeRequest::default() };
    let response: RangeResponse =
        call(endpoint, "/etcdserverpb.KV/Range", &range, COMPACT_TIMEOUT).await?;
    let revision = response.header.map_or(0, |header| header.revision).saturating_sub(delta);
    if revision <= 0 {
        return Ok(());
    }
    let compaction = CompactionRequest { revision, ..CompactionRequest::default() };
    let path = "/etcdserverpb.KV/Compact";
    call::<_, CompactionResponse>(endpoint, path, &compaction, COMPACT_TIMEOUT).await?;
    Ok(())
}

/// Requests a server's hash over its keys. Returns the summary that `--check-hashkv` prints.
pub(crate) async fn hash_kv(endpoint: &Endpoint) -> Result<String, UnaryError> {
    let begin = Instant::now();
    let path = "/etcdserverpb.Maintenance/HashKV";
    let response: HashKvResponse =
        call(endpoint, path, &HashKvRequest::default(), HASH_TIMEOUT).await?;
    let took = begin.elapsed();
    let database_bytes = members::status(endpoint, STATUS_TIMEOUT).await?.db_size;
    Ok(format!(
        "\nHashKV Summary:\n\tHashKV: {}\n\tEndpoint: {}\n\tTime taken to get hashkv: {:?}\n\tDB size: {} bytes\n",
        response.hash, endpoint.authority, took, database_bytes
    ))
}
