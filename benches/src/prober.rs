//! Clients that put and get continuously, and record the times of their responses.
//!
//! Each member gets a light load of puts and linearizable gets, in one of two kinds of [`Pacing`].

use std::cell::Cell;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use urd_proto::etcdserverpb::{PutRequest, RangeRequest};
use urd_tools::grpc::channel::Channel;
use urd_tools::grpc::connection::Keep;
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::unary::framed;
use urd_tools::process::Child;
use urd_tools::runtime::{self, Executor, Timer};

/// Interval of requests of one kind to the same member. It is also the shortest pause that can be
/// measured.
const PACE: Duration = Duration::from_millis(6);
/// Limits the requests of one kind in flight at a member. This many accumulate within etcd's
/// request timeout of 7 s.
const UNDER_WAY_MAX: usize = 1500;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const VALUE_BYTES: usize = 256;
/// The methods, in the order of [`ProbeKind`].
const METHODS: [&str; 2] = ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeKind {
    Put,
    Get,
}

/// When a client sends its next request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pacing {
    /// At a fixed rate, whether or not earlier requests have a response. This shows how soon the
    /// cluster serves again.
    FixedRate,
    /// After the response to its last request of that kind. This shows lost requests, which a later
    /// one would hide or rescue.
    OneAtATime,
}

/// The end of a request.
#[derive(Clone, Copy, Debug)]
struct Outcome {
    /// The number of the client, which is that of its member.
    client: usize,
    /// `None` if the request has failed.
    success: Option<ProbeKind>,
    at: Instant,
}

#[derive(Default)]
struct Shared {
    outcomes: Mutex<Vec<Outcome>>,
    stop: AtomicBool,
}

impl Shared {
    fn outcomes(&self) -> MutexGuard<'_, Vec<Outcome>> {
        self.outcomes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }
}

/// Clients that run until this is dropped.
pub struct Prober {
    shared: Arc<Shared>,
    program: Option<Child>,
    threads: Vec<JoinHandle<()>>,
}

impl Prober {
    /// Starts a client at each member. Another thread keeps `load` further puts under way at each,
    /// which are not recorded.
    pub fn start(endpoints: &[String], load: usize, pacing: Pacing) -> io::Result<Prober> {
        let dials = endpoints.iter().map(|it| dial(it)).collect::<io::Result<Vec<Dial>>>()?;
        let mut prober = Prober { shared: Arc::default(), program: None, threads: Vec::new() };
        prober.spawn(dials.clone(), move |channel, client, shared| {
            probe(channel, client, pacing, shared)
        });
        if load > 0 {
            prober.spawn(dials, move |channel, _, shared| burden(channel, load, shared));
        }
        Ok(prober)
    }

    /// Starts `program`, which is built from `benches/clientv3`, with all endpoints. It is
    /// client 0.
    pub fn of_program(program: &Path, endpoints: &[String]) -> io::Result<Prober> {
        let mut command = Command::new(program);
        command.args(endpoints).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut program = Child::spawn(&mut command)?;
        let output = BufReader::new(program.stdout.take().expect("invariant: it is a pipe"));
        let shared = Arc::<Shared>::default();
        let recorded = Arc::clone(&shared);
        let thread = thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let success = match line.as_str() {
                    "put" => Some(ProbeKind::Put),
                    "get" => Some(ProbeKind::Get),
                    _ => None,
                };
                recorded.outcomes().push(Outcome { client: 0, success, at: Instant::now() });
            }
        });
        Ok(Prober { shared, program: Some(program), threads: vec![thread] })
    }

    /// Starts a thread that runs `client` on a connection to each member, and connects again
    /// whenever that returns.
    fn spawn<F: Future<Output = ()>>(
        &mut self,
        dials: Vec<Dial>,
        client: impl Fn(Rc<Channel>, usize, Arc<Shared>) -> F + Copy + Send + 'static,
    ) {
        let shared = Arc::clone(&self.shared);
        let serve = move |(member, dial): (usize, Dial)| {
            let shared = Arc::clone(&shared);
            runtime::spawn_local(async move {
                while !shared.is_stopped() {
                    if let Ok(channel) = Channel::connect(dial.clone()).await {
                        client(Rc::new(channel), member, Arc::clone(&shared)).await;
                    }
                    Timer::new(PACE).await;
                }
            })
        };
        self.threads.push(thread::spawn(move || {
            let clients = async {
                let tasks: Vec<_> = dials.into_iter().enumerate().map(serve).collect();
                for task in tasks {
                    task.await;
                }
            };
            match Executor::new() {
                Ok(executor) => executor.run(clients),
                // The caller notices that no request succeeds.
                Err(error) => eprintln!("cannot start the clients: {error}"),
            }
        }));
    }

    /// Whether each of `clients` has had a successful put and get after `begin`.
    pub fn are_served(&self, clients: &[usize], begin: Instant) -> bool {
        let outcomes = self.shared.outcomes();
        let is_served = |client, kind| successes(&outcomes, client, kind).any(|at| at > begin);
        clients
            .iter()
            .all(|client| is_served(*client, ProbeKind::Put) && is_served(*client, ProbeKind::Get))
    }

    /// The longest time from `begin` to now in which one of `clients` had no successful request of
    /// this kind.
    pub fn longest_pause(&self, clients: &[usize], kind: ProbeKind, begin: Instant) -> Duration {
        let outcomes = self.shared.outcomes();
        let pause = |client: &usize| {
            longest_gap(successes(&outcomes, *client, kind), begin, Instant::now())
        };
        clients.iter().map(pause).max().unwrap_or_default()
    }

    /// The number of requests of `clients` that have failed after `begin`.
    pub fn failures(&self, clients: &[usize], begin: Instant) -> usize {
        let has_failed =
            |it: &&Outcome| it.success.is_none() && it.at > begin && clients.contains(&it.client);
        self.shared.outcomes().iter().filter(has_failed).count()
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::SeqCst);
        self.program = None;
        for thread in self.threads.drain(..) {
            // A panic of the thread is printed already.
            thread.join().ok();
        }
    }
}

