//! URLs of requests: cleaning their paths, redirects to the clean form, and numbers in their
//! queries.

use std::str::FromStr;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use urd_rpc::responses::{with_status, with_type};
use urd_store::v2::V2Path;

/// Removes empty segments from a URL's path, and resolves `.` and `..`. A trailing slash stays.
pub fn normalize(path: &str) -> String {
    let mut clean = V2Path::new(path).to_string();
    if path.ends_with('/') && !clean.ends_with('/') {
        clean.push('/');
    }
    clean
}

/// Redirects a path with empty, `.` or `..` segments, such as `//health`, to its clean form. `None`
/// if it is already clean.
pub fn redirect_if_unclean(request: &Request<Bytes>) -> Option<Response<Bytes>> {
    let path = request.uri().path();
    let clean_path = normalize(path);
    if clean_path == path {
        return None;
    }
    Some(redirect_to(request, &clean_path, StatusCode::TEMPORARY_REDIRECT))
}

/// Redirects a request to the path `clean_path`, as Go's server does. The caller chooses `status`:
/// Go's versions use 301 or 307.
pub fn redirect_to(
    request: &Request<Bytes>,
    clean_path: &str,
    status: StatusCode,
) -> Response<Bytes> {
    let location = match request.uri().query() {
        Some(query) => format!("{}?{query}", escape(clean_path)),
        None => escape(clean_path),
    };
    let mut response = if [Method::GET, Method::HEAD].contains(request.method()) {
        let html_location = location.replace('&', "&amp;").replace('\'', "&#39;");
        let html_location =
            html_location.replace('<', "&lt;").replace('>', "&gt;").replace('"', "&#34;");
        let reason = status.canonical_reason().unwrap_or_default();
        let body = format!("<a href=\"{html_location}\">{reason}</a>.\n\n");
        with_type(status, "text/html; charset=utf-8", body)
    } else {
        with_status(status)
    };
    if let Ok(location) = HeaderValue::from_str(&location) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// The ASCII characters that are not allowed in a URL's path.
#[rustfmt::skip] // Keeps the list short.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'$').remove(b'&').remove(b'+').remove(b',').remove(b'/')
    .remove(b':').remove(b';').remove(b'=').remove(b'@').remove(b'!').remove(b'\'').remove(b'(').remove(b')').remove(b'*');

fn escape(path: &str) -> String {
    utf8_percent_encode(path, ESCAPED).to_string()
}

/// The rest of `path` after `root`: empty, or beginning with a slash. `None` unless `path` is
/// `root` or below it.
pub fn below<'a>(path: &'a str, root: &str) -> Option<&'a str> {
    path.strip_prefix(root).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The parameter `name` of a URL's query. `None` if it is missing or not a number.
pub fn query_number<T: FromStr>(query: Option<&str>, name: &str) -> Option<T> {
    let mut pairs = query?.split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(known, _)| *known == name)?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cleans_paths() {
        for (raw, expected) in [
            ("/v2/keys", "/v2/keys"),
            ("/v2/keys/", "/v2/keys/"),
            ("/v2/keys//a/./b/../c/", "/v2/keys/a/c/"),
            ("/v2/../..", "/"),
            ("/", "/"),
        ] {
            assert_eq!(normalize(raw), expected);
        }
        assert_eq!(escape("/a b/ü?"), "/a%20b/%C3%BC%3F");
    }

    #[test]
    fn redirects_to_the_clean_path() {
        let request = Request::get("/v2/keys//a?x=1&y").body(Bytes::new()).unwrap();
        let response = redirect_to(&request, "/v2/keys/a", StatusCode::MOVED_PERMANENTLY);
        assert_eq!(response.headers()["location"], "/v2/keys/a?x=1&y");
        assert_eq!(response.body(), "<a href=\"/v2/keys/a?x=1&amp;y\">Moved Permanently</a>.\n\n");
        let request = Request::put("/v2/keys//a").body(Bytes::new()).unwrap();
        let response = redirect_to(&request, "/v2/keys/a", StatusCode::TEMPORARY_REDIRECT);
        assert!(response.body().is_empty());
    }
}
