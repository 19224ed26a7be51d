//! Properties that the simulator does not observe.

use std::cell::RefCell;
use std::io::{self, Write};
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures_lite::future::{block_on, pending, poll_once};
use prost::Message;
use tokio::sync::oneshot;
use urd_base::ids::{Index, Revision};
use urd_formats::etcd::EtcdFileError;
use urd_formats::etcd::bolt::read::Database;
use urd_proto::authpb::User;
use urd_proto::etcdserverpb as pb;
use urd_rpc::method::Method;
use urd_rpc::status::Status;
use urd_store::command::{Batch, BatchBuilder, Command};
use urd_store::migration::{Changes, Copied, MigratedUsers, MigrationRequest};
use urd_store::{Damage, Store};

use super::proposals::Proposals;
use super::*;
use urd_api::migration::Migration;
use urd_api::migration::source::{
    HttpAnswer, OpenPage, PerEndpoint, Responses, SourceCall, SourceLink, UnusableEndpoint,
};

/// A leader whose log has space for all steps but those with changes.
#[derive(Default)]
struct NearlyFullLeader {
    migration: Migration,
    applied: RefCell<Vec<Step>>,
    /// `None` means an empty store.
    published: Rc<RefCell<Option<View>>>,
}

impl MigratingMember for NearlyFullLeader {
    fn view(&self) -> View {
        self.published.borrow().clone().unwrap_or_else(|| Store::new().view())
    }

    fn migration(&self) -> &Migration {
        &self.migration
    }

    fn files(&self) -> &impl SnapshotFiles {
        &Silent
    }

    fn leading_term(&self) -> Option<Term> {
        Some(Term(1))
    }

    fn refuses_growth(&self) -> bool {
        false
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn request_bytes_max(&self) -> usize {
        1 << 20
    }

    fn propose(&self, _: Term, step: Bytes) -> oneshot::Receiver<Result<(), String>> {
        let (sender, receiver) = oneshot::channel();
        match MigrationRequest::decode(step).unwrap().step.unwrap() {
            Step::Changes(_) => sender.send(Err("the disk is full".to_owned())).unwrap(),
            step => {
                self.applied.borrow_mut().push(step);
                sender.send(Ok(())).unwrap();
            }
        }
        receiver
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn sleep(&self, _: Duration) -> impl Future<Output = ()> {
        pending()
    }

    fn report_damage(&self, _: &Damage) {}
    fn measure(&self, _: MigrationMeasurement) {}
}

/// A source that never responds, and a directory that keeps nothing.
struct Silent;

impl SourceLink for Silent {
    fn call(&self, _: Duration, _: Method, _: Bytes) -> SourceCall<'_, Result<Bytes, Status>> {
        Box::pin(pending())
    }

    fn call_as(
        &self,
        _: Option<Bytes>,
        _: Duration,
        _: Method,
        _: Bytes,
    ) -> SourceCall<'_, Result<Bytes, Status>> {
        Box::pin(pending())
    }

    fn open(&self, _: Method, _: Bytes) -> SourceCall<'_, Result<Responses, Status>> {
        Box::pin(pending())
    }

    fn lease_times(
        &self,
        _: Vec<LeaseId>,
    ) -> SourceCall<'_, Result<Vec<pb::LeaseTimeToLiveResponse>, Status>> {
        Box::pin(pending())
    }

    fn statuses(&self) -> SourceCall<'_, PerEndpoint<pb::StatusResponse, UnusableEndpoint>> {
        Box::pin(pending())
    }

    fn hashes(&self, _: Revision, _: Duration) -> SourceCall<'_, PerEndpoint<pb::HashKvResponse>> {
        Box::pin(pending())
    }

    fn metrics(&self) -> SourceCall<'_, PerEndpoint<Bytes>> {
        Box::pin(pending())
    }

    fn begin_page(&self, _: String, _: String) -> SourceCall<'_, Result<OpenPage, Status>> {
        Box::pin(pending())
    }

    fn page(
        &self,
        _: Option<String>,
        _: String,
        _: Duration,
    ) -> SourceCall<'_, Result<HttpAnswer, Status>> {
        Box::pin(pending())
    }

    fn stay_with(&self, _: u64) {}

    fn endpoints(&self) -> &str {
        ""
    }
}

impl SnapshotFiles for Silent {
    fn path(&self, name: &str) -> PathBuf {
        name.into()
    }

    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        Ok(Vec::new())
    }

    fn free_bytes(&self) -> u64 {
        u64::MAX
    }

    fn create(&self, _: &str) -> io::Result<impl Write> {
        Ok(io::sink())
    }

    fn keep_as(&self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn open_verified(&self, _: &str) -> impl Future<Output = Result<Database, EtcdFileError>> {
        pending()
    }
}

/// The view of a migration that has copied only the user `ann`.
fn view_during_copy() -> View {
    let ann = User {
        name: "ann".into(),
        password: "hash".into(),
        options: Some(Default::default()),
        ..User::default()
    };
    let users = MigratedUsers { revision: 2, users: vec![ann], ..MigratedUsers::default() };
    let mut store = Store::new();
    for step in [Step::Begin(Begin { cluster_id: 7 }), Step::Users(users)] {
        let mut batch = BatchBuilder::default();
        batch.append_command(&Command::Migration(MigrationRequest { step: Some(step) }));
        let batch = Batch::decode(batch.finish()).unwrap();
        let index = Index(store.applied().0 + 1);
        store.apply(index, Term(1), &batch).unwrap().remove(0).unwrap();
    }
    store.publish()
}

#[test]
fn a_phase_does_not_keep_its_first_view() {
    let view = view_during_copy();
    let name_in_view = Arc::downgrade(view.auth().user("ann").unwrap().name());
    let published = Rc::new(RefCell::new(Some(view)));
    let leader = NearlyFullLeader { published: Rc::clone(&published), ..Default::default() };

    let mut copying = pin!(run(leader, SourceClient::new(Arc::new(Silent))));
    assert!(block_on(poll_once(&mut copying)).is_none());
    published.take();
    assert!(name_in_view.upgrade().is_none());
}

#[test]
fn a_copy_does_not_end_after_refused_changes() {
    let leader = NearlyFullLeader::default();
    let mut proposals = Proposals::new(&leader, Term(1));
    block_on(proposals.add(Step::Changes(Changes::default()))).unwrap();
    let ended = block_on(proposals.add(Step::Copied(Copied {})));
    assert!(matches!(ended, Err(Interruption::Refused(_))));
    assert!(leader.applied.borrow().is_empty());
}
