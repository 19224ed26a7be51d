//! Finds out why a request has timed out. A member without a leader looks like a dead one until it
//! is asked something that needs no leader.

use std::time::Duration;

use urd_client::connect::Connector;
use urd_client::get::send_once;
use urd_client::http1::HttpRequest;
use urd_documents::diagnosis::{self, Check, Diagnosis};

/// The user has already waited for one timeout.
pub(super) const TIMEOUT: Duration = Duration::from_millis(750);

/// Continues a sentence about the endpoint. `None` if it really does not respond, or knows no cause.
pub(super) async fn explain(connector: Connector) -> Option<String> {
    tokio::time::timeout(TIMEOUT, ask(connector)).await.ok()?
}

async fn ask(connector: Connector) -> Option<String> {
    let get =
        async |path: &str| send_once(connector.clone(), &HttpRequest::new("GET", path)).await.ok();
    let response = get(&format!("{}?brief", diagnosis::PATH)).await?;
    let diagnosis = serde_json::from_slice::<Diagnosis>(&response.body).ok();
    let Some(diagnosis) = diagnosis.filter(|_| response.status == 200) else {
        // etcd has no diagnosis.
        let has_no_leader =
            String::from_utf8_lossy(&get("/health").await?.body).contains("NO LEADER");
        return has_no_leader.then(|| "is running, but has no leader".to_owned());
    };
    let state = if diagnosis.finds(Check::Quorum) {
        "is running, but has no leader because it cannot reach a quorum"
    } else if diagnosis.finds(Check::Leader) {
        "is running, but has no leader"
    } else if diagnosis.finds(Check::Startup) {
        "is still starting"
    } else {
        return None;
    };
    Some(format!("{state}; run `urdctl doctor`"))
}
