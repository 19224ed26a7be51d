//! The hardware's minimum for one client's put: bare members that only make its writes and round trips.
//!
//! Each member is a thread that sleeps while it waits. The leader sends a request on to its followers, writes, and responds
//! when a majority has written. A write is the fastest one for a log: 4 KiB with `O_DIRECT | O_DSYNC`, over zeros.

use crate::statistics::median;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::OFlags;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::Instant;

const PAGE_BYTES: usize = 4096;
const PUTS: usize = if cfg!(test) { 20 } else { 2000 };
/// Approximate size of a put with 8 and 256 bytes, and of its response.
const REQUEST_BYTES: usize = 300;
const RESPONSE_BYTES: usize = 60;

/// The median latency in microseconds. `directory` is on the file system of the servers' data.
pub fn measure(directory: &Path, members: usize) -> io::Result<f64> {
    let logs = (0..members).map(|_| Log::create(directory)).collect::<io::Result<Vec<_>>>();
    let mut logs = logs.map_err(|error| {
        let of = directory.display();
        io::Error::new(error.kind(), format!("O_DIRECT | O_DSYNC writes in {of}: {error}"))
    })?;
    let own = logs.pop().expect("invariant: a cluster has a member");
    // A thread that fails closes its sockets, which ends the others.
    thread::scope(|scope| {
        let (mut followers, mut threads) = (Vec::new(), Vec::new());
        for log in logs {
            let (near, far) = connection()?;
            followers.push(near);
            threads.push(scope.spawn(move || serve(far, &log, Vec::new())));
        }
        let (client, far) = connection()?;
        threads.push(scope.spawn(move || serve(far, &own, followers)));
        let latency = put_all(client);
        let panicked = || Err(io::Error::other("a member has panicked"));
        threads.into_iter().try_for_each(|it| it.join().unwrap_or_else(|_| panicked()))?;
        latency
    })
}

fn put_all(mut leader: TcpStream) -> io::Result<f64> {
    let mut times = Vec::with_capacity(PUTS);
    for _ in 0..PUTS {
        let begin = Instant::now();
        leader.write_all(&[1; REQUEST_BYTES])?;
        leader.read_exact(&mut [0; RESPONSE_BYTES])?;
        times.push(begin.elapsed().as_secs_f64() * 1e6);
    }
    Ok(median(&times).unwrap_or_default())
}

/// A follower is a leader without followers.
fn serve(mut client: TcpStream, log: &Log, mut followers: Vec<TcpStream>) -> io::Result<()> {
    let (mut request, mut written) = ([0; REQUEST_BYTES], vec![0; followers.len()]);
    for number in 0..PUTS {
        client.read_exact(&mut request)?;
        followers.iter_mut().try_for_each(|follower| follower.write_all(&request))?;
        log.write(number)?;
        while written.iter().filter(|count| **count > number).count() < written.len().div_ceil(2) {
            receive(&followers, &mut written)?;
        }
        client.write_all(&[2; RESPONSE_BYTES])?;
    }
    for (follower, count) in followers.iter_mut().zip(written) {
        (count..PUTS).try_for_each(|_| follower.read_exact(&mut [0; RESPONSE_BYTES]))?;
    }
    Ok(())
}

/// Waits for the next responses, and counts them.
fn receive(followers: &[TcpStream], written: &mut [usize]) -> io::Result<()> {
    let waiting = followers.iter().zip(written).filter(|(_, count)| **count < PUTS);
    let (mut sockets, waiting): (Vec<_>, Vec<_>) =
        waiting.map(|(it, count)| (PollFd::new(it, PollFlags::IN), (it, count))).unzip();
    poll(&mut sockets, None)?;
    for (socket, (mut follower, count)) in sockets.iter().zip(waiting) {
        if !socket.revents().is_empty() {
            follower.read_exact(&mut [0; RESPONSE_BYTES])?;
            *count += 1;
        }
    }
    Ok(())
}

/// Both ends of a connection on the loopback network.
fn connection() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (near, (far, _)) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?);
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    Ok((near, far))
}

/// Direct I/O requires memory that is aligned like the device's blocks.
#[repr(align(4096))]
struct Page([u8; PAGE_BYTES]);

struct Log(File, Box<Page>);

impl Log {
    /// The file has no name afterwards.
    fn create(directory: &Path) -> io::Result<Log> {
        let mut zeroed = tempfile::NamedTempFile::new_in(directory)?;
        zeroed.write_all(&vec![0; PUTS * PAGE_BYTES])?;
        zeroed.as_file().sync_all()?;
        let flags = (OFlags::DIRECT | OFlags::DSYNC).bits().cast_signed();
        let file = OpenOptions::new().write(true).custom_flags(flags).open(zeroed.path())?;
        // Pages in the cache would make the first write of each slower.
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        Ok(Log(file, Box::new(Page([0x5a; PAGE_BYTES]))))
    }

    fn write(&self, number: usize) -> io::Result<()> {
        self.0.write_all_at(&self.1.0, (number * PAGE_BYTES) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_of_any_size_end_and_leave_nothing_behind() {
        let directory = tempfile::tempdir().unwrap();
        for members in [1, 2, 3, 5] {
            match measure(directory.path(), members) {
                Ok(latency) => assert!(latency > 0.0),
                // Some file systems have no direct I/O.
                Err(error) => assert!(error.to_string().starts_with("O_DIRECT"), "{error}"),
            }
            assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
        }
    }
}
