//! `/console`: a web page that shows the cluster, the load and the keys, if `--enable-console` is
//! set.
//!
//! The page is static. It gets its data from the JSON gateway, with the rights of the user who
//! logged in, and from [`status`] and [`leases`]. Its files are in `page/`: plain HTML, CSS and
//! JavaScript modules.
//!
//! Browsers load nothing from elsewhere ([`POLICY`]). Since the policy also forbids to turn text
//! into HTML, keys and values cannot run scripts.

mod leases;

mod status;

use std::rc::Rc;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use urd_rpc::responses::{method_not_allowed, not_found, with_status, with_type};

use urd_api::http::paths::below;
use urd_api::node::{LogAccess, MaintenanceAccess};

use crate::data::ConsoleData;

const PAGE: &str = "/console";

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! script {
    ($name:literal) => {
        ($name, SCRIPT, include_str!(concat!("page/", $name)))
    };
}

/// Name, content type and text of each file of the console. The HTML page has the empty name.
const FILES: &[(&str, &str, &str)] = &[
    ("", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    script!("address.js"),
    script!("api.js"),
    script!("bytes.js"),
    script!("dom.js"),
    script!("edit.js"),
    script!("failure.js"),
    script!("format.js"),
    script!("history.js"),
    script!("key.js"),
    script!("keys.js"),
    script!("kinds.js"),
    script!("kubernetes.js"),
    script!("leases.js"),
    script!("lines.js"),
    script!("main.js"),
    script!("majority.js"),
    script!("members.js"),
    script!("metrics.js"),
    script!("operations.js"),
    script!("overview.js"),
    script!("permissions.js"),
    script!("plot.js"),
    script!("protobuf.js"),
    script!("samples.js"),
    script!("search.js"),
    script!("session.js"),
    script!("upkeep.js"),
    script!("users.js"),
    script!("value.js"),
    script!("watch.js"),
    script!("yaml.js"),
];

pub(super) fn is_console_path(path: &str) -> bool {
    below(path, PAGE).is_some()
}

pub(super) async fn serve<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    data: &ConsoleData,
    request: &Request<Bytes>,
) -> Response<Bytes> {
    if request.method() != Method::GET {
        return method_not_allowed("GET");
    }
    let name = match request.uri().path().strip_prefix(PAGE).unwrap_or_default() {
        "" => "",
        "/" => return redirect_to_page(),
        "/status" => return with_security_headers(status::serve(node, data, request).await),
        "/leases" => return with_security_headers(leases::serve(node, request).await),
        name => name.trim_start_matches('/'),
    };
    let file = FILES.iter().find(|(file_name, ..)| *file_name == name);
    let Some((_, content_type, text)) = file else { return not_found() };
    with_security_headers(with_type(StatusCode::OK, content_type, *text))
}

/// Like [`serve`], but without the leases, which are the only data of clients that the console
/// serves itself.
pub(super) async fn serve_without_data<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    data: &ConsoleData,
    request: &Request<Bytes>,
) -> Response<Bytes> {
    match request.uri().path().strip_prefix(PAGE) {
        Some("/leases") => not_found(),
        _ => serve(node, data, request).await,
    }
}

/// Redirects `/console/`, where the page's relative links would break, to `/console`. `Location` is
/// relative, since a proxy may add a path prefix.
fn redirect_to_page() -> Response<Bytes> {
    let mut response = with_status(StatusCode::PERMANENT_REDIRECT);
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("../console"));
    response
}

fn with_security_headers(mut response: Response<Bytes>) -> Response<Bytes> {
    let fields = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With `no-referrer`, some browsers send `Origin: null`, which counts as foreign.
        (header::REFERRER_POLICY, "same-origin"),
        // Browsers must revalidate the console's files, which change with each upgrade of the
        // binary.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    for (name, value) in fields {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owns_its_paths_only() {
        for (path, expected) in [
            ("/console", true),
            ("/console/", true),
            ("/console/main.js", true),
            ("/consoles", false),
            ("/", false),
        ] {
            assert_eq!(is_console_path(path), expected, "{path}");
        }
    }

    /// A module that is imported but not in [`FILES`] would leave the page empty.
    #[test]
    fn serves_every_file_that_the_page_names() {
        let is_served = |name: &str| FILES.iter().any(|(known, ..)| *known == name);
        for (from, _, text) in FILES {
            let imports = text.split(" from \"./").skip(1);
            let links = text.split("=\"console/").skip(1);
            for named in imports.chain(links).filter_map(|rest| rest.split('"').next()) {
                assert!(is_served(named), "{from} names {named}");
            }
        }
    }

    /// [`POLICY`] would block them.
    #[test]
    fn the_page_has_no_inline_code() {
        let (_, _, page) = FILES[0];
        for forbidden in ["<style", " style=", " onclick", " onload", "<script>"] {
            assert!(!page.contains(forbidden), "{forbidden}");
        }
    }
}
