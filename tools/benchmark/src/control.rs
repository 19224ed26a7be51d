//! Requests beside the load: login, members, status, hash and clean-up.

use std::rc::Rc;
use std::time::{Duration, Instant};
use urd_base::error::Rejected;
use urd_proto::etcdserverpb::{
    DeleteRangeRequest, HashKvRequest, HashKvResponse, LeaseRevokeRequest, MemberListRequest,
    MemberListResponse,
};
use urd_proto::keys::prefix_end;
use urd_tools::grpc::channel::Channel;
use urd_tools::grpc::connection::Keep;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::login::SharedLogin;
use urd_tools::grpc::unary::{UnaryError, call, framed};
use urd_tools::login::ClientCredentials;
use urd_tools::members;
use urd_tools::runtime::{spawn_local, within};
use urd_tools::tls::ClientTls;

use crate::start::try_join;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
const REVOCATIONS_AT_ONCE: usize = 64;
/// Timeout of a hash or a deletion, which take long over many keys.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// Logs in at the first endpoint that responds.
pub(crate) async fn log_in(
    endpoints: &[Endpoint],
    credentials: ClientCredentials,
    timeout: Duration,
) -> Result<SharedLogin, String> {
    let mut error_lines = String::new();
    for endpoint in endpoints {
        let login = match endpoint.dial(&[], timeout) {
            Ok(dial) => SharedLogin::new(&dial, credentials.clone()).await,
            Err(error) => Err(error.into()),
        };
        match login {
            Ok(login) => return Ok(login),
            // The call itself has failed, for example for a wrong password. Do not try further
            // endpoints.
            Err(error @ UnaryError::Call(_)) => return Err(format!("--user: {error}")),
            Err(error) => error_lines += &format!("\n{error}"),
        }
    }
    Err(format!("--user: no endpoint responds{error_lines}"))
}

/// Returns the leader's endpoint, and the endpoints of all members. Endpoints in `given` come
/// first, because the client URLs from MemberList may be unreachable from here.
pub(crate) async fn find_leader(
    given: &[Endpoint],
    tls: &ClientTls,
) -> Result<(Endpoint, Vec<Endpoint>), String> {
    let mut responses = members::statuses(given, STATUS_TIMEOUT).await;
    let Some(responding) = responses.iter().position(Result::is_ok).map(|nth| &given[nth]) else {
        return Err(no_status_error("--target-leader", &responses));
    };
    let request = MemberListRequest::default();
    let member_list =
        call::<_, MemberListResponse>(responding, MEMBER_LIST, &request, STATUS_TIMEOUT).await;
    let mut all_endpoints = given.to_vec();
    let urls = member_list
        .iter()
        .flat_map(|member_list| &member_list.members)
        .flat_map(|member| &member.client_urls);
    for endpoint in urls.filter_map(|url| responding.of_member(url, tls)) {
        if all_endpoints.iter().all(|known| known.authority != endpoint.authority) {
            all_endpoints.push(endpoint);
        }
    }
    let leader_index =
        |responses: &[Result<_, _>]| members::leader(responses.iter().map(|it| it.as_ref().ok()));
    // If no given endpoint is the leader, query the other members too. `responses` keeps the order
    // of `all_endpoints`.
    if leader_index(&responses).is_none() {
        responses.extend(members::statuses(&all_endpoints[given.len()..], STATUS_TIMEOUT).await);
    }
    match leader_index(&responses) {
        Some(nth) => Ok((all_endpoints[nth].clone(), all_endpoints)),
        None => {
            let tried: Vec<&str> =
                all_endpoints.iter().map(|endpoint| &*endpoint.authority).collect();
            let tried = tried.join(", ");
            let errors = error_lines(&[member_list]) + &error_lines(&responses);
            Err(format!("--target-leader: no leader responds at {tried}{errors}"))
        }
    }
}

/// An endpoint of each member that is no learner, according to the first of `given` that responds.
pub(crate) async fn voters(given: &[Endpoint], tls: &ClientTls) -> Result<Vec<Endpoint>, String> {
    let mut responses = Vec::new();
    for endpoint in given {
        let listed: Result<MemberListResponse, _> =
            call(endpoint, MEMBER_LIST, &MemberListRequest::default(), STATUS_TIMEOUT).await;
        let voters =
            listed.iter().flat_map(|list| &list.members).filter(|member| !member.is_learner);
        let usable = |urls: &[String]| urls.iter().find_map(|url| endpoint.of_member(url, tls));
        let voters = Vec::from_iter(voters.filter_map(|member| usable(&member.client_urls)));
        if !voters.is_empty() {
            return Ok(voters);
        }
        responses.push(listed);
    }
    Err(no_status_error("--auto-sync-interval", &responses))
}

