//! `/diagnosis`, which `urdctl doctor` reads.
//!
//! It is plain HTTP because a starting member holds back gRPC connections. A login needs a leader,
//! so the request may carry a password, which this member checks against its own copy of the users.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use serde_json::{Value, json};
use urd_base::error::Rejected;
use urd_rpc::call::ClientInfo;
use urd_rpc::responses::{self, method_not_allowed};
use urd_rpc::scope::Scope;

use crate::data::ConsoleData;
use crate::diagnosis::{diagnose, is_worth_measuring, may_lack_users};
use crate::member_report::Reported;
use urd_api::http::user::{identify, parse_basic_auth};
use urd_api::node::{ApiNode, HostUpkeep};
use urd_api::{required_auth, v3};

/// How long a diagnosis may look for what takes the space.
const SCAN_TIME: Duration = Duration::from_secs(2);

/// With `?brief`, responds at once with what a guest may see. `?bundle` adds the raw facts.
pub(super) async fn serve<N: ApiNode>(
    node: &Rc<N>,
    data: &ConsoleData,
    scope: Scope,
    client: &Rc<ClientInfo>,
    request: &Request<Bytes>,
) -> Response<Bytes> {
    if request.method() != Method::GET {
        return method_not_allowed("GET");
    }
    let query = request.uri().query();
    let reports = match scope {
        Scope::Metrics => {
            Err("details are not available on a metrics address; use a client address".to_owned())
        }
        _ if query == Some("brief") => Err("the request was brief".to_owned()),
        _ => permitted_reports(node, data, client, request).await,
    };
    let space = match &reports {
        Ok(reports) if is_worth_measuring(reports) => {
            v3::diagnostics::measure_space(&**node, SCAN_TIME).await
        }
        _ => None,
    };
    let mut diagnosis = diagnose(&**node, reports.as_deref().ok(), space);
    diagnosis.notes.extend(
        reports
            .as_ref()
            .err()
            .map(|reason| format!("Only this member's public state was checked: {reason}")),
    );
    let mut document = json!(diagnosis);
    if let (Some("bundle"), Ok(reports)) = (query, &reports) {
        let reports =
            reports.iter().map(|it| (it.member.to_string(), json!(it.report.as_ref().ok())));
        document["reports"] = reports.collect::<Value>();
        document["metrics"] =
            node.upkeep().metrics(node.state()).lines().filter(|it| !it.starts_with('#')).collect();
    }
    responses::json(StatusCode::OK, document.to_string())
}

/// As in the console, any user may see the members. The error says why this caller may not.
async fn permitted_reports<N: ApiNode>(
    node: &Rc<N>,
    data: &ConsoleData,
    client: &Rc<ClientInfo>,
    request: &Request<Bytes>,
) -> Result<Vec<Reported>, String> {
    const NO_USERS: &str = "it does not have the cluster's users yet";
    if required_auth::awaits_users(&**node) {
        return Err(NO_USERS.to_owned());
    }
    let needs_login = node.is_auth_enabled();
    if needs_login && identify(node, client, request).await.is_none() {
        let authorization = request
            .headers()
            .get(header::AUTHORIZATION)
            .ok_or("log in with --user to check the whole cluster")?;
        let user = parse_basic_auth(authorization.as_bytes()).map(|(user, _)| user);
        v3::log_refusal(
            &**node,
            urd_rpc::Method::Authenticate,
            client,
            user.as_deref(),
            &Rejected::AuthFailed.into(),
        );
        return Err("it has rejected the password or the token".to_owned());
    }
    let reports = data.member_reports.request_link_tests().await;
    // A stopping member drops its links, and would blame its peers for that.
    let reports = reports.ok().filter(|_| !node.is_draining()).ok_or("it is stopping")?;
    if !needs_login && (node.is_auth_enabled() || may_lack_users(&**node, &reports)) {
        return Err(NO_USERS.to_owned());
    }
    Ok(reports.to_vec())
}
