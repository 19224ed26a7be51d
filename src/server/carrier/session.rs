//! A client of the member's own cluster, which publishes the member's report and reads the order.

use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use tonic::Status;
use urd_base::identity::Identity;
use urd_base::ids::{MemberId, Revision, Term};
use urd_base::takeover::{Keys, Program, Report};
use urd_base::tls;
use urd_base::url::Url;
use urd_client::{Client, Source};
use urd_config::Config;
use urd_proto::etcdserverpb::{self as pb, compare, request_op};

/// The TTL of a report.
const LEASE_SECONDS: i64 = 10;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

/// The state of the member, as its program knows it.
#[derive(Clone, Debug)]
pub(super) struct Local {
    pub(super) identity: Identity,
    pub(super) members: Vec<pb::Member>,
    pub(super) report: Report,
    /// Orders up to this revision are ignored.
    pub(super) spent: Revision,
}

/// The client URLs of all members, this member's first.
pub(super) fn endpoints(local: &Local) -> Vec<Url> {
    let mut members: Vec<_> = local.members.iter().collect();
    members.sort_by_key(|member| member.id != local.identity.member.0);
    let urls = members.into_iter().flat_map(|member| &member.client_ur_ls);
    urls.filter_map(|url| Url::parse(url).ok()).collect()
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    pub(super) program: Program,
    pub(super) revision: Revision,
}

/// The cluster's keys, as of one linearizable read.
pub(super) struct Board {
    pub(super) order: Option<Order>,
    /// The report of each member, if it has one.
    pub(super) reports: Vec<Option<Report>>,
    /// The member that has answered.
    pub(super) member: MemberId,
    pub(super) term: Term,
}

/// A connection, and the report that it has published.
pub(super) struct Session {
    client: Client,
    pub(super) endpoints: Vec<Url>,
    /// The report's lease, and the time of its last renewal.
    lease: Option<(i64, Instant)>,
    published: Option<Report>,
}

impl Session {
    pub(super) fn start(
        config: &Config,
        local: &Local,
        endpoints: Vec<Url>,
    ) -> Result<Self, Status> {
        if endpoints.is_empty() {
            return Err(Status::unavailable("no member has published its client URLs yet"));
        }
        let source = Source {
            endpoints: endpoints.clone(),
            tls: tls_of(config),
            login: config.takeover.login.clone(),
            ca_flag: "--takeover-cacert",
        };
        let client = Client::start(&source).map_err(|it| Status::unavailable(it.to_string()))?;
        client.stay_with(local.identity.cluster.0);
        Ok(Self { client, endpoints, lease: None, published: None })
    }

    pub(super) fn read(&self, local: &Local, timeout: Duration) -> Result<Board, Status> {
        let keys = Keys(local.identity.cluster);
        let [key, range_end] = keys.range().map(Into::into);
        let request = pb::RangeRequest { key, range_end, ..Default::default() };
        let read = self.client.unary_within(timeout, "/etcdserverpb.KV/Range", request);
        let response: pb::RangeResponse = block_on(read)?;
        let find = |key: String| response.kvs.iter().find(|it| it.key == key);
        let order = find(keys.order()).and_then(|it| {
            Some(Order {
                program: Program::of_order(&it.value)?,
                revision: Revision(it.mod_revision),
            })
        });
        let report = |member: &pb::Member| {
            serde_json::from_slice(&find(keys.report(MemberId(member.id)))?.value).ok()
        };
        let header = response.header.unwrap_or_default();
        Ok(Board {
            order,
            reports: local.members.iter().map(report).collect(),
            member: MemberId(header.member_id),
            term: Term(header.raft_term),
        })
    }

    /// Renews the lease if that is due, and puts the report if it has changed.
    pub(super) fn publish(&mut self, local: &Local, timeout: Duration) -> Result<(), Status> {
        if let Some((id, renewed_at)) = self.lease
            && renewed_at.elapsed() >= RENEWAL_INTERVAL
            && self.published.as_ref() == Some(&local.report)
            && !local.report.is_prepared
        {
            let is_alive = block_on(self.client.keep_alive(id))? > 0;
            self.lease = is_alive.then(|| (id, Instant::now()));
        }
        if self.lease.is_some() && self.published.as_ref() == Some(&local.report) {
            return Ok(());
        }
        let lease = match self.lease.take().filter(|(_, at)| at.elapsed() < RENEWAL_INTERVAL) {
            Some(lease) => lease,
            None => (self.grant(timeout)?, Instant::now()),
        };
        let value = serde_json::to_vec(&local.report).expect("invariant: a report is JSON");
        let request = pb::PutRequest {
            key: Keys(local.identity.cluster).report(local.identity.member).into(),
            value: value.into(),
            lease: lease.0,
            ..Default::default()
        };
        let put = self.client.unary_within(timeout, "/etcdserverpb.KV/Put", request);
        let _: pb::PutResponse = block_on(put)?;
        self.lease = Some(lease);
        self.published = Some(local.report.clone());
        Ok(())
    }

    fn grant(&self, timeout: Duration) -> Result<i64, Status> {
        let request = pb::LeaseGrantRequest { id: 0, ttl: LEASE_SECONDS };
        let grant = self.client.unary_within(timeout, "/etcdserverpb.Lease/LeaseGrant", request);
        block_on(grant).map(|granted: pb::LeaseGrantResponse| granted.id)
    }

    /// Orders the switch to Urd, unless there has been any order.
    pub(super) fn give_first_order(&self, local: &Local) -> Result<(), Status> {
        let key = Keys(local.identity.cluster).order();
        let is_missing = pb::Compare {
            key: key.clone().into(),
            target: compare::CompareTarget::Create.into(),
            target_union: Some(compare::TargetUnion::CreateRevision(0)),
            ..Default::default()
        };
        let value = Program::Urd.order().into();
        let put = pb::PutRequest { key: key.into(), value, ..Default::default() };
        let put = pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) };
        let request =
            pb::TxnRequest { compare: vec![is_missing], success: vec![put], failure: Vec::new() };
        block_on(self.client.unary("/etcdserverpb.KV/Txn", request)).map(|_: pb::TxnResponse| ())
    }
}

/// The certificates of the flags `--takeover-...`. By default, the member uses its server certificate, as etcd's gateway does.
fn tls_of(config: &Config) -> tls::Settings {
    let given = &config.takeover.tls;
    let server = &config.tls.client;
    let mut tls = given.clone();
    tls.trusted_ca_file = given.trusted_ca_file.clone().or_else(|| server.trusted_ca_file.clone());
    tls.skip_server_verification = config.tls.client_auto && tls.trusted_ca_file.is_none();
    if given.client_cert_file.is_none() && server.needs_client_certificate() {
        tls.client_cert_file = server.client_cert_file.clone().or_else(|| server.cert_file.clone());
        tls.client_key_file = server.client_key_file.clone().or_else(|| server.key_file.clone());
    }
    tls
}
