//! The proxy's HTTP pages.
//!
//! | path | content |
//! |---|---|
//! | `/health` | whether a linearizable read at the cluster succeeds |
//! | `/proxy/health` | the same, and whether a watch succeeds |
//! | `/metrics` | the metrics of the member that the proxy is connected to |
//! | `/proxy/metrics` | the proxy's own metrics |

use std::time::Duration;

use bytes::Bytes;
use http::header::ALLOW;
use http::{HeaderValue, Request, Response, StatusCode};
use prost::Message;
use urd_api::http::metrics_page;
use urd_base::error::Rejected;
use urd_client::{Metadata, Raw};
use urd_monitoring::metrics::proxy::{self as metrics, Saved};
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest};
use urd_rpc::Method;
use urd_rpc::responses::plain;
use urd_runtime::within;

use super::proxy::Proxy;

const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The key that health checks read and watch. It need not exist.
const HEALTH_CHECK_KEY: &str = "a";

pub(super) async fn serve(proxy: &Proxy, request: &Request<Bytes>) -> Response<Bytes> {
    match request.uri().path() {
        "/metrics" => match proxy.client.get("/metrics").await {
            Ok(text) => metrics_page(text.into(), request.headers()),
            Err(error) => {
                plain(StatusCode::INTERNAL_SERVER_ERROR, format!("{}\n", error.message()))
            }
        },
        "/proxy/metrics" => {
            let text = metrics::text(&cache_and_watch_savings(proxy), &proxy.calls);
            metrics_page(text.into(), request.headers())
        }
        "/health" | "/proxy/health" if request.method() != http::Method::GET => {
            let mut refused = plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
            refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
            refused
        }
        "/health" => health_response(check_read(proxy).await),
        "/proxy/health" => match check_read(proxy).await {
            Ok(()) => health_response(check_watch(proxy).await),
            failed => health_response(failed),
        },
        _ => plain(StatusCode::NOT_FOUND, "404 page not found\n"),
    }
}

/// The response to a health check, in etcd's form. The error of `checked` is the reason why the
/// check has failed.
fn health_response(checked: Result<(), String>) -> Response<Bytes> {
    // The JSON is formatted by hand, so that its fields have the same order as in etcd.
    let body = |health, reason: &str| {
        format!("{{\"health\":\"{health}\",\"reason\":{}}}", serde_json::json!(reason))
    };
    match checked {
        Ok(()) => plain(StatusCode::OK, body("true", "")),
        Err(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, body("false", &reason) + "\n"),
    }
}

/// Metrics of the work that shared watches and cached reads have saved the cluster.
fn cache_and_watch_savings(proxy: &Proxy) -> Saved {
    let watch_counts = proxy.hub.borrow().counts();
    let cache = proxy.cache.borrow();
    Saved {
        watchers: watch_counts.watchers.saturating_sub(watch_counts.feeds),
        events: watch_counts.events_saved,
        cached: cache.len(),
        hits: cache.hits,
        misses: cache.misses,
    }
}

async fn check_read(proxy: &Proxy) -> Result<(), String> {
    let request =
        RangeRequest { key: HEALTH_CHECK_KEY.into(), ..RangeRequest::default() }.encode_to_vec();
    let reading = proxy.client.forward(Method::Range.path(), Metadata::default(), request.into());
    let failed = |reason: &str| Err(format!("GET ERROR:{reason}"));
    match within(READ_TIMEOUT, reading).await {
        Some(Ok(_)) => Ok(()),
        // An authentication error counts as healthy, because the cluster has responded.
        Some(Err(status)) if is_auth_error(&status) => Ok(()),
        Some(Err(status)) => failed(status.message()),
        None => failed("context deadline exceeded"),
    }
}

fn is_auth_error(status: &tonic::Status) -> bool {
    matches!(
        Rejected::from_text(status.message()),
        Some(Rejected::PermissionDenied | Rejected::UserNameEmpty)
    )
}

async fn check_watch(proxy: &Proxy) -> Result<(), String> {
    let create =
        WatchCreateRequest { key: HEALTH_CHECK_KEY.into(), ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (requests, mut responses) =
        proxy.client.forward_stream(Method::Watch.path(), Metadata::default());
    requests.send(Raw(request.encode_to_vec().into()));
    match within(WATCH_TIMEOUT, responses.next()).await {
        Some(Some(Ok(_))) => Ok(()),
        Some(Some(Err(status))) => Err(format!("WATCH ERROR:{}", status.message())),
        _ => Err("WATCH TIMEOUT".to_owned()),
    }
}
