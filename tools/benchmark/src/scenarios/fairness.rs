//! `fairness`: puts at a fixed rate, first alone and then beside clients that list everything in a
//! loop.
//!
//! Before the clock starts, the keys to list are written, unless they are there. The report has the
//! puts of both halves (`put-alone`, `put-beside`) and the lists. The lists have a thread of their
//! own, which drops the bytes as they arrive.

use super::messages::{put, put_op};
use super::preparation::apply_all;
use super::thread::{Method, ScenarioThread};
use super::{Scenario, ScenarioFuture};
use crate::args::{Consistency, LoadLimits};
use crate::generate::random_letters;
use crate::schedule::ScheduledRequest;
use crate::start::executor;
use bytes::Bytes;
use clap::Args;
use futures_lite::FutureExt;
use rustix::process::Pid;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use urd_proto::etcdserverpb::{PutResponse, RangeRequest, RangeResponse};
use urd_proto::keys::prefix_end;
use urd_tools::flags::duration;
use urd_tools::grpc::channel::Channel;
use urd_tools::grpc::connection::Keep;
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::unary::framed;
use urd_tools::process::proc_number;
use urd_tools::runtime::{self, Timer};

const KIND_PUT_ALONE: &str = "put-alone";
const KIND_PUT_BESIDE: &str = "put-beside";
const KIND_LIST: &str = "list";
/// Interval at which the listing clients check whether to begin or stop.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Args)]
pub(crate) struct FairnessArgs {
    /// Duration of each half of the run: first only puts, then puts while other clients list all
    /// keys
    #[arg(long, default_value = "10s", value_parser = duration)]
    half: Duration,
    /// Puts per second
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Clients that list all keys in a loop, each with a connection
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    listers: u64,
    /// Number of keys to list
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Value size of the listed keys, in bytes
    #[arg(long, default_value_t = 1000)]
    val_size: u32,
    /// Linearizable (l) or serializable (s) lists
    #[arg(long, default_value = "l")]
    consistency: Consistency,
    /// Process id of a server on this machine, to report its peak memory without and with the
    /// listing clients
    #[arg(long, value_name = "PID")]
    server_pid: Option<u32>,
}

impl FairnessArgs {
    pub(crate) fn limits(&self) -> LoadLimits {
        let puts = (self.half.as_secs_f64() * 2.0 * self.rate as f64).ceil() as u64;
        LoadLimits { rate: self.rate, total: Some(puts), total_default: None }
    }
}

pub(crate) struct Fairness {
    args: FairnessArgs,
    /// The prefix of the keys that are listed.
    listed: String,
    put_key: Bytes,
    value: Bytes,
    listers_may_begin: AtomicBool,
    listers_must_stop: AtomicBool,
}

/// The thread of the clients that list all keys in a loop.
type Listers = JoinHandle<Result<ListResults, String>>;

#[derive(Default)]
struct ListResults {
    begins_and_ends: Vec<(Instant, Instant)>,
    errors: Vec<String>,
    received_bytes: u64,
}

impl Fairness {
    pub(crate) fn new(args: &FairnessArgs, prefix: &str, seed: u64) -> Fairness {
        Fairness {
            args: args.clone(),
            listed: format!("{prefix}listed/"),
            put_key: format!("{prefix}put").into(),
            value: random_letters(seed, args.val_size),
            listers_may_begin: AtomicBool::new(false),
            listers_must_stop: AtomicBool::new(false),
        }
    }

    fn list_request(&self) -> RangeRequest {
        RangeRequest {
            key: self.listed.clone().into(),
            range_end: prefix_end(self.listed.as_bytes()),
            serializable: self.args.consistency == Consistency::Serializable,
            ..RangeRequest::default()
        }
    }

    /// Writes the keys to list, unless exactly `--keys` exist already.
    async fn write_listed_keys(
        self: &Arc<Self>,
        thread: &Rc<ScenarioThread>,
    ) -> Result<(), String> {
        let count_request = RangeRequest { count_only: true, ..self.list_request() };
        let channel = thread.channel(0);
        let (found, _): (RangeResponse, _) =
            thread.call(&channel, Method::Range, &count_request).await?;
        if u64::try_from(found.count) == Ok(self.args.keys) {
            return Ok(());
        }
        let (listed, value) = (self.listed.clone(), self.value.clone());
        let put_key = move |nth| put_op(put(format!("{listed}{nth:010}").into(), value.clone()));
        apply_all(thread, self.args.keys, self.value.len(), put_key).await
    }

    async fn run_listers(self: Arc<Self>, dial: Dial) -> Result<ListResults, String> {
        let lists = Rc::new(RefCell::new(ListResults::default()));
        let mut tasks = Vec::new();
        for _ in 0..self.args.listers {
            let connected = Channel::connect(dial.clone()).await;
            let channel = connected.map_err(|error| error.to_string())?;
            let this = self.clone();
            let lists = lists.clone();
            tasks.push(runtime::spawn_local(async move {
                wait_until_set(&this.listers_may_begin).await;
                wait_until_set(&this.listers_must_stop)
                    .or(this.list_in_loop(&channel, &lists))
                    .await;
                lists.borrow_mut().received_bytes += channel.bytes_received();
            }));
        }
        for task in tasks {
            task.await;
        }
        Ok(lists.take())
    }

