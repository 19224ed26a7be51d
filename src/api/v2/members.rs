//! `/v2/members` and `/v2/machines`. Membership changes are proposed as v3 requests.

use std::rc::Rc;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use prost::Message;
use urd_base::error::Rejected;
use urd_base::ids::MemberId;
use urd_base::url;
use urd_proto::etcdserverpb::{
    Member, MemberAddResponse, MemberRemoveRequest, MemberUpdateRequest,
};
use urd_rpc::call::ClientInfo;
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::response_to;
use urd_rpc::responses;
use urd_rpc::status::{REQUEST_TOO_LARGE, Status};
use urd_settings::url_credentials;
use urd_store::command::{Command, CommandKind};

use super::auth::access;
use super::guard::Admission;
use super::refusal::{V2Refusal, V2Result, into_cluster_response, refusal};
use super::{form, json};
use crate::member_changes;
use crate::node::{LogAccess, StateAccess};

/// `rest` is the path after `/v2/members`.
pub(super) async fn serve<N: LogAccess>(
    node: &Rc<N>,
    client: &ClientInfo,
    request: &Request<Bytes>,
    rest: &str,
    admission: &Admission,
) -> Response<Bytes> {
    let method = request.method();
    if ![Method::GET, Method::POST, Method::DELETE, Method::PUT].contains(method) {
        return responses::method_not_allowed("GET,POST,DELETE,PUT");
    }
    if *method != Method::GET
        && let Err(refusal) = access::require_root(node, client, request).await
    {
        return refusal.into_response();
    }
    let id_text = rest.strip_prefix('/').unwrap_or(rest);
    let outcome = match *method {
        Method::GET => get(&**node, rest),
        Method::POST => add(node, request, admission).await,
        // As in etcd's router, DELETE and PUT get status 405 if the path has no member id.
        Method::DELETE | Method::PUT if id_text.is_empty() => {
            Ok(responses::text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n"))
        }
        Method::DELETE => remove(node, id_text, admission).await,
        _ => update(node, request, id_text, admission).await,
    };
    into_cluster_response(node.state().identity.cluster, outcome)
}

/// `/v2/machines`: the client URLs of all members.
pub(super) fn machines<N: StateAccess>(node: &N, method: &Method) -> Response<Bytes> {
    if ![Method::GET, Method::HEAD].contains(method) {
        return responses::method_not_allowed("GET,HEAD");
    }
    let published = node.published();
    let members = published.view.members().iter();
    let mut urls: Vec<&str> =
        members.flat_map(|member| &member.client_urls).map(String::as_str).collect();
    urls.sort_unstable();
    responses::with_type(StatusCode::OK, responses::TEXT, urls.join(", "))
}

fn get<N: StateAccess>(node: &N, rest: &str) -> V2Result {
    let published = node.published();
    let text = match rest {
        "" | "/" => {
            let members = published.view.members().iter().map(member_json).collect::<Vec<_>>();
            format!("{{\"members\":[{}]}}", members.join(","))
        }
        "/leader" => match published.leader.and_then(|id| published.view.members().get(id)) {
            Some(leader) => member_json(leader),
            None => return Err(refusal(StatusCode::SERVICE_UNAVAILABLE, "During election")),
        },
        _ => return Err(refusal(StatusCode::NOT_FOUND, "Not found")),
    };
    Ok(responses::json(StatusCode::OK, text + "\n"))
}

async fn add<N: LogAccess>(
    node: &Rc<N>,
    request: &Request<Bytes>,
    admission: &Admission,
) -> V2Result {
    let peer_urls = peer_urls(request)?;
    check_permission(&**node, admission)?;
    let change = Command::MemberAdd(member_changes::new_voter(&**node, peer_urls));
    // The request names no member id that an error could quote.
    let added = reconfigure(node, change)
        .await
        .map_err(|status| change_error(&status, /* id_text */ ""))?;
    let added = MemberAddResponse::decode(added).ok().and_then(|added| added.member);
    let added = added.expect("invariant: the response has the new member");
    Ok(responses::json(StatusCode::CREATED, member_json(&added) + "\n"))
}

async fn remove<N: LogAccess>(node: &Rc<N>, id_text: &str, admission: &Admission) -> V2Result {
    let id = parse_member_id(id_text)?;
    check_permission(&**node, admission)?;
    check_known(&**node, id, id_text)?;
    let change = Command::MemberRemove(MemberRemoveRequest { id: id.0 });
    reconfigure(node, change).await.map_err(|status| change_error(&status, id_text))?;
    Ok(responses::with_status(StatusCode::NO_CONTENT))
}

async fn update<N: LogAccess>(
    node: &Rc<N>,
    request: &Request<Bytes>,
    id_text: &str,
    admission: &Admission,
) -> V2Result {
    let id = parse_member_id(id_text)?;
    let peer_urls = peer_urls(request)?;
    check_permission(&**node, admission)?;
    check_known(&**node, id, id_text)?;
    let update = MemberUpdateRequest { id: id.0, peer_urls };
    let message = update.encode_to_vec().into();
    let updated =
        response_to(|reply| node.propose(CommandKind::MemberUpdate, &message, reply)).await;
    updated.map_err(|status| change_error(&status, id_text))?;
    Ok(responses::with_status(StatusCode::NO_CONTENT))
}

/// While v3's authentication is enabled, rejects membership changes except from a v3 user with the
/// role `root`. The status is 500, because etcd's v2 API reports this denial as an internal error.
fn check_permission<N: StateAccess>(node: &N, admission: &Admission) -> Result<(), V2Refusal> {
    let published = node.published();
    if published.view.auth().is_enabled() && !admission.is_root(&published.view) {
        return Err(V2Refusal::internal());
    }
    Ok(())
}

fn parse_member_id(id_text: &str) -> Result<MemberId, V2Refusal> {
    // `from_str_radix` alone would also accept a leading plus sign.
    let is_hexadecimal = id_text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match u64::from_str_radix(id_text, 16) {
        Ok(id) if is_hexadecimal => Ok(MemberId(id)),
        _ => Err(unknown_member(id_text)),
    }
}

/// `id_text` is the id as the client wrote it.
fn check_known<N: StateAccess>(node: &N, id: MemberId, id_text: &str) -> Result<(), V2Refusal> {
    let published = node.published();
    if published.view.members().is_removed(id) {
        return Err(refusal(StatusCode::GONE, format!("Member permanently removed: {id_text}")));
    }
    published.view.members().get(id).map(drop).ok_or_else(|| unknown_member(id_text))
}

fn unknown_member(text: &str) -> V2Refusal {
    refusal(StatusCode::NOT_FOUND, format!("No such member: {text}"))
}

/// The peer URLs in a request's JSON body, sorted. Errors have the same precedence as in etcd.
fn peer_urls(request: &Request<Bytes>) -> Result<Vec<String>, V2Refusal> {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    let content_type = content_type
        .map_or("".into(), |content_type| String::from_utf8_lossy(content_type.as_bytes()));
    if form::media_type(&content_type).as_deref() != Ok("application/json") {
        let text = format!("Bad Content-Type {content_type}, accept application/json");
        return Err(refusal(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    let bad_request = |text: String| refusal(StatusCode::BAD_REQUEST, text);
    let given = parse_peer_urls_field(request.body()).map_err(bad_request)?;
    if given.iter().any(|url| url_credentials::are_in(url)) {
        return Err(bad_request(url_credentials::REFUSAL.to_owned()));
    }
    let mut urls = url::peer_urls(&given).map_err(bad_request)?;
    urls.sort_unstable();
    Ok(urls)
}

/// The field `peerURLs` of a body. As in Go, the case of its name does not matter.
fn parse_peer_urls_field(body: &[u8]) -> Result<Vec<String>, String> {
    use serde_json::Value;
    urd_rpc::body::check_json_value_count(body)?;
    let body: Value = serde_json::from_slice(body).map_err(|error| {
        if error.is_eof() {
            "unexpected end of JSON input".to_owned()
        } else {
            format!("the body is not valid JSON: {error}")
        }
    })?;
    let fields = match body {
        Value::Object(fields) => fields,
        Value::Null => return Ok(Vec::new()),
        _ => return Err("the body is not a JSON object".to_owned()),
    };
    // The body may have several spellings of the name. `fields` is sorted by name, and the last
    // match in that order is used.
    let field = fields.into_iter().rfind(|(name, _)| name.eq_ignore_ascii_case("peerURLs"));
    match field {
        Some((_, Value::Null)) | None => Ok(Vec::new()),
        Some((_, urls)) => {
            serde_json::from_value(urls).map_err(|_| "peerURLs must be a list of URLs".to_owned())
        }
    }
}

/// Proposes a membership change, and returns the encoded v3 response.
async fn reconfigure<N: LogAccess>(node: &Rc<N>, change: Command) -> Result<Bytes, Status> {
    response_to(|reply| member_changes::reconfigure(node, Ok(change), reply))
        .await
        .map(Encoded::into_payload)
}

fn change_error(status: &Status, id_text: &str) -> V2Refusal {
    let is_error = |rejected: Rejected| *status == Status::from(rejected);
    if is_error(Rejected::PeerUrlExists) {
        refusal(StatusCode::CONFLICT, "membership: peerURL exists")
    } else if is_error(Rejected::MemberExists) {
        refusal(StatusCode::CONFLICT, "membership: ID exists")
    } else if is_error(Rejected::MemberNotFound) {
        unknown_member(id_text)
    } else if *status == REQUEST_TOO_LARGE {
        refusal(StatusCode::BAD_REQUEST, status.message.clone())
    } else {
        V2Refusal::internal()
    }
}

fn member_json(member: &Member) -> String {
    format!(
        r#"{{"id":"{:x}","name":{},"peerURLs":{},"clientURLs":{}}}"#,
        member.id,
        json::quoted(&member.name),
        json::strings(&member.peer_urls),
        json::strings(&member.client_urls)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_bodies_as_etcd_does() {
        for (body, expected) in [
            (r#"{"peerURLs":["http://a:1","b"]}"#, Ok(vec!["http://a:1", "b"])),
            (r#"{"PEERurls":["a"],"name":7}"#, Ok(vec!["a"])),
            (r#"{"peerURLs":null}"#, Ok(vec![])),
            ("{}", Ok(vec![])),
            ("null", Ok(vec![])),
            ("{", Err("unexpected end of JSON input")),
            ("", Err("unexpected end of JSON input")),
            ("[]", Err("the body is not a JSON object")),
            (r#"{"peerURLs":[1]}"#, Err("peerURLs must be a list of URLs")),
            (r#"{"peerURLs":"a"}"#, Err("peerURLs must be a list of URLs")),
        ] {
            let expected = expected
                .map(|urls| urls.into_iter().map(str::to_owned).collect::<Vec<_>>())
                .map_err(str::to_owned);
            assert_eq!(parse_peer_urls_field(body.as_bytes()), expected, "{body}");
        }
    }

    #[test]
    fn reads_hexadecimal_ids() {
        assert_eq!(parse_member_id("2e1259d415f2a040").unwrap(), MemberId(0x2e12_59d4_15f2_a040));
        for (id_text, status, body) in [
            ("xx", 404, r#"{"message":"No such member: xx"}"#),
            ("+1", 404, r#"{"message":"No such member: +1"}"#),
            ("1/", 404, r#"{"message":"No such member: 1/"}"#),
        ] {
            let response = parse_member_id(id_text).unwrap_err().into_response();
            assert_eq!(
                (response.status().as_u16(), &response.body()[..]),
                (status, body.as_bytes())
            );
        }
    }
}
