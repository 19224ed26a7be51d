//! `watch-resume`: watchers of quiet keys come back, and catch up with a long history.
//!
//! clientv3 resumes a watcher that has had no event at the revision at which it began, so every
//! restart of a member causes this. Each watched key is put before and after the unrelated changes,
//! so the second event proves that its watcher has caught up.

use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use clap::Args;
use urd_proto::etcdserverpb::WatchCreateRequest;
use urd_tools::grpc::channel::Channel;

use super::events::EventStream;
use super::messages::{put, put_op};
use super::preparation::{apply_all, clear, key_number, run_key};
use super::thread::{LoadClient, ScenarioThread};
use super::{Scenario, ScenarioFuture};
use crate::args::{Amount, LoadLimits};
use crate::generate::random_letters;

const UNRELATED_KEYS: u64 = 10_000;
/// The values of each watched key, in order.
const VALUES: [&str; 2] = ["before", "after"];

#[derive(Clone, Debug, Args)]
#[command(mut_arg("total", |it| it.help("Total number of requests; 10 unless --duration ends the run")))]
pub(crate) struct WatchResumeArgs {
    #[command(flatten)]
    amount: Amount,
    /// Watchers that each request resumes, each with its own key
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    watchers: u64,
    /// Changes of other keys to write first
    #[arg(long, default_value_t = 100_000)]
    history: u64,
    /// Value size of these changes, in bytes
    #[arg(long, default_value_t = 256)]
    val_size: u32,
    /// Resume at this revision, to use a history that already exists
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    start_revision: Option<i64>,
}

impl WatchResumeArgs {
    pub(crate) fn limits(&self) -> LoadLimits {
        LoadLimits { total_default: Some(10), ..self.amount.limits() }
    }
}

pub(crate) struct WatchResume {
    args: WatchResumeArgs,
    prefix: &'static str,
    unrelated_value: Bytes,
    /// The revision at which the run began.
    revision: OnceLock<i64>,
}

impl WatchResume {
    pub(crate) fn new(args: &WatchResumeArgs, prefix: &'static str, seed: u64) -> WatchResume {
        let unrelated_value = random_letters(seed, args.val_size);
        WatchResume { args: args.clone(), prefix, unrelated_value, revision: OnceLock::new() }
    }

    async fn write_history(&self, thread: &Rc<ScenarioThread>) -> Result<(), String> {
        let prefix = self.prefix;
        let revision = clear(thread, prefix).await?;
        self.revision.get_or_init(|| revision);
        let put_watched = |value: &'static str| {
            let operation = move |nth| put_op(put(run_key(prefix, revision, nth), value.into()));
            apply_all(thread, self.args.watchers, value.len(), operation)
        };
        put_watched(VALUES[0]).await?;
        let value = self.unrelated_value.clone();
        let unrelated = move |nth| {
            put_op(put(format!("{prefix}other/{}", nth % UNRELATED_KEYS).into(), value.clone()))
        };
        apply_all(thread, self.args.history, self.unrelated_value.len(), unrelated).await?;
        put_watched(VALUES[1]).await
    }

    /// Uses a new connection, whose end also cancels the watchers.
    async fn resume(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
    ) -> Result<Instant, String> {
        let revision = *self.revision.get().expect("invariant: the history precedes the load");
        let connected = Channel::connect(thread.connections.dial(client.slot)).await;
        let channel = connected.map_err(|error| error.to_string())?;
        let mut stream = EventStream::open(&channel);
        // Like clientv3, wait for each confirmation.
        for nth in 0..self.args.watchers {
            let request = WatchCreateRequest {
                key: run_key(self.prefix, revision, nth),
                start_revision: self.args.start_revision.unwrap_or(revision + 1),
                ..WatchCreateRequest::default()
            };
            stream.create(thread, [request]).await?;
        }
        let mut due_values = vec![VALUES.iter(); self.args.watchers as usize];
        for _ in 0..due_values.len() * VALUES.len() {
            let event = stream.next(thread).await?;
            let due = due_values.get_mut(event.watcher as usize).and_then(Iterator::next);
            if key_number(&event.pair.key)? != event.watcher
                || due.is_none_or(|due| event.pair.value != *due)
            {
                let error = "watch: a watcher got a wrong event, or its events out of order";
                return thread.abort("resume", error.into()).await;
            }
        }
        thread.add_to_counter("events-received", self.args.watchers * VALUES.len() as u64);
        Ok(Instant::now())
    }
}

impl Scenario for WatchResume {
    fn kinds(&self) -> Vec<&'static str> {
        vec!["resume"]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            if thread.index == 0 {
                self.write_history(&thread).await?;
            }
            thread.begin_load()?;
            thread
                .run_clients(async move |thread: &ScenarioThread, client: &LoadClient, _| {
                    (
                        "resume",
                        thread.with_valid_token(async || self.resume(thread, client).await).await,
                    )
                })
                .await;
            Ok(())
        })
    }
}
