//! Operations of the v2 API.

use std::time::{Duration, Instant};
use std::{io, thread};

use urd_base::random::SplitMix64;
use urd_tools::http::{self, HttpAgent, HttpRequest, Timeouts};
use urd_tools::tls::{ClientTls, HTTP_1};

use super::session::{STEP_TIMEOUT, Session};

const WRITERS: u64 = 50;
const LISTS: u64 = 200;
/// The measurement of an expiry begins this long before it.
const LEAD_TIME: Duration = Duration::from_secs(3);

/// Lists the directories, and then deletes the tree. Returns microseconds and milliseconds.
pub(super) fn tree(session: &Session<'_>, directories: u64, keys: u64) -> io::Result<Vec<f64>> {
    session.wait_for_cluster_version();
    set_all(session, directories * keys, |nth| {
        (format!("/services/{}/{}", nth % directories, nth / directories), "value=up".into())
    })?;
    let client = Client::of(session)?;
    let list = || match client.call("GET", "/services", "")?.matches(r#""dir""#).count() as u64 {
        count if count == directories + 1 => Ok(()),
        _ => Err(io::Error::other("a listing is incomplete")),
    };
    let lists = session.fixed(LISTS);
    let listing = session.server_cpu(|| (0..lists).try_for_each(|_| list()))? / lists as f64;
    let deletion = session.server_cpu(|| client.call("DELETE", "/services?recursive=true", ""))?;
    Ok(vec![listing, deletion / 1e3])
}

/// All keys expire within a second. The first round of writes shows how long the second will take.
pub(super) fn expiry(session: &Session<'_>, keys: u64) -> io::Result<Vec<f64>> {
    let set = |nth, ttl: Duration| {
        (format!("/instances/{nth}"), format!("value=up&ttl={}", ttl.as_secs().max(1)))
    };
    session.wait_for_cluster_version();
    let began_at = Instant::now();
    set_all(session, keys, |nth| set(nth, STEP_TIMEOUT))?;
    let end = Instant::now() + 2 * began_at.elapsed() + 2 * LEAD_TIME;
    set_all(session, keys, |nth| set(nth, end.saturating_duration_since(Instant::now())))?;
    let time_left = (end - LEAD_TIME).checked_duration_since(Instant::now());
    thread::sleep(time_left.ok_or_else(|| io::Error::other("the writes have become too slow"))?);
    let cpu = session.server_cpu(|| {
        thread::sleep(LEAD_TIME + Duration::from_secs(1));
        Ok(())
    })?;
    if Client::of(session)?.call("GET", "/instances", "")?.contains("nodes") {
        return Err(io::Error::other("the keys have not expired"));
    }
    Ok(vec![cpu / keys as f64])
}

/// Returns microseconds and kilobytes for each set. The first ones bring the log to its size.
pub(super) fn documents(session: &Session<'_>, count: u64, bytes: u64) -> io::Result<Vec<f64>> {
    let sets = session.fixed(8000);
    let set = |nth| {
        let mut random = SplitMix64::new(nth);
        let path = format!("/documents/{}", random.draw() % count);
        let digits = (0..bytes / 16).map(|_| format!("{:016x}", random.draw()));
        (path, format!("value={}", digits.collect::<String>()))
    };
    session.wait_for_cluster_version();
    session.server_cpu(|| set_all(session, sets, set))?;
    let written_before = session.written_bytes()?;
    let cpu = session.server_cpu(|| set_all(session, sets, |nth| set(sets + nth)))?;
    let written_kb = (session.written_bytes()? - written_before) as f64 / 1e3;
    Ok(vec![cpu / sets as f64, written_kb / sets as f64])
}

/// `set` returns the key and the form of each write.
fn set_all(
    session: &Session<'_>,
    count: u64,
    set: impl Fn(u64) -> (String, String) + Sync,
) -> io::Result<()> {
    let clients = (0..WRITERS).map(|_| Client::of(session)).collect::<io::Result<Vec<_>>>()?;
    let write = &|first, client: Client| {
        let mut writes = (first..count).step_by(WRITERS as usize).map(&set);
        writes.try_for_each(|(path, form)| client.call("PUT", &path, &form).map(drop))
    };
    thread::scope(|scope| {
        let writers: Vec<_> =
            (0..).zip(clients).map(|(first, it)| scope.spawn(move || write(first, it))).collect();
        writers.into_iter().try_for_each(|writer| writer.join().expect("a writer does not panic"))
    })
}

struct Client(HttpAgent);

impl Client {
    fn of(session: &Session<'_>) -> io::Result<Self> {
        let timeouts = Timeouts { connect: STEP_TIMEOUT, response: STEP_TIMEOUT };
        let agent = http::agent(&session.endpoint(), &ClientTls::none(HTTP_1), timeouts);
        agent.map(Self).map_err(io::Error::other)
    }

    fn call(&self, method: &'static str, path: &str, form: &str) -> io::Result<String> {
        let mut request = HttpRequest::new(method, &format!("/v2/keys{path}"));
        request.headers.push(("Content-Type", "application/x-www-form-urlencoded".into()));
        request.body = form.as_bytes().to_vec().into();
        let answer = self.0.send(request).map_err(io::Error::other)?;
        let body = String::from_utf8_lossy(&answer.body).into_owned();
        match answer.status {
            200 | 201 => Ok(body),
            _ => Err(io::Error::other(format!("{method} {path}: {body}"))),
        }
    }
}
