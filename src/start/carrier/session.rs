//! A client of the member's own cluster, which publishes the member's report and reads the others.

use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use tonic::{Code, Status};
use urd_base::identity::MemberIdentity;
use urd_base::ids::{LeaseId, MemberId, Revision, Term};
use urd_base::url::Url;
use urd_client::{Client, SourceCluster};
use urd_config::Config;
use urd_documents::takeover::{SwitchOrder, TakeoverKeys, TakeoverReport};
use urd_proto::etcdserverpb as pb;
use urd_settings::tls;

use super::own_address::{expecting_name_of, local_url};

/// The TTL of a report, so that it disappears soon after its member dies.
const LEASE_SECONDS: i64 = 10;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

/// The state of the member, as its program knows it.
#[derive(Clone, Debug)]
pub(super) struct LocalReport {
    pub(super) identity: MemberIdentity,
    pub(super) members: Vec<pb::Member>,
    pub(super) report: TakeoverReport,
    pub(super) orders: Vec<SwitchOrder>,
    pub(super) applied_term: u64,
}

/// The addresses at which this member listens for clients, and then the client URLs of all members,
/// this member's first.
pub(super) fn client_endpoints(config: &Config, local: &LocalReport) -> Vec<Url> {
    let own_id = local.identity.member.0;
    let own_member = local.members.iter().filter(|member| member.id == own_id);
    let others = local.members.iter().filter(|member| member.id != own_id);
    let urls = own_member.chain(others).flat_map(|member| &member.client_urls);
    let mut published: Vec<Url> = urls.filter_map(|url| Url::parse(url).ok()).collect();
    // The carrier's credentials are meant for the advertised URLs, and may not suit a listener that
    // differs from them in TLS.
    let is_like_published =
        |url: &Url| published.first().is_some_and(|it| it.is_encrypted() == url.is_encrypted());
    let local_urls = config.listen_client_urls.iter().filter_map(local_url);
    let mut endpoints: Vec<Url> = local_urls.filter(is_like_published).collect();
    published.retain(|url| !endpoints.contains(url));
    endpoints.append(&mut published);
    endpoints
}

/// The cluster's keys, as of one linearizable read.
pub(super) struct ClusterKeys {
    /// The revision at which the other program was ordered, if that was the last order.
    pub(super) other_ordered_at: Option<Revision>,
    roll_call: Revision,
    own_report: Option<TakeoverReport>,
    /// The report of each member, if it has one, in the order of [`LocalReport::members`].
    pub(super) reports: Vec<Option<TakeoverReport>>,
    /// The member that has answered.
    pub(super) responder: MemberId,
    pub(super) term: Term,
}

/// A connection, and the lease of the report.
pub(super) struct CarrierSession {
    client: Client,
    pub(super) endpoints: Vec<Url>,
    /// The report's lease, and the time of its last renewal.
    lease: Option<(LeaseId, Instant)>,
}

impl CarrierSession {
    pub(super) fn start(
        config: &Config,
        local: &LocalReport,
        endpoints: Vec<Url>,
    ) -> Result<Self, Status> {
        if endpoints.is_empty() {
            return Err(Status::unavailable("no member has published its client URLs yet"));
        }
        let source = SourceCluster {
            endpoints: endpoints.clone(),
            tls: client_tls_settings(config),
            login: config.takeover.login.clone(),
            ca_flag: "--takeover-cacert",
        };
        let client = Client::start(&source).map_err(|it| Status::unavailable(it.to_string()))?;
        // Use no endpoint that belongs to another cluster.
        client.stay_with(local.identity.cluster.0);
        Ok(Self { client, endpoints, lease: None })
    }

    pub(super) fn read_cluster_keys(
        &self,
        local: &LocalReport,
        timeout: Duration,
    ) -> Result<ClusterKeys, Status> {
        let keys = TakeoverKeys(local.identity.cluster);
        let [key, range_end] = keys.range().map(Into::into);
        let request = pb::RangeRequest { key, range_end, ..Default::default() };
        let call = self.client.unary_within(timeout, "/etcdserverpb.KV/Range", request);
        let response: pb::RangeResponse = block_on(call)?;
        let find_key = |key: String| response.kvs.iter().find(|it| it.key == key);
        let report_of = |id| serde_json::from_slice(&find_key(keys.report(id))?.value).ok();
        let header = response.header.unwrap_or_default();
        Ok(ClusterKeys {
            other_ordered_at: find_key(keys.order())
                .filter(|it| it.value == local.report.runs.other().order())
                .map(|it| Revision(it.mod_revision)),
            roll_call: Revision(find_key(keys.roll_call()).map_or(0, |it| it.mod_revision)),
            own_report: report_of(local.identity.member),
            reports: local.members.iter().map(|member| report_of(MemberId(member.id))).collect(),
            responder: MemberId(header.member_id),
            term: Term(header.raft_term),
        })
    }