fn successes(
    outcomes: &[Outcome],
    client: usize,
    kind: ProbeKind,
) -> impl Iterator<Item = Instant> {
    outcomes
        .iter()
        .filter(move |it| it.client == client && it.success == Some(kind))
        .map(|it| it.at)
}

/// The longest time from `begin` to `end` that has none of `times`.
fn longest_gap(times: impl Iterator<Item = Instant>, begin: Instant, end: Instant) -> Duration {
    let within = times.filter(|at| (begin..end).contains(at));
    let mut times: Vec<Instant> = within.chain([begin, end]).collect();
    times.sort_unstable();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

fn dial(endpoint: &str) -> io::Result<Dial> {
    let endpoint: Endpoint = endpoint.parse().map_err(io::Error::other)?;
    endpoint.dial(&METHODS, CONNECT_TIMEOUT).map_err(io::Error::other)
}

fn request(kind: ProbeKind, key: String) -> Vec<u8> {
    let key = key.into();
    match kind {
        ProbeKind::Put => framed(&PutRequest {
            key,
            value: vec![b'v'; VALUE_BYTES].into(),
            ..PutRequest::default()
        }),
        ProbeKind::Get => framed(&RangeRequest { key, ..RangeRequest::default() }),
    }
}

/// Starts a put and a get at each [`PACE`] if `pacing` allows, until the connection or the prober
/// ends.
async fn probe(channel: Rc<Channel>, client: usize, pacing: Pacing, shared: Arc<Shared>) {
    let under_way_max = if pacing == Pacing::OneAtATime { 1 } else { UNDER_WAY_MAX };
    let kinds = [ProbeKind::Put, ProbeKind::Get].map(|kind| (kind, Rc::new(Cell::new(0))));
    while !channel.is_dead() && !shared.is_stopped() {
        for (kind, under_way) in kinds.clone() {
            if under_way.get() >= under_way_max {
                continue;
            }
            under_way.update(|requests| requests + 1);
            let channel = Rc::clone(&channel);
            let shared = Arc::clone(&shared);
            runtime::spawn_local(async move {
                let message = request(kind, format!("probe{client}"));
                let response = channel.call(kind as usize, message, Keep::Nothing).await;
                under_way.update(|requests| requests - 1);
                let success = response.outcome.ok().map(|_| kind);
                shared.outcomes().push(Outcome { client, success, at: response.at });
            })
            .detach();
        }
        Timer::new(PACE).await;
    }
}

/// Keeps `puts` under way, until the connection or the prober ends.
async fn burden(channel: Rc<Channel>, puts: usize, shared: Arc<Shared>) {
    for nth in 0..puts {
        let channel = Rc::clone(&channel);
        runtime::spawn_local(async move {
            let message = request(ProbeKind::Put, format!("load{nth}"));
            while !channel.is_dead() {
                let response =
                    channel.call(ProbeKind::Put as usize, message.clone(), Keep::Nothing).await;
                if response.outcome.is_err() {
                    Timer::new(PACE).await;
                }
            }
        })
        .detach();
    }
    while !channel.is_dead() && !shared.is_stopped() {
        Timer::new(PACE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_may_be_at_the_beginning_or_at_the_end() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let times = || [11, 40, 35, 50].into_iter().map(at);
        assert_eq!(longest_gap(times(), at(10), at(52)), Duration::from_millis(24));
        assert_eq!(longest_gap(times(), at(36), at(70)), Duration::from_millis(20));
        assert_eq!(longest_gap(times().take(0), at(10), at(52)), Duration::from_millis(42));
    }
}
