//! Observes the v2 requests that change something.

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method, Request as HttpRequest, Response};
use urd_api::v2;
use urd_rpc::{Body, ClientInfo};

use super::AuditLog;
use super::record::{Actor, AuditOutcome, AuditRecord, AuditedRequest};

/// An audited v2 request in progress. Dropping it logs "there was no response": the change may
/// still have been made.
pub struct AuditedV2Request {
    log: Arc<AuditLog>,
    /// `None` once the record has been queued.
    request: Option<(Actor, AuditedRequest)>,
    user: v2::ProvenUser,
}

/// Begins the audit record of a v2 request that may change something. `None` for any other HTTP
/// request.
pub fn begin(
    log: &Arc<AuditLog>,
    client: &Rc<ClientInfo>,
    request: &mut HttpRequest<Bytes>,
) -> Option<AuditedV2Request> {
    let is_write = [Method::PUT, Method::POST, Method::DELETE].contains(request.method());
    let path = request.uri().path();
    if !is_write || !v2::is_v2_path(path) {
        return None;
    }
    let actor = Actor::from(&**client);
    let audited = AuditedRequest::V2(request.method().clone(), path.to_owned());
    // The handler of the request stores the authenticated user in this shared cell, for the record.
    let user = v2::ProvenUser::default();
    request.extensions_mut().insert(user.clone());
    Some(AuditedV2Request { log: Arc::clone(log), request: Some((actor, audited)), user })
}

impl AuditedV2Request {
    pub fn end(mut self, response: &Response<Body>) {
        let outcome = if response.status().is_success() {
            AuditOutcome::DoneV2(v2_index(response.headers()))
        } else {
            AuditOutcome::Failed(error_message(response))
        };
        self.queue_record(outcome);
    }

    fn queue_record(&mut self, outcome: AuditOutcome) {
        if let Some((actor, request)) = self.request.take() {
            let actor = Actor { user: self.user.0.get().cloned(), ..actor };
            self.log.push(AuditRecord::new(actor, request, outcome));
        }
    }
}

impl Drop for AuditedV2Request {
    fn drop(&mut self) {
        self.queue_record(AuditOutcome::Failed("there was no response".into()));
    }
}

/// The v2 index of a response. 0 for users, roles and members, whose responses have none.
fn v2_index(headers: &HeaderMap) -> u64 {
    let index = headers.get("x-etcd-index").and_then(|value| value.to_str().ok());
    index.and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// The `message` of an error response. The `cause` is left out, since it may contain a key's value.
fn error_message(response: &Response<Body>) -> Cow<'static, str> {
    let body = match response.body() {
        Body::Whole(body) => serde_json::from_slice::<serde_json::Value>(body).ok(),
        Body::Pieces(_) => None,
    };
    let message = body.as_ref().and_then(|body| body.get("message")?.as_str());
    match message {
        Some(message) => message.to_owned().into(),
        None => response.status().canonical_reason().unwrap_or("refused").into(),
    }
}
