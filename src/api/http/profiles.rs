//! `/debug/pprof/` with `--enable-pprof`: CPU profiles for
//! `go tool pprof http://HOST:2379/debug/pprof/profile`.
//!
//! The routes are those of Go's `net/http/pprof`, without profiles of goroutines and of the heap.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use urd_rpc::responses::{text, with_type};

use super::command_line;
use super::paths::{below, query_number};
use crate::profile;

const ROOT: &str = "/debug/pprof";
/// Go's default.
const SECONDS_DEFAULT: u64 = 30;
const INDEX: &str = "/debug/pprof/profile?seconds=30  CPU profile, for `go tool pprof`\n\
                     /debug/pprof/cmdline             command line, its parts separated by zero bytes\n";

pub(super) fn is_pprof_path(path: &str) -> bool {
    below(path, ROOT).is_some()
}

pub(super) async fn serve(request: &Request<Bytes>) -> Response<Bytes> {
    let name = request.uri().path().strip_prefix(ROOT).unwrap_or_default();
    match name.trim_start_matches('/') {
        "" => text(StatusCode::OK, INDEX),
        "cmdline" => text(StatusCode::OK, command_line::arguments().join("\0")),
        "profile" => record(request.uri().query().unwrap_or_default()).await,
        other => {
            let body = format!("there is no profile {other:?}, only /debug/pprof/profile\n");
            text(StatusCode::NOT_FOUND, body)
        }
    }
}

async fn record(query: &str) -> Response<Bytes> {
    let seconds = requested_seconds(query);
    match profile::record(Duration::from_secs(seconds)).await {
        Ok(profile) => {
            let mut response = with_type(StatusCode::OK, "application/octet-stream", profile);
            response.headers_mut().insert(
                header::CONTENT_DISPOSITION,
                header::HeaderValue::from_static("attachment; filename=\"profile\""),
            );
            response
        }
        Err(error) => {
            let body = format!("Could not enable CPU profiling: {error}\n");
            text(StatusCode::INTERNAL_SERVER_ERROR, body)
        }
    }
}

/// As in Go, anything but a positive number means the default.
fn requested_seconds(query: &str) -> u64 {
    query_number(Some(query), "seconds").filter(|seconds| *seconds > 0).unwrap_or(SECONDS_DEFAULT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_duration() {
        for (query, expected) in [
            ("seconds=5", 5),
            ("debug=1&seconds=7&x", 7),
            ("", 30),
            ("seconds=0", 30),
            ("seconds=-1", 30),
            ("seconds=x", 30),
        ] {
            assert_eq!(requested_seconds(query), expected, "{query}");
        }
    }

    #[test]
    fn knows_its_paths() {
        for path in ["/debug/pprof", "/debug/pprof/", "/debug/pprof/heap"] {
            assert!(is_pprof_path(path), "{path}");
        }
        for path in ["/debug/pprofx", "/debug/vars", "/", "/v2/keys/debug/pprof"] {
            assert!(!is_pprof_path(path), "{path}");
        }
    }
}