/// The error text if `flag` needs a member's status, and all `responses` to Status are errors.
fn no_status_error<T>(flag: &str, responses: &[Result<T, UnaryError>]) -> String {
    let needs_login = responses
        .iter()
        .any(|it| matches!(it, Err(UnaryError::Call(error)) if error.needs_login()));
    let reason = if needs_login {
        "the cluster requires authentication: log in with --user"
    } else {
        "no endpoint responds"
    };
    format!("{flag}: {reason}{}", error_lines(responses))
}

fn error_lines<T>(responses: &[Result<T, UnaryError>]) -> String {
    let errors = responses.iter().filter_map(|response| response.as_ref().err());
    errors.map(|error| format!("\n{error}")).collect()
}

/// The `endpoints` that respond. Fails if there are none.
pub(crate) async fn reachable_endpoints(endpoints: &[Endpoint]) -> Result<Vec<Endpoint>, String> {
    let responses = members::statuses(endpoints, STATUS_TIMEOUT).await;
    let reachable = endpoints.iter().zip(&responses).filter(|(_, response)| response.is_ok());
    let reachable: Vec<Endpoint> = reachable.map(|(endpoint, _)| endpoint.clone()).collect();
    if reachable.is_empty() {
        Err(no_status_error("--survive-failover", &responses))
    } else {
        Ok(reachable)
    }
}

/// Deletes the keys under `prefix`, and revokes those of `leases` that still exist.
pub(crate) async fn remove(
    endpoints: &[Endpoint],
    prefix: Option<&'static str>,
    leases: Vec<i64>,
) -> Result<(), String> {
    assert_ne!(prefix, Some(""), "invariant: a run that cleans up has a prefix of its own");
    const PATHS: [&str; 2] = ["/etcdserverpb.KV/DeleteRange", "/etcdserverpb.Lease/LeaseRevoke"];
    let dials =
        Vec::from_iter(endpoints.iter().filter_map(|it| it.dial(&PATHS, STATUS_TIMEOUT).ok()));
    if dials.is_empty() {
        return Err("no endpoint can be resolved".into());
    }
    let channel = Rc::new(Channel::connect_to_any(dials, STATUS_TIMEOUT).await?);
    let send = |path_index, request| {
        let channel = channel.clone();
        spawn_local(async move {
            let answer =
                within(LONG_TIMEOUT, channel.call(path_index, request, Keep::Nothing)).await;
            let answer = answer.ok_or_else(|| format!("no response within {LONG_TIMEOUT:?}"))?;
            let error = answer.outcome.err().map(|error| error.to_string());
            error.filter(|it| !it.ends_with(Rejected::LeaseNotFound.text())).map_or(Ok(()), Err)
        })
    };
    if let Some(prefix) = prefix {
        let range_end = prefix_end(prefix.as_bytes());
        send(0, framed(&DeleteRangeRequest { key: prefix.into(), range_end, prev_kv: false }))
            .await?;
    }
    for leases in leases.chunks(REVOCATIONS_AT_ONCE) {
        try_join(leases.iter().map(|&id| send(1, framed(&LeaseRevokeRequest { id })))).await?;
    }
    Ok(())
}

/// Requests a server's hash over its keys. Returns the summary that `--check-hashkv` prints.
pub(crate) async fn hash_kv(endpoint: &Endpoint) -> Result<String, UnaryError> {
    let begin = Instant::now();
    let path = "/etcdserverpb.Maintenance/HashKV";
    let response: HashKvResponse =
        call(endpoint, path, &HashKvRequest::default(), LONG_TIMEOUT).await?;
    let hash_duration = begin.elapsed();
    let database_bytes = members::status(endpoint, STATUS_TIMEOUT).await?.db_size;
    Ok(format!(
        "\nHashKV Summary:\n\tHashKV: {}\n\tEndpoint: {}\n\tTime taken to get hashkv: {:?}\n\tDB size: {} bytes\n",
        response.hash, endpoint.authority, hash_duration, database_bytes
    ))
}