    /// Only renews the lease if `cluster_keys` already contain the same report.
    pub(super) fn publish_report(
        &mut self,
        local: &LocalReport,
        cluster_keys: &ClusterKeys,
        timeout: Duration,
    ) -> Result<(), Status> {
        // `urdctl takeover` writes a key, the roll call, to see which members run. They repeat its
        // revision in their reports.
        let report = TakeoverReport { roll_call: cluster_keys.roll_call, ..local.report.clone() };
        let recently_renewed_lease =
            self.lease.filter(|(_, renewed_at)| renewed_at.elapsed() < RENEWAL_INTERVAL);
        if let Some((lease_id, _)) = self.lease
            && cluster_keys.own_report.as_ref() == Some(&report)
        {
            // A prepared member is about to switch. A renewal has a long timeout, and could delay
            // that.
            if recently_renewed_lease.is_none() && !report.is_prepared {
                // The response has the lease's TTL.
                let is_alive = block_on(self.client.keep_alive(lease_id.0))? > 0;
                self.lease = is_alive.then(|| (lease_id, Instant::now()));
            }
            return Ok(());
        }
        // If a call below fails, the lease may have expired, so the next attempt grants a new one.
        self.lease = None;
        let (lease, renewed_at) = match recently_renewed_lease {
            Some(lease) => lease,
            None => (self.grant_lease(timeout)?, Instant::now()),
        };
        let value = serde_json::to_vec(&report).expect("invariant: a report is JSON");
        let request = pb::PutRequest {
            key: TakeoverKeys(local.identity.cluster).report(local.identity.member).into(),
            value: value.into(),
            lease: lease.0,
            ..Default::default()
        };
        let put = self.client.unary_within(timeout, "/etcdserverpb.KV/Put", request);
        let _: pb::PutResponse = block_on(put)?;
        self.lease = Some((lease, renewed_at));
        Ok(())
    }

    fn grant_lease(&self, timeout: Duration) -> Result<LeaseId, Status> {
        let request = pb::LeaseGrantRequest { id: 0, ttl: LEASE_SECONDS };
        let grant = self.client.unary_within(timeout, "/etcdserverpb.Lease/LeaseGrant", request);
        block_on(grant).map(|granted: pb::LeaseGrantResponse| LeaseId(granted.id))
    }

    pub(super) fn give_order(
        &self,
        local: &LocalReport,
        order: &SwitchOrder,
    ) -> Result<(), Status> {
        let key = TakeoverKeys(local.identity.cluster).order().into();
        let put = pb::PutRequest { key, value: order.program.order().into(), ..Default::default() };
        let _: pb::PutResponse = block_on(self.client.unary("/etcdserverpb.KV/Put", put))?;
        let request = pb::AuthRoleAddRequest { name: order.role() };
        match block_on(self.client.unary("/etcdserverpb.Auth/RoleAdd", request)) {
            // Another member has given the same order.
            Err(status) if status.code() == Code::FailedPrecondition => Ok(()),
            added => added.map(|_: pb::AuthRoleAddResponse| ()),
        }
    }
}

/// The certificates of the flags `--takeover-...`. By default, the member uses its server
/// certificate, as etcd's gateway does.
fn client_tls_settings(config: &Config) -> tls::Settings {
    let takeover_tls = &config.takeover.tls;
    let server_tls = &config.tls.client;
    let mut tls = takeover_tls.clone();
    tls.trusted_ca_file =
        takeover_tls.trusted_ca_file.clone().or_else(|| server_tls.trusted_ca_file.clone());
    // With `--auto-tls`, certificates are self-signed and cannot be verified.
    tls.skip_server_verification = config.tls.client_auto && tls.trusted_ca_file.is_none();
    if takeover_tls.client_cert_file.is_none() && server_tls.needs_client_certificate() {
        tls.client_cert_file =
            server_tls.client_cert_file.clone().or_else(|| server_tls.cert_file.clone());
        tls.client_key_file =
            server_tls.client_key_file.clone().or_else(|| server_tls.key_file.clone());
    }
    expecting_name_of(&config.advertise_client_urls, /* is_required */ false, tls)
}