    /// Returns only if the connection is lost for good.
    async fn list_in_loop(&self, channel: &Channel, lists: &RefCell<ListResults>) {
        let request = framed(&self.list_request());
        loop {
            let begin = Instant::now();
            let answer =
                channel.call(Method::Range.path_index(), request.clone(), Keep::Nothing).await;
            match answer.outcome {
                Ok(_) => lists.borrow_mut().begins_and_ends.push((begin, answer.at)),
                Err(error) => {
                    lists.borrow_mut().errors.push(error.to_string());
                    if channel.is_dead() {
                        return;
                    }
                    Timer::new(POLL_INTERVAL).await;
                }
            }
        }
    }

    async fn put(&self, thread: &ScenarioThread, request: ScheduledRequest) {
        let kind = if self.is_in_first_half(&request) { KIND_PUT_ALONE } else { KIND_PUT_BESIDE };
        let put = put(self.put_key.clone(), request.number.to_string().into());
        let _awaited = thread.begin_request(&request);
        let outcome = thread.call::<_, PutResponse>(&thread.channel(0), Method::Put, &put).await;
        match outcome {
            Ok((_, at)) => thread.record_response(kind, &request, at),
            Err(error) => thread.record_error(kind, error),
        }
    }

    fn is_in_first_half(&self, request: &ScheduledRequest) -> bool {
        u128::from(request.due_ns) < self.args.half.as_nanos()
    }

    /// Runs until cancelled.
    async fn record_peak_memory(self: Arc<Self>, thread: Rc<ScenarioThread>) {
        let Some(pid) = self.args.server_pid else { return };
        let process = i32::try_from(pid).ok().and_then(Pid::from_raw);
        loop {
            let kib = process.and_then(|process| proc_number(process, "status", "VmRSS:").ok());
            let Some(bytes) = kib.map(|kib| kib << 10) else {
                let error = format!("--server-pid={pid}: there is no such process");
                return thread.record_error(KIND_PUT_BESIDE, error);
            };
            let counter = if self.listers_may_begin.load(Ordering::SeqCst) {
                "server-bytes-beside"
            } else {
                "server-bytes-alone"
            };
            thread.measurements.borrow_mut().raise_counter_to(counter, bytes);
            Timer::new(MEMORY_INTERVAL).await;
        }
    }

    async fn finish_listers(
        &self,
        listers: Listers,
        thread: &ScenarioThread,
    ) -> Result<(), String> {
        self.listers_must_stop.store(true, Ordering::SeqCst);
        // Also release listing clients that still wait to begin, so that they see the stop.
        self.listers_may_begin.store(true, Ordering::SeqCst);
        // Poll instead of blocking in `join`: this thread's open puts must go on.
        while !listers.is_finished() {
            Timer::new(POLL_INTERVAL / 4).await;
        }
        let joined = listers.join().map_err(|_| "the list thread panicked")?;
        let ListResults { begins_and_ends, errors, received_bytes } = joined?;
        for (begin, end) in begins_and_ends {
            thread.record_latency(KIND_LIST, begin, end);
        }
        for error in errors {
            thread.record_error(KIND_LIST, error);
        }
        thread.add_to_counter("list-bytes", received_bytes);
        Ok(())
    }
}

async fn wait_until_set(flag: &AtomicBool) {
    while !flag.load(Ordering::SeqCst) {
        Timer::new(POLL_INTERVAL).await;
    }
}

impl Scenario for Fairness {
    fn kinds(&self) -> Vec<&'static str> {
        vec![KIND_PUT_ALONE, KIND_PUT_BESIDE, KIND_LIST]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            if thread.index > 0 {
                // Thread 0 runs the whole scenario. The other threads only join the start barrier,
                // so that the run can begin.
                return thread.begin_load();
            }
            self.write_listed_keys(&thread).await?;
            let client = thread.clients().first().ok_or("no client")?;
            let scenario = self.clone();
            let dial = thread.connections.dial(client.slot);
            let listers = std::thread::spawn(move || executor()?.run(scenario.run_listers(dial)));
            if let Err(error) = thread.begin_load() {
                return self.finish_listers(listers, &thread).await.and(Err(error));
            }
            let memory_sampler =
                runtime::spawn_local(self.clone().record_peak_memory(thread.clone()));
            let mut puts = Vec::new();
            while let Some(request) = thread.next_due_request(thread.schedule.now_ns()).await {
                if !self.is_in_first_half(&request) {
                    self.listers_may_begin.store(true, Ordering::SeqCst);
                }
                let this = self.clone();
                let shared_thread = thread.clone();
                // Each put has a task, so that a slow one does not delay the next.
                puts.push(runtime::spawn_local(
                    async move { this.put(&shared_thread, request).await },
                ));
            }
            // Stop the listing clients before awaiting the puts: a put that they starve would
            // otherwise prolong the run. That put's latency still includes its whole wait.
            self.finish_listers(listers, &thread).await?;
            for put in puts {
                put.await;
            }
            memory_sampler.cancel().await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{WorkloadArgs, parsed};

    #[test]
    fn both_halves_have_as_many_puts() {
        let cli = parsed("fairness --half=2s --rate=50");
        assert_eq!((cli.pace().rate, cli.pace().total), (50, Some(200)));
        let WorkloadArgs::Fairness(args) = &cli.workload else { panic!("not fairness") };
        let fairness = Fairness::new(args, "", 1);
        let request = |due_ns| ScheduledRequest { number: 0, due_ns };
        assert!(fairness.is_in_first_half(&request(1_999_999_999)));
        assert!(!fairness.is_in_first_half(&request(2_000_000_000)));
    }
}
