//! Plain HTTP. The [`Scope`] of an address decides which paths it serves. Paths that begin with
//! `/v2` go to [`v2`], if it is enabled.

mod command_line;
mod etcd_peers;
pub mod health;
mod log_level;
mod pages;
pub mod paths;
mod peers;
mod profiles;
pub mod user;

use std::rc::Rc;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version, header};
use urd_base::error::Unavailable;
use urd_rpc::body::Body;
use urd_rpc::call::ClientInfo;
use urd_rpc::responses::{self, not_found, text};
use urd_rpc::scope::{NOT_READY_TEXT, Scope};
use urd_rpc::status::Status;

use super::node::ApiNode;
use super::{required_auth, v2};

pub use self::pages::{is_monitoring, metrics as metrics_page};

pub async fn serve<N: ApiNode>(
    node: &Rc<N>,
    scope: Scope,
    client: &Rc<ClientInfo>,
    request: Request<Bytes>,
) -> Response<Body> {
    match scope {
        Scope::Clients | Scope::Http => serve_clients(node, scope, client, request).await,
        Scope::Metrics if pages::is_monitoring(&paths::normalize(request.uri().path())) => {
            pages::serve(node, &request).await.map(Body::Whole)
        }
        Scope::Metrics => not_found().map(Body::Whole),
        Scope::Peers => peers::serve(node, &request).await.map(Body::Whole),
        Scope::NotReady => serve_while_not_ready(node, &request).await.map(Body::Whole),
        Scope::Grpc => {
            let body =
                "only gRPC is served at this address; for HTTP see --listen-client-http-urls\n";
            text(StatusCode::NOT_FOUND, body).map(Body::Whole)
        }
    }
}

/// Serves a client address while the member is not ready and may never be. The metrics and
/// health checks show an operator why. None of the member's data are served.
async fn serve_while_not_ready<N: ApiNode>(
    node: &Rc<N>,
    request: &Request<Bytes>,
) -> Response<Bytes> {
    let path = request.uri().path();
    let response = if pages::is_monitoring(&paths::normalize(path)) {
        pages::serve(node, request).await
    } else {
        text(StatusCode::SERVICE_UNAVAILABLE, format!("{NOT_READY_TEXT}\n"))
    };
    closing(request, response)
}

/// Closes the connection after `response`, since the next one may find the member ready.
pub fn closing(request: &Request<Bytes>, mut response: Response<Bytes>) -> Response<Bytes> {
    if request.version() < Version::HTTP_2 {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

async fn serve_clients<N: ApiNode>(
    node: &Rc<N>,
    scope: Scope,
    client: &Rc<ClientInfo>,
    mut request: Request<Bytes>,
) -> Response<Body> {
    let path = request.uri().path();
    let limits = &node.state().limits;
    // An address without any API is meant for probes, so nothing can be changed through it.
    let has_api = scope.has_grpc() || limits.gateway || limits.v2;
    if request.method() == Method::OPTIONS {
        // A CORS preflight needs only the headers.
        Response::new(Body::Whole(Bytes::new()))
    } else if limits.v2 && v2::is_v2_path(path) {
        if required_auth::is_unmet(&**node) {
            v2_unavailable(&required_auth::unmet_error())
        } else if required_auth::awaits_users(&**node) {
            v2_unavailable(&Unavailable::Incomplete.into())
        } else {
            serve_v2(node, client, &mut request).await
        }
    } else if limits.serves_profiles && profiles::is_pprof_path(path) {
        profiles::serve(&request).await.map(Body::Whole)
    } else if has_api && path == log_level::PATH {
        log_level::serve(node, client, &request).await.map(Body::Whole)
    } else {
        pages::serve(node, &request).await.map(Body::Whole)
    }
}

/// Serves a v2 request, and counts it for `urdctl top`.
async fn serve_v2<N: ApiNode>(
    node: &Rc<N>,
    client: &Rc<ClientInfo>,
    request: &mut Request<Bytes>,
) -> Response<Body> {
    let received_bytes = request.uri().path().len() + request.body().len();
    let sample = node.state().sampler.sample(client, received_bytes);
    let sample = sample
        .map(|it| (it, request.extensions_mut().get_or_insert_default::<v2::ProvenUser>().clone()));
    let response = v2::serve(node, client, request).await;
    if let Some((mut sample, user)) = sample {
        // Only v3's authentication guards the samples.
        if node.published().view.v2_auth_enabled() && !node.is_auth_enabled() {
            sample.set_key(b"/v2/");
        } else {
            sample.user = user.0.get().cloned();
            sample.set_key(request.uri().path().as_bytes());
        }
        let sent_bytes = if let Body::Whole(bytes) = response.body() { bytes.len() } else { 0 };
        sample.count(sent_bytes, !response.status().is_success());
    }
    response
}

fn v2_unavailable(status: &Status) -> Response<Body> {
    let body = serde_json::json!({"message": status.message}).to_string();
    responses::json(StatusCode::SERVICE_UNAVAILABLE, body + "\n").map(Body::Whole)
}
