//! A client that puts continuously at all members of a cluster, and records the acknowledged puts.
//!
//! Each member gets puts at a fixed rate, whether or not earlier ones have a response. So a put that a member holds
//! back, because it was forwarded to a dead leader, does not delay the next one. The result is that of a client that
//! tries all endpoints, with the precision of the rate. The load is light.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use urd_proto::etcdserverpb::PutRequest;
use urd_tools::grpc::channel::Channel;
use urd_tools::grpc::connection::Keep;
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::unary::framed;
use urd_tools::runtime::{self, Executor, Timer};

/// Interval of puts to the same member. The other members' puts are in between.
const PACE: Duration = Duration::from_millis(6);
/// Maximum number of open puts at a member: as many as etcd has in the 7 s until it ends a request.
const UNDER_WAY_MAX: usize = 1500;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const VALUE_BYTES: usize = 256;
/// Pause between checks for an acknowledgement.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// Runs in a thread until dropped.
pub struct Prober {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    acknowledged: Mutex<Vec<Acknowledged>>,
    stop: AtomicBool,
}

/// A put that was acknowledged.
#[derive(Clone, Copy, Debug)]
struct Acknowledged {
    sent: Instant,
    at: Instant,
}

impl Prober {
    /// Starts the client and waits for the first acknowledged put.
    pub fn start(endpoints: &[String]) -> io::Result<Prober> {
        const FIRST_TIMEOUT: Duration = Duration::from_secs(10);
        let endpoints: Vec<Endpoint> = endpoints
            .iter()
            .map(|endpoint| endpoint.parse())
            .collect::<Result<_, _>>()
            .map_err(io::Error::other)?;
        let dials = endpoints.iter().map(dial).collect::<io::Result<Vec<Dial>>>()?;
        let shared = Arc::new(Shared::default());
        let of_thread = shared.clone();
        // Created in the thread that uses it. Its error is sent back.
        let (made, is_made) = std::sync::mpsc::sync_channel(1);
        let thread = thread::spawn(move || match Executor::new() {
            Ok(executor) => {
                made.send(Ok(())).ok();
                probe(&executor, dials, &of_thread);
            }
            Err(error) => {
                made.send(Err(error)).ok();
            }
        });
        let prober = Prober { shared, thread: Some(thread) };
        is_made.recv().map_err(io::Error::other)??;
        prober.first_after(Instant::now(), FIRST_TIMEOUT)?;
        Ok(prober)
    }

    /// Waits until a put sent after `begin` is acknowledged. Returns the time of the acknowledgement.
    pub fn first_after(&self, begin: Instant, timeout: Duration) -> io::Result<Instant> {
        loop {
            if let Some(at) = first_after(&self.shared.acknowledged(), begin) {
                return Ok(at);
            }
            if begin.elapsed() >= timeout {
                let late = format!("no put was acknowledged within {timeout:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, late));
            }
            thread::sleep(LOOK_INTERVAL);
        }
    }

    /// The longest time without an acknowledgement from `begin` to now.
    pub fn longest_gap(&self, begin: Instant) -> Duration {
        longest_gap(&self.shared.acknowledged(), begin, Instant::now())
    }

    /// Clears the record.
    pub fn forget(&self) {
        self.shared.acknowledged().clear();
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            // A panic of the thread is printed already. The caller gets a timeout.
            thread.join().ok();
        }
    }
}

impl Shared {
    fn acknowledged(&self) -> MutexGuard<'_, Vec<Acknowledged>> {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The first acknowledgement of a put sent after `begin`.
fn first_after(acknowledged: &[Acknowledged], begin: Instant) -> Option<Instant> {
    let after = acknowledged.iter().filter(|put| put.sent > begin);
    after.map(|put| put.at).min()
}

/// The longest time between acknowledgements from `begin` to `end`.
fn longest_gap(acknowledged: &[Acknowledged], begin: Instant, end: Instant) -> Duration {
    let within = acknowledged.iter().map(|put| put.at).filter(|at| (begin..end).contains(at));
    let mut times: Vec<Instant> = within.chain([begin, end]).collect();
    times.sort_unstable();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

fn dial(endpoint: &Endpoint) -> io::Result<Dial> {
    endpoint.dial(&["/etcdserverpb.KV/Put"], CONNECT_TIMEOUT).map_err(io::Error::other)
}

fn probe(executor: &Executor, dials: Vec<Dial>, shared: &Arc<Shared>) {
    executor.run(async {
        let members = dials.len() as u32;
        let mut tasks = Vec::new();
        for (nth, dial) in dials.into_iter().enumerate() {
            let shared = shared.clone();
            tasks.push(runtime::spawn_local(async move {
                Timer::new(PACE * nth as u32 / members).await;
                probe_member(nth, dial, shared).await;
            }));
        }
        for task in tasks {
            task.await;
        }
    });
}

async fn probe_member(nth: usize, dial: Dial, shared: Arc<Shared>) {
    let request = PutRequest {
        key: format!("probe{nth}").into(),
        value: vec![b'v'; VALUE_BYTES].into(),
        ..PutRequest::default()
    };
    let message = framed(&request);
    while !shared.stop.load(Ordering::SeqCst) {
        if let Ok(channel) = Channel::connect(dial.clone()).await {
            put_until_dead(&Rc::new(channel), &message, &shared).await;
        }
        Timer::new(PACE).await;
    }
}

async fn put_until_dead(channel: &Rc<Channel>, message: &[u8], shared: &Arc<Shared>) {
    let under_way = Rc::new(Cell::new(0));
    while !channel.is_dead() && !shared.stop.load(Ordering::SeqCst) {
        if under_way.get() < UNDER_WAY_MAX {
            under_way.update(|puts| puts + 1);
            let (under_way, shared) = (under_way.clone(), shared.clone());
            let (channel, message, sent) = (channel.clone(), message.to_vec(), Instant::now());
            runtime::spawn_local(async move {
                let response = channel.call(0, message, Keep::Nothing).await;
                under_way.update(|puts| puts - 1);
                // Failed puts are the subject of the measurement, not errors.
                if response.outcome.is_ok() {
                    shared.acknowledged().push(Acknowledged { sent, at: response.at });
                }
            })
            .detach();
        }
        Timer::new(PACE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_sent_afterwards_counts() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let put = |sent, acknowledged| Acknowledged { sent: at(sent), at: at(acknowledged) };
        // The leader acknowledged the first one and then died.
        let acknowledged = [put(0, 11), put(12, 40), put(15, 35), put(20, 50)];
        assert_eq!(first_after(&acknowledged, at(10)), Some(at(35)));
        assert_eq!(first_after(&acknowledged, at(20)), None);
        assert_eq!(longest_gap(&acknowledged, at(10), at(52)), Duration::from_millis(24));
        assert_eq!(longest_gap(&acknowledged, at(36), at(70)), Duration::from_millis(20));
        assert_eq!(longest_gap(&[], at(10), at(52)), Duration::from_millis(42));
    }
}
