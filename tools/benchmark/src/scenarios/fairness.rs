//! `fairness`: puts at a fixed rate, first alone and then beside clients that list everything in a loop.
//!
//! Before the clock starts, the keys to list are written, unless they are there. The report has the puts of both halves
//! (`put-alone`, `put-beside`) and the lists. The lists have a thread of their own, which drops the bytes as they arrive.

use super::messages::{put, put_op};
use super::site::{Method, ScenarioThread};
use super::{Scenario, ScenarioFuture};
use crate::args::{Consistency, LoadLimits};
use crate::arrivals::Arrival;
use crate::generate::value;
use crate::start::{executor, try_join};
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
use urd_proto::etcdserverpb::{PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use urd_proto::keys::prefix_end;
use urd_tools::flags::duration;
use urd_tools::grpc::channel::Channel;
use urd_tools::grpc::connection::Keep;
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::unary::framed;
use urd_tools::process::proc_number;
use urd_tools::runtime::{self, Timer};

const ALONE: &str = "put-alone";
const BESIDE: &str = "put-beside";
const LIST: &str = "list";
/// Prefix of the keys that are listed.
const PREFIX: &str = "fairness/";
const PUT_KEY: &str = "fairness-put";
/// Puts per transaction when the keys to list are written before the run.
const FILL_OPS: u64 = 64;
/// Concurrent clients that write the keys to list before the run.
const FILL_CLIENTS: u64 = 16;
/// Interval at which the listing clients check whether to begin or stop.
const STOP_INTERVAL: Duration = Duration::from_millis(20);
/// Interval at which the server's resident memory size is sampled.
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Args)]
pub(crate) struct FairnessArgs {
    /// Duration of each half of the run: first only puts, then puts while other clients list all keys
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
    /// Bytes of the value of each listed key
    #[arg(long, default_value_t = 1000)]
    val_size: u32,
    /// Linearizable (l) or serializable (s) lists
    #[arg(long, default_value = "l")]
    consistency: Consistency,
    /// Process id of a server on this machine, to report its peak memory without and with the listing clients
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
    value: Bytes,
    /// Whether the clients that list all keys may begin.
    lists_begin: AtomicBool,
    /// Whether these clients are to stop.
    lists_stop: AtomicBool,
}

/// The thread of the clients that list all keys in a loop.
type Listers = JoinHandle<Result<Lists, String>>;

/// The start and end time of each finished list, and the errors of failed lists.
#[derive(Default)]
struct Lists {
    ended: Vec<(Instant, Instant)>,
    errors: Vec<String>,
    bytes: u64,
}

impl Fairness {
    pub(crate) fn new(args: &FairnessArgs, seed: u64) -> Fairness {
        Fairness {
            args: args.clone(),
            value: value(seed, args.val_size),
            lists_begin: AtomicBool::new(false),
            lists_stop: AtomicBool::new(false),
        }
    }

    fn list(&self) -> RangeRequest {
        RangeRequest {
            key: PREFIX.into(),
            range_end: prefix_end(PREFIX.as_bytes()),
            serializable: self.args.consistency == Consistency::Serializable,
            ..RangeRequest::default()
        }
    }

    /// Writes the keys to list, unless exactly `--keys` exist already.
    async fn fill(self: &Arc<Self>, site: &Rc<ScenarioThread>) -> Result<(), String> {
        let count = RangeRequest { count_only: true, ..self.list() };
        let channel = site.channel(0);
        let (found, _): (RangeResponse, _) = site.call(&channel, Method::Range, &count).await?;
        if u64::try_from(found.count) == Ok(self.args.keys) {
            return Ok(());
        }
        let fill = |client: u64| {
            let this = self.clone();
            let site = site.clone();
            let channel = channel.clone();
            runtime::spawn_local(async move {
                let step = (FILL_CLIENTS * FILL_OPS) as usize;
                for first in (client * FILL_OPS..this.args.keys).step_by(step) {
                    let keys = first..this.args.keys.min(first + FILL_OPS);
                    let pair = |nth| put(format!("{PREFIX}{nth:010}").into(), this.value.clone());
                    let success = keys.map(|nth| put_op(pair(nth))).collect();
                    let puts = TxnRequest { success, ..TxnRequest::default() };
                    let _: (TxnResponse, _) = site.call(&channel, Method::Txn, &puts).await?;
                }
                Ok::<_, String>(())
            })
        };
        try_join((0..FILL_CLIENTS).map(fill)).await.map(drop)
    }

    /// Connects the clients that list all keys in a loop, and runs them from `lists_begin` until `lists_stop`.
    async fn run_listers(self: Arc<Self>, dial: Dial) -> Result<Lists, String> {
        let lists = Rc::new(RefCell::new(Lists::default()));
        let mut listing = Vec::new();
        for _ in 0..self.args.listers {
            let connected = Channel::connect(dial.clone()).await;
            let channel = connected.map_err(|error| error.to_string())?;
            let this = self.clone();
            let lists = lists.clone();
            listing.push(runtime::spawn_local(async move {
                is_set(&this.lists_begin).await;
                is_set(&this.lists_stop).or(this.list_again_and_again(&channel, &lists)).await;
                lists.borrow_mut().bytes += channel.traffic().1;
            }));
        }
        for listing in listing {
            listing.await;
        }
        Ok(lists.take())
    }

