//! `Load` and `Progress`, which `urdctl top` and the tools' progress lines call. The figures come
//! through the peer connections, because a member that waits for a snapshot admits no clients.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use urd_api::node::Tasks;
use urd_api::v3::answers::respond_in_task;
use urd_api::v3::requests::decode;
use urd_base::error::Unavailable;
use urd_proto::urdpb::{
    LoadRequest, LoadResponse, MemberProgress, ProgressRequest, ProgressResponse,
};
use urd_rpc::Method;
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::{Reply, unless_cancelled};
use urd_rpc::status::Status;

use crate::data::ConsoleData;
use crate::member_report::{Reported, cluster_load, member_name};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub fn serve<N: Tasks>(
    node: &Rc<N>,
    data: Arc<ConsoleData>,
    method: Method,
    message: Bytes,
    reply: Box<dyn Reply>,
) {
    respond_in_task(node, reply, async move |node, reply| {
        let respond = if method == Method::Load {
            let LoadRequest {} = decode(&message)?;
            data.member_reports.request_load();
            load::<N>
        } else {
            let ProgressRequest {} = decode(&message)?;
            progress::<N>
        };
        let reports = unless_cancelled(reply, fresh_reports(&**node, &data)).await?;
        Ok(respond(node, &reports))
    });
}

/// Waits for new reports of all members, since the cached ones may be of any age.
async fn fresh_reports(
    node: &impl Tasks,
    data: &ConsoleData,
) -> Result<Arc<Vec<Reported>>, Status> {
    let cached = data.member_reports.get();
    while !node.is_draining() {
        node.sleep(POLL_INTERVAL).await;
        let reports = data.member_reports.get();
        if !Arc::ptr_eq(&reports, &cached) {
            return Ok(reports);
        }
    }
    Err(Unavailable::Stopped.into())
}

fn load<N: Tasks>(node: &N, reports: &[Reported]) -> Encoded {
    let published = node.published();
    let missing = reports.iter().filter_map(|reported| {
        let reason = match &reported.report {
            Ok(report) if report.load.is_some() => return None,
            Ok(report) => format!("Urd {} does not report its load", report.version),
            Err(error) => error.to_string(),
        };
        Some(format!("{}: {reason}", member_name(published.view.members().get(reported.member)?)))
    });
    Encoded::new(&LoadResponse { load: Some(cluster_load(reports)), missing: missing.collect() })
}

fn progress<N: Tasks>(node: &N, reports: &[Reported]) -> Encoded {
    let published = node.published();
    let members = published.view.members().iter().filter_map(|member| {
        let (operations, error) = match &reports.iter().find(|it| it.member.0 == member.id)?.report
        {
            Ok(report) => (report.operations.clone(), String::new()),
            Err(error) => (Vec::new(), error.to_string()),
        };
        Some(MemberProgress { id: member.id, name: member.name.clone(), operations, error })
    });
    let members = members.collect();
    Encoded::new(&ProgressResponse { header: Some(node.header(&published)), members })
}
