//! A small TCP proxy, with which a test can cut the link between two clusters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::io::{self, AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::pair::until;
use crate::harness::ports;

/// Forwards connections to one address.
pub(super) struct Forwarder {
    pub endpoint: String,
    is_cut: Arc<AtomicBool>,
    /// A new connection cuts the link after so many bytes from the target.
    bytes_max: Arc<AtomicU64>,
    /// Changes with each cut, which ends all connections.
    cuts: watch::Sender<u32>,
    gate: watch::Sender<Gate>,
}

/// Delays the traffic to the target.
#[derive(PartialEq)]
enum Gate {
    Open,
    ClosesAt(Vec<u8>),
    Closed,
    /// Swallows the requests that contain these bytes, and passes the others.
    Loses(Vec<u8>),
}

async fn copy_through(
    gate: watch::Sender<Gate>,
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = from.read(&mut buffer).await? {
        let has = |bytes: &[u8]| buffer[..length].windows(bytes.len()).any(|it| it == bytes);
        if matches!(&*gate.borrow(), Gate::Loses(bytes) if has(bytes)) {
            continue;
        }
        if matches!(&*gate.borrow(), Gate::ClosesAt(bytes) if has(bytes)) {
            gate.send_replace(Gate::Closed);
        }
        gate.subscribe().wait_for(|it| *it != Gate::Closed).await.expect("there is a sender");
        to.write_all(&buffer[..length]).await?;
    }
    Ok(())
}

impl Forwarder {
    pub(super) async fn to(target: String) -> Forwarder {
        let endpoint = format!("127.0.0.1:{}", ports::free());
        let listener = TcpListener::bind(&endpoint).await.expect("bind a free port");
        let is_cut = Arc::new(AtomicBool::new(false));
        let cuts = watch::Sender::new(0);
        let refuses = Arc::clone(&is_cut);
        let ends = cuts.subscribe();
        let bytes_max = Arc::new(AtomicU64::new(u64::MAX));
        let limit = Arc::clone(&bytes_max);
        let gate = watch::Sender::new(Gate::Open);
        let shared_gate = gate.clone();
        tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                if refuses.load(Ordering::SeqCst) {
                    continue;
                }
                let target = target.clone();
                let mut ends = ends.clone();
                let limit = limit.load(Ordering::SeqCst);
                let refuses = Arc::clone(&refuses);
                let gate = shared_gate.clone();
                ends.mark_unchanged();
                tokio::spawn(async move {
                    let Ok(mut far) = TcpStream::connect(target).await else { return };
                    near.set_nodelay(true).ok();
                    far.set_nodelay(true).ok();
                    // Either side may end the connection, and so may a cut.
                    let (from_near, mut to_near) = near.split();
                    let (from_far, to_far) = far.split();
                    let mut from_far = from_far.take(limit);
                    tokio::select! {
                        _ = copy_through(gate, from_near, to_far) => {}
                        copied = copy(&mut from_far, &mut to_near) => {
                            refuses.fetch_or(copied.is_ok_and(|bytes| bytes == limit), Ordering::SeqCst);
                        }
                        _ = ends.changed() => {}
                    }
                });
            }
        });
        Forwarder { endpoint, is_cut, bytes_max, cuts, gate }
    }

    /// Waits for a request that contains `bytes`, and holds it back while `action` runs.
    pub(super) async fn before(&self, bytes: Vec<u8>, action: impl Future<Output = ()>) {
        self.gate.send_replace(Gate::ClosesAt(bytes));
        until("the request is sent", async || *self.gate.borrow() == Gate::Closed).await;
        action.await;
        self.gate.send_replace(Gate::Open);
    }

    pub(super) fn lose_requests_with(&self, bytes: &[u8]) {
        self.gate.send_replace(Gate::Loses(bytes.to_vec()));
    }

    /// Ends all connections and refuses new ones.
    pub(super) fn cut(&self) {
        self.is_cut.store(true, Ordering::SeqCst);
        self.cuts.send_modify(|cuts| *cuts += 1);
    }

    pub(super) fn is_cut(&self) -> bool {
        self.is_cut.load(Ordering::SeqCst)
    }

    /// Mends the link until a connection has got so many bytes from the target.
    pub(super) fn mend_for(&self, bytes: u64) {
        self.bytes_max.store(bytes, Ordering::SeqCst);
        self.mend();
    }

    pub(super) fn mend(&self) {
        self.is_cut.store(false, Ordering::SeqCst);
    }
}