    async fn list_again_and_again(&self, channel: &Channel, lists: &RefCell<Lists>) {
        let request = framed(&self.list());
        loop {
            let begin = Instant::now();
            let answer = channel.call(Method::Range.path(), request.clone(), Keep::Nothing).await;
            match answer.outcome {
                Ok(_) => lists.borrow_mut().ended.push((begin, answer.at)),
                Err(error) => {
                    lists.borrow_mut().errors.push(error.to_string());
                    if channel.is_dead() {
                        return;
                    }
                    Timer::new(STOP_INTERVAL).await;
                }
            }
        }
    }

    async fn put(&self, site: &ScenarioThread, request: Arrival) {
        let kind = if self.is_alone(&request) { ALONE } else { BESIDE };
        let put = put(PUT_KEY.into(), request.number.to_string().into());
        let answered = site.call::<_, PutResponse>(&site.channel(0), Method::Put, &put).await;
        match answered {
            Ok((_, at)) => site.answered(kind, &request, at),
            Err(error) => site.failed(kind, error),
        }
    }

    /// Whether a put is due in the first half of the run, in which no client lists.
    fn is_alone(&self, request: &Arrival) -> bool {
        u128::from(request.due_ns) < self.args.half.as_nanos()
    }

    /// Records the server's peak resident memory, separately for the time without and with listing clients. Runs until cancelled.
    async fn watch_memory(self: Arc<Self>, site: Rc<ScenarioThread>) {
        let Some(pid) = self.args.server_pid else { return };
        let process = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let mut peaks = [0_u64; 2];
        loop {
            let kib = process.and_then(|process| proc_number(process, "status", "VmRSS:").ok());
            let Some(bytes) = kib.map(|kib| kib << 10) else {
                let error = format!("--server-pid={pid}: there is no such process");
                return site.failed(BESIDE, error);
            };
            let half = usize::from(self.lists_begin.load(Ordering::SeqCst));
            let name = ["server-bytes-alone", "server-bytes-beside"][half];
            // `ScenarioThread::count` adds to a counter in the report. Add only the growth of the peak memory, so that the sum is
            // the peak.
            site.count(name, bytes.saturating_sub(peaks[half]));
            peaks[half] = peaks[half].max(bytes);
            Timer::new(MEMORY_INTERVAL).await;
        }
    }

    /// Stops the listing clients, and records their latencies and errors.
    async fn finish_listers(&self, listers: Listers, site: &ScenarioThread) -> Result<(), String> {
        self.lists_stop.store(true, Ordering::SeqCst);
        self.lists_begin.store(true, Ordering::SeqCst);
        while !listers.is_finished() {
            Timer::new(STOP_INTERVAL / 4).await;
        }
        let joined = listers.join().map_err(|_| "the thread of the lists panicked")?;
        let Lists { ended, errors, bytes } = joined?;
        for (begin, end) in ended {
            site.ended(LIST, begin, end);
        }
        for error in errors {
            site.failed(LIST, error);
        }
        site.count("list-bytes", bytes);
        Ok(())
    }
}

async fn is_set(flag: &AtomicBool) {
    while !flag.load(Ordering::SeqCst) {
        Timer::new(STOP_INTERVAL).await;
    }
}

impl Scenario for Fairness {
    fn run(self: Arc<Self>, site: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            if site.thread > 0 {
                // Thread 0 runs the whole scenario. The other threads only join the start barrier, so that the run can begin.
                return site.begin();
            }
            self.fill(&site).await?;
            let client = site.clients().first().ok_or("no client")?;
            let listing = self.clone();
            let dial = site.dial(client).clone();
            let listers = std::thread::spawn(move || executor()?.run(listing.run_listers(dial)));
            if let Err(error) = site.begin() {
                return self.finish_listers(listers, &site).await.and(Err(error));
            }
            let memory = runtime::spawn_local(self.clone().watch_memory(site.clone()));
            let mut puts = Vec::new();
            while let Some(request) = site.next().await {
                if !self.is_alone(&request) {
                    self.lists_begin.store(true, Ordering::SeqCst);
                }
                let this = self.clone();
                let there = site.clone();
                puts.push(runtime::spawn_local(async move { this.put(&there, request).await }));
            }
            // Stop the listing clients before awaiting the puts: a put that they starve would otherwise prolong the run. That
            // put's latency still includes its whole wait.
            self.finish_listers(listers, &site).await?;
            for put in puts {
                put.await;
            }
            memory.cancel().await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::parsed;
    use super::*;
    use crate::cli::WorkloadArgs;

    #[test]
    fn both_halves_have_as_many_puts() {
        let cli = parsed("fairness --half=2s --rate=50");
        assert_eq!((cli.rate(), cli.total()), (50, Some(200)));
        let WorkloadArgs::Fairness(args) = &cli.workload else { panic!("not fairness") };
        let fairness = Fairness::new(args, 1);
        let request = |due_ns| Arrival { number: 0, due_ns };
        assert!(fairness.is_alone(&request(1_999_999_999)));
        assert!(!fairness.is_alone(&request(2_000_000_000)));
    }
}
