//! Metrics and probes of a member that has not opened its data yet. It is alive, since a restart
//! would only repeat the wait, and it is not ready.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use urd_base::error::Unavailable;
use urd_documents::diagnosis::{self, Diagnosis};
use urd_rpc::body::Body;
use urd_rpc::call::{Call, ClientInfo};
use urd_rpc::responses::{TEXT, json, not_found, text, with_type};
use urd_rpc::scope::Scope;
use urd_rpc::service::Service;

use crate::diagnosis::{first_startup, repair, startup};
use urd_api::http::health::STARTING;
use urd_api::http::{closing, is_monitoring};

const METRICS: &str = "\
# HELP etcd_server_has_leader 1 if this member knows a leader, otherwise 0.
# TYPE etcd_server_has_leader gauge
etcd_server_has_leader 0
# HELP etcd_server_is_leader 1 if this member is the leader, otherwise 0.
# TYPE etcd_server_is_leader gauge
etcd_server_is_leader 0
# HELP urd_damaged Whether this member knows of damage in its files that is not repaired yet.
# TYPE urd_damaged gauge
";

/// Answers probes and `urdctl doctor` until the member has opened its data directory.
pub struct Starting {
    pub reason: NotReady,
    pub awaits_peers: Cell<Option<AwaitingPeers>>,
}

/// The member needs the others to bootstrap a cluster or to join one.
#[derive(Clone, Copy)]
pub struct AwaitingPeers {
    /// Otherwise it has no data.
    pub is_restored: bool,
}

/// Why a starting member is not ready.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NotReady {
    /// Also sets the metric `urd_damaged`.
    Repairing,
    Other(&'static str),
}

impl NotReady {
    /// The explanation that `/readyz` shows.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Repairing => "the member repairs its files",
            Self::Other(text) => text,
        }
    }
}

impl Service for Starting {
    fn call(self: &Rc<Self>, call: Call) {
        call.reply.fail(Unavailable::NoLeader.into());
    }

    async fn http(
        self: &Rc<Self>,
        scope: Scope,
        _: &Rc<ClientInfo>,
        request: Request<Bytes>,
    ) -> Response<Body> {
        let response = respond(&request, self.reason, self.awaits_peers.get());
        let response = if scope == Scope::Metrics { response } else { closing(&request, response) };
        response.map(Body::Whole)
    }
}

fn respond(
    request: &Request<Bytes>,
    reason: NotReady,
    awaits_peers: Option<AwaitingPeers>,
) -> Response<Bytes> {
    let mut parameters = request.uri().query().unwrap_or_default().split('&');
    match request.uri().path() {
        diagnosis::PATH => {
            let findings = vec![match (reason, awaits_peers) {
                (NotReady::Repairing, _) => repair("The member"),
                (_, Some(AwaitingPeers { is_restored })) => first_startup(is_restored),
                (NotReady::Other(STARTING), _) => {
                    startup("The member", "it has not opened its data yet")
                }
                (NotReady::Other(text), _) => startup("The member", text),
            }];
            json(
                StatusCode::OK,
                serde_json::json!(Diagnosis { findings, ..Diagnosis::default() }).to_string(),
            )
        }
        path if !is_monitoring(path) => not_found(),
        "/metrics" => {
            let page =
                format!("{METRICS}urd_damaged {}\n", u8::from(reason == NotReady::Repairing));
            with_type(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", page)
        }
        // A starting member passes this check: Kubernetes manifests for an etcd without `/livez`
        // use it as their liveness probe.
        "/health" if parameters.any(|parameter| parameter == "serializable=true") => {
            with_type(StatusCode::OK, TEXT, r#"{"health":"true","reason":""}"#)
        }
        "/health" => text(
            StatusCode::SERVICE_UNAVAILABLE,
            "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n",
        ),
        path if path.starts_with("/livez") => text(StatusCode::OK, "ok\n"),
        _ => text(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("[-]linearizable_read failed: {}\n\n", reason.text()),
        ),
    }
}
