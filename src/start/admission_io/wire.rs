//! The requests of a newcomer and their responses, as bytes.
//! [`peer_request`](urd_member::peer_request) has the layout.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use urd_base::url::Url;
use urd_client::tls::TlsIdentity;
use urd_member::admission::{AdmissionReply, AdmissionRequest, AdmissionResponse};
use urd_member::peer_request::PeerRequestKind;
use urd_peer::{PeerHost, RequestError, RuntimeHost, request_once};
use urd_runtime as runtime;

use crate::member_list::{self, MemberList};

/// How long a newcomer waits for a TCP connection to one address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for a whole request. It leaves time for a name lookup that meets two dead name
/// servers.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A line of JSON, followed by the member list if the sender is a running member.
#[must_use]
pub fn encode_response(response: &AdmissionResponse) -> Bytes {
    let mut bytes = serde_json::to_vec(response).expect("invariant: numbers and maps are JSON");
    bytes.push(b'\n');
    if let AdmissionResponse::Running(running) = response
        && !running.members.is_empty()
    {
        bytes.extend(member_list::encode_response(running.cluster, running.members.clone()));
    }
    bytes.into()
}

/// Decodes an untrusted response.
pub fn decode_response(bytes: &[u8]) -> AdmissionReply {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let response = serde_json::from_slice(parts.next().unwrap_or_default());
    let mut response = response.map_err(|error| format!("a malformed response: {error}"))?;
    let list = parts.next().unwrap_or_default();
    if let AdmissionResponse::Running(running) = &mut response
        && !list.is_empty()
    {
        running.members = MemberList::decode(list).map_err(|error| error.to_string())?.members;
    }
    Ok(response)
}

/// Decodes an untrusted request.
pub fn decode_request(bytes: &[u8]) -> Result<AdmissionRequest, String> {
    serde_json::from_slice(bytes).map_err(|error| format!("a malformed request: {error}"))
}

/// Sends `request` to all `peers` at once. Returns their replies in the same order.
pub(super) async fn ask_all(
    peers: &[Vec<String>],
    request: &AdmissionRequest,
    certificate: &Arc<TlsIdentity>,
) -> Vec<AdmissionReply> {
    join_all(peers.iter().map(|urls| ask(urls, request, certificate))).await
}

/// Sends `request` to the process at `urls`.
pub(super) async fn ask(
    urls: &[String],
    request: &AdmissionRequest,
    certificate: &Arc<TlsIdentity>,
) -> AdmissionReply {
    let body = serde_json::to_vec(request).expect("invariant: numbers and maps are JSON");
    let response = send(urls, PeerRequestKind::Admission, body.into(), certificate).await;
    decode_response(&response.map_err(|error| error.to_string())?)
}

pub(crate) async fn ask_members(
    urls: &[String],
    certificate: &Arc<TlsIdentity>,
) -> Result<MemberList, String> {
    let body = Bytes::from_static(member_list::REQUEST);
    let response = send(urls, PeerRequestKind::Members, body, certificate).await;
    let list = response.map_err(|error| error.to_string())?;
    MemberList::decode(&list).map_err(|error| error.to_string())
}

/// Sends a request to the first of a peer's `urls` that accepts a connection.
pub(super) async fn send(
    urls: &[String],
    kind: PeerRequestKind,
    body: Bytes,
    certificate: &Arc<TlsIdentity>,
) -> Result<Bytes, RequestError> {
    let urls = urls.iter().filter_map(|url| Url::parse(url).ok());
    let addresses: Vec<_> = urls.map(|url| member_list::peer_address(&url)).collect();
    let host: Rc<dyn PeerHost> = Rc::new(RuntimeHost);
    let request =
        request_once(&host, &addresses, Some(certificate), kind as u8, body, CONNECT_TIMEOUT);
    runtime::within(REQUEST_TIMEOUT, Box::pin(request)).await.ok_or(RequestError::TimedOut)?
}
