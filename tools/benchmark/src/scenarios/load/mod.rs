//! Loads that consist of independent operations on a set of keys.
//!
//! A [`Description`] comes from the [`flags`] of `load`, or from one of the [`presets`]. Each of its
//! operations is sent from a [`template`] if it can be, and otherwise by [`operations`].

mod description;
mod distribution;
mod documents;
pub(crate) mod flags;
mod operations;
pub(crate) mod presets;
mod template;

use std::iter::once;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use futures_lite::FutureExt;
use urd_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse,
    WatchCreateRequest,
};
use urd_tools::grpc::resumer::Resumer;
use urd_tools::runtime::Timer;

use self::description::Action;
pub(crate) use self::description::Description;
use self::operations::Operator;
use self::template::Template;
use super::messages::{get, put, put_op};
use super::preparation::{apply_all, clear};
use super::thread::{LoadClient, Method, ScenarioThread};
use super::watching::{
    EventReceivers, KIND_EVENT, KIND_EVENT_FROM_PUT, KIND_WATCH_CREATE, Measure, POLL_INTERVAL,
    WatchStream, WatchedWrites, WatcherPlan,
};
use super::{Scenario, ScenarioFuture};
use crate::schedule::ScheduledRequest;

/// The key that describes the loaded keys.
const MARK: &str = "description";

pub(crate) struct Load {
    description: Arc<Description>,
    /// `None` without watchers.
    writes: Option<Arc<WatchedWrites>>,
}

impl Load {
    pub(crate) fn new(description: Description) -> Load {
        let writes =
            description.watchers.map(|_| Arc::new(WatchedWrites::new(1, Measure::FromPutToo)));
        Load { description: Arc::new(description), writes }
    }

    /// Writes the keys, unless an earlier run has left them and a mark with their `settings`.
    async fn load_keys(&self, thread: &Rc<ScenarioThread>, settings: &str) -> Result<(), String> {
        let Description { mix, keys, values, .. } = &*self.description;
        let (channel, mark) = (thread.channel(0), keys.other(MARK));
        let keeps_keys = !mix.has(&Action::Insert) && !mix.has(&Action::Delete);
        let all =
            RangeRequest { range_end: keys.end(), count_only: true, ..get(keys.prefix.into()) };
        let (all, _): (RangeResponse, _) = thread.call(&channel, Method::Range, &all).await?;
        let (found, _): (RangeResponse, _) =
            thread.call(&channel, Method::Range, &get(mark.clone())).await?;
        let is_marked = found.kvs.first().is_some_and(|pair| pair.value == settings);
        if keeps_keys && is_marked && all.count.cast_unsigned() == keys.count {
            return Ok(());
        }
        clear(thread, keys.prefix).await?;
        let load = self.description.clone();
        let write =
            move |key| put_op(put(load.keys.key(key), load.values.value(load.seed, key, 0)));
        apply_all(thread, keys.count, keys.size + values.bytes_max(), write).await?;
        thread.add_to_counter("loaded-keys", keys.count);
        if keeps_keys {
            let mark = put(mark, settings.to_owned().into());
            thread.call::<_, PutResponse>(&channel, Method::Put, &mark).await?;
        }
        Ok(())
    }

    /// Returns this thread's watch streams.
    async fn prepare(&self, thread: &Rc<ScenarioThread>) -> Result<Vec<WatchStream>, String> {
        let Description { loading, watchers, keys, .. } = &*self.description;
        if thread.index == 0 && self.description.outdates_loaded_keys() {
            let mark =
                DeleteRangeRequest { key: keys.other(MARK), ..DeleteRangeRequest::default() };
            let channel = thread.channel(0);
            thread.call::<_, DeleteRangeResponse>(&channel, Method::DeleteRange, &mark).await?;
        }
        while let Some(settings) =
            loading.as_ref().filter(|_| !thread.shared.is_loaded.load(SeqCst))
        {
            if thread.index == 0 {
                let loaded = self.load_keys(thread, settings).await;
                loaded.map_err(|error| format!("loading the keys: {error}"))?;
                thread.shared.is_loaded.store(true, SeqCst);
            } else {
                Timer::new(POLL_INTERVAL).await;
            }
        }
        let Some(((count, args), writes)) = watchers.zip(self.writes.as_ref()) else {
            return Ok(Vec::new());
        };
        writes.register_writer();
        let request = WatchCreateRequest {
            key: keys.prefix.into(),
            range_end: keys.end(),
            ..WatchCreateRequest::default()
        };
        let plan = WatcherPlan { request, target: 0 };
        WatchStream::open_all(thread, writes, count, args, |_| once(plan.clone())).await
    }

    async fn send_requests(&self, thread: &Rc<ScenarioThread>) {
        let load = self.description.clone();
        let templates =
            load.mix.operations.iter().map(|it| Template::of(&load, it, &thread.shared));
        let templates = Vec::from_iter(templates);
        let operator = Operator::new(load.clone(), thread.clone(), self.writes.clone());
        let send = async move |thread: &ScenarioThread,
                               client: &LoadClient,
                               resumer: &Resumer,
                               request: ScheduledRequest| {
            let chosen = load.mix.choose(load.seed, request.number);
            if let Some(template) = &templates[chosen] {
                let on_read = |has_found| operator.count_read(has_found);
                return template.send(thread, &client.channel, resumer, request, on_read).await;
            }
            let operation = &load.mix.operations[chosen];
            // The box keeps the state of the clients that use templates small.
            let outcome =
                Box::pin(operator.perform(&operation.action, &client.channel, request)).await;
            thread.record_outcome(operation.kind, client, &request, outcome)
        };
        let Description { compaction, keys, .. } = &*self.description;
        thread.run_load(send).or(compaction.run(thread, keys.prefix)).await;
    }
}

impl Scenario for Load {
    fn kinds(&self) -> Vec<&'static str> {
        let operations = &self.description.mix.operations;
        let mut kinds = Vec::from_iter(operations.iter().map(|operation| operation.kind));
        if self.writes.is_some() {
            kinds.extend([KIND_EVENT, KIND_EVENT_FROM_PUT, KIND_WATCH_CREATE]);
        }
        let has_leases = operations.iter().any(|it| matches!(it.action, Action::LeasedPut(_)));
        kinds.extend(has_leases.then_some(super::leases::KIND_GRANT));
        kinds
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            let streams = self.prepare(&thread).await?;
            thread.begin_load()?;
            let Some(((_, args), writes)) = self.description.watchers.zip(self.writes.as_ref())
            else {
                self.send_requests(&thread).await;
                return Ok(());
            };
            let receivers = EventReceivers::spawn(&thread, writes, streams);
            self.send_requests(&thread).await;
            writes.finish_writer();
            receivers.finish(&thread, writes, args.event_timeout).await;
            Ok(())
        })
    }
}
