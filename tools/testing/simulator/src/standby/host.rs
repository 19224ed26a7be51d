//! Runs the product's replicator and guard on a simulated member's shard.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use prost::Message;
use tokio::sync::oneshot;
use urd_api::migration::Migration;
use urd_api::node::{StateAccess, Tasks};
use urd_api::shard::Shard;
use urd_base::ids::Term;
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::{EtcdFileError, snapshot};
use urd_replicator::{MigratingMember, MigrationMeasurement, SnapshotFiles};
use urd_rpc::reply::callback;
use urd_store::command::CommandKind;
use urd_store::migration::{MigrationRequest, Step};
use urd_store::{Damage, View};

use crate::host::SteppedHost;
use crate::settings::Canary;

/// A member's directory for snapshots. It outlives the member's processes.
#[derive(Default)]
pub(crate) struct MemoryFiles {
    files: RefCell<BTreeMap<String, Vec<u8>>>,
    pub(crate) is_full: Cell<bool>,
}

impl MemoryFiles {
    pub(crate) fn has(&self, name: &str) -> bool {
        self.files.borrow().contains_key(name)
    }

    pub(crate) fn wipe(&self) {
        self.files.take();
    }
}

struct OpenFile<'a>(&'a MemoryFiles, String);

impl Write for OpenFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.is_full.get() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0.files.borrow_mut().get_mut(&self.1).ok_or(io::ErrorKind::NotFound)?.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SnapshotFiles for MemoryFiles {
    fn path(&self, name: &str) -> PathBuf {
        name.into()
    }

    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        Ok(self.files.borrow().iter().map(|(name, it)| (name.clone(), it.len() as u64)).collect())
    }

    fn free_bytes(&self) -> u64 {
        if self.is_full.get() { 0 } else { 1 << 40 }
    }

    fn create(&self, name: &str) -> io::Result<impl Write> {
        self.files.borrow_mut().insert(name.to_owned(), Vec::new());
        Ok(OpenFile(self, name.to_owned()))
    }

    fn keep_as(&self, name: &str, new_name: &str) -> io::Result<()> {
        let mut files = self.files.borrow_mut();
        let bytes = files.remove(name).ok_or(io::ErrorKind::NotFound)?;
        files.insert(new_name.to_owned(), bytes);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files.borrow_mut().remove(name);
        Ok(())
    }

    async fn open_verified(&self, name: &str) -> Result<Database, EtcdFileError> {
        let bytes = self.files.borrow().get(name).cloned().unwrap_or_default();
        let database = Database::from_bytes(Bytes::from(bytes))?;
        snapshot::verify(&database).map(|()| database)
    }
}

pub(crate) struct ReplicatorHost {
    pub(crate) shard: Rc<Shard<SteppedHost>>,
    pub(crate) files: Rc<MemoryFiles>,
    pub(crate) request_bytes_max: usize,
    pub(crate) canary: Option<Canary>,
}

impl ReplicatorHost {
    /// Starts tasks that end with the shard's process.
    pub(crate) fn spawn(self) {
        let shard = Rc::clone(&self.shard);
        let client = shard.state().migration.client().expect("a standby has a source").clone();
        shard.spawn(urd_replicator::run(self, client));
        shard.spawn_with(urd_api::v3::migration::guard);
    }

    /// [`Canary::StaleDownload`].
    fn rebase(&self, step: Bytes) -> Bytes {
        let mut request = MigrationRequest::decode(step).expect("a step can be decoded");
        if let Some(Step::Stage(staged)) = &mut request.step {
            staged.replaces = self.view().revision().0;
        }
        request.encode_to_vec().into()
    }
}

impl MigratingMember for ReplicatorHost {
    fn view(&self) -> View {
        self.shard.published().view.clone()
    }

    fn migration(&self) -> &Migration {
        &self.shard.state().migration
    }

    fn files(&self) -> &impl SnapshotFiles {
        &*self.files
    }

    fn leading_term(&self) -> Option<Term> {
        if self.canary == Some(Canary::StaleDownload) {
            return Some(Term(1));
        }
        urd_replicator::leading_term(&self.shard.published(), self.shard.state().identity.member)
    }

    fn refuses_growth(&self) -> bool {
        self.shard.refuses_growth()
    }

    fn is_stopping(&self) -> bool {
        self.shard.is_draining()
    }

    fn request_bytes_max(&self) -> usize {
        self.request_bytes_max
    }

    fn propose(&self, mut term: Term, mut step: Bytes) -> oneshot::Receiver<Result<(), String>> {
        if self.canary == Some(Canary::StaleDownload) {
            (term, step) = (self.shard.published().term, self.rebase(step));
        }
        let (sender, receiver) = oneshot::channel();
        let reply = callback(|response| {
            sender.send(response.map(drop).map_err(|status| status.message.into_owned())).ok();
        });
        if !self.is_stopping() {
            self.shard.propose_as_leader(term, CommandKind::Migration, &step, reply);
        }
        receiver
    }

    fn now(&self) -> Instant {
        self.shard.now()
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(self.shard.unix_seconds())
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        self.shard.sleep(duration)
    }

    fn report_damage(&self, damage: &Damage) {
        self.shard.report_damage(damage);
    }

    fn measure(&self, _: MigrationMeasurement) {}
}
