//! Blocking requests to one server.

use std::future::poll_fn;
use std::io::{self, ErrorKind::TimedOut};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::block_on;
use tokio::runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::response::HttpAnswer;
use super::route::Route;
use super::session::{HttpRequest, HttpSession};
use crate::connect::Socket;
use crate::tls::MaybeTlsStream;

/// Time after which an unused connection is closed, before a server or a NAT gateway drops it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeouts for the steps of a request. `Duration::MAX` means no timeout.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// Time for each address of the host to accept the connection.
    pub connect: Duration,
    /// Longest time in which no bytes move, from the TLS handshake to the end of the response.
    pub response: Duration,
}

/// Limits on an HTTP request's total time and response size, in case the server never ends its
/// response.
#[derive(Debug, Clone, Copy)]
pub struct HttpLimits {
    /// Time from the lookup of the host to the end of the response.
    pub time: Duration,
    pub response_bytes: usize,
}

impl HttpLimits {
    pub const NONE: HttpLimits = HttpLimits { time: Duration::MAX, response_bytes: usize::MAX };
}

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpClientError {
    /// No byte of the request was sent, so it is safe to send it again.
    #[error("{0}")]
    NotSent(io::Error),
    /// The request failed, but the server may have handled it.
    #[error("{0}")]
    Broken(io::Error),
}

type Job = (HttpRequest, oneshot::Sender<Result<HttpAnswer, HttpClientError>>);

/// Sends requests to one server, one at a time. The connection has its own thread, because the
/// caller's may already run tokio. Clones share that thread, which ends with the last of them.
#[derive(Clone)]
pub struct HttpAgent {
    jobs: mpsc::UnboundedSender<Job>,
}

impl HttpAgent {
    /// Starts the agent's thread. The first request connects.
    pub fn start(route: Route, timeouts: Timeouts, limits: HttpLimits) -> io::Result<HttpAgent> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let (jobs, job_receiver) = mpsc::unbounded_channel();
        let worker = Worker { route, timeouts, limits, idle_session: None };
        urd_base::thread::spawn("urd-http", move || runtime.block_on(worker.run(job_receiver)))?;
        Ok(HttpAgent { jobs })
    }

    /// Sends a request once, and blocks until the whole response has arrived.
    pub fn send(&self, request: HttpRequest) -> Result<HttpAnswer, HttpClientError> {
        let (result_sender, result_receiver) = oneshot::channel();
        // If the agent's thread has exited, the receiver below fails.
        self.jobs.send((request, result_sender)).ok();
        // The caller may be a tokio task. Its cooperative scheduling budget would run out, and
        // never be refilled while this call blocks the task.
        let result = block_on(tokio::task::coop::unconstrained(result_receiver));
        result.unwrap_or_else(|thread_ended| {
            Err(HttpClientError::Broken(io::Error::other(thread_ended)))
        })
    }
}

struct Worker {
    route: Route,
    timeouts: Timeouts,
    limits: HttpLimits,
    /// The keep-alive connection. Kept only after a success: a server may leave the body of a
    /// refused request unread.
    idle_session: Option<HttpSession<MaybeTlsStream<Socket>>>,
}

impl Worker {
    async fn run(mut self, mut jobs: mpsc::UnboundedReceiver<Job>) {
        loop {
            // Without a kept connection this is `None` at once, which disables its branch below.
            let idle_ended = async {
                Some(timeout(IDLE_TIMEOUT, self.idle_session.as_mut()?.wait_until_closed()).await)
            };
            tokio::select! {
                biased;
                Some(_) = idle_ended => self.idle_session = None,
                job = jobs.recv() => {
                    let Some((request, sender)) = job else { return };
                    let result = timeout(self.limits.time, self.send(request)).await;
                    sender.send(result.unwrap_or_else(|_| Err(HttpClientError::Broken(TimedOut.into())))).ok();
                }
            }
        }
    }

    async fn send(&mut self, request: HttpRequest) -> Result<HttpAnswer, HttpClientError> {
        let request =
            request.encode(self.route.server.authority()).map_err(HttpClientError::NotSent)?;
        let mut session = match self.idle_session.take() {
            Some(session) => session,
            None => self.connect().await.map_err(HttpClientError::NotSent)?,
        };
        let sending = session.send(&request, self.limits.response_bytes);
        let answer = with_stall_timeout(self.timeouts.response, sending).await;
        if answer.as_ref().is_ok_and(|it| it.status < 300 && it.keeps_alive()) {
            self.idle_session = Some(session);
        }
        answer.map_err(HttpClientError::Broken)
    }

    async fn connect(&self) -> io::Result<HttpSession<MaybeTlsStream<Socket>>> {
        let socket = self.route.open(self.timeouts.connect).await?;
        with_stall_timeout(self.timeouts.response, self.route.server.handshake(socket))
            .await
            .map(HttpSession::new)
    }
}

/// Runs `work`, and fails once its socket has been inactive for `stall_timeout`. A slow transfer
/// that makes progress does not time out.
async fn with_stall_timeout<T>(
    stall_timeout: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let mut work = pin!(work);
    let mut stall_timer = pin!(sleep(stall_timeout));
    poll_fn(|context| {
        // A wake-up that is not the timer's comes from the socket, so the time starts again.
        if !stall_timer.is_elapsed() {
            stall_timer.set(sleep(stall_timeout));
        }
        match work.as_mut().poll(context) {
            Poll::Pending => stall_timer.as_mut().poll(context).map(|()| Err(TimedOut.into())),
            done => done,
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::thread;

    use super::*;
    use crate::connect::{Connector, ServerAddress};

    const LONG: Duration = Duration::from_secs(60);
    const TIMEOUTS: Timeouts = Timeouts { connect: LONG, response: LONG };
    const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc";

    fn start(limits: HttpLimits) -> (TcpListener, HttpAgent) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = ServerAddress::Tcp(listener.local_addr().unwrap().to_string());
        let route = Route::direct(Connector::new(server, None));
        (listener, HttpAgent::start(route, TIMEOUTS, limits).unwrap())
    }

    /// Begins a GET. The function that is returned waits for the body, or for the error's text.
    fn get(agent: &HttpAgent) -> impl FnOnce() -> String {
        let agent = agent.clone();
        let sending = thread::spawn(move || agent.send(HttpRequest::new("GET", "/")));
        || match sending.join().unwrap() {
            Ok(answer) => String::from_utf8(answer.body).unwrap(),
            Err(error) => error.to_string(),
        }
    }

    /// Responds to the next request, and returns its head.
    fn respond(mut stream: &TcpStream, response: &str) -> Vec<String> {
        let lines = BufReader::new(stream).lines().map(Result::unwrap);
        let head = lines.take_while(|line| !line.is_empty()).collect();
        stream.write_all(response.as_bytes()).unwrap();
        head
    }

    #[test]
    fn a_connection_is_kept_until_the_server_closes_it() {
        let (listener, agent) = start(HttpLimits::NONE);
        for last in [OK, &OK.replace("OK", "OK\r\nConnection: close"), OK] {
            let mut stream = None;
            for response in [OK, OK, last] {
                let body = get(&agent);
                respond(stream.get_or_insert_with(|| listener.accept().unwrap().0), response);
                assert_eq!(body(), "abc");
            }
            if last == OK
                && let Some(stream) = stream
            {
                stream.shutdown(Shutdown::Write).unwrap();
                assert_eq!(stream.peek(&mut [0]).unwrap(), 0);
            }
        }
    }

    #[test]
    fn a_response_is_limited_in_size_and_time() {
        let (listener, agent) = start(HttpLimits { response_bytes: 2, ..HttpLimits::NONE });
        let body = get(&agent);
        respond(&listener.accept().unwrap().0, OK);
        assert_eq!(body(), "the response is longer than 2 bytes");

        let (_silent, agent) =
            start(HttpLimits { time: Duration::from_millis(20), ..HttpLimits::NONE });
        assert_eq!(get(&agent)(), "timed out");
    }

    #[test]
    fn a_proxy_gets_the_password_and_the_server_does_not() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let proxy = format!("http://a:b@{address}");
        let route = Route::to("http://s3.invalid", &proxy, "", || unreachable!()).unwrap();
        let agent = HttpAgent::start(route, TIMEOUTS, HttpLimits::NONE).unwrap();

        let body = get(&agent);
        respond(&listener.accept().unwrap().0, "HTTP/1.1 407 Who\r\n\r\n");
        assert_eq!(body(), format!("proxy {address}: it responds 407 to CONNECT"));

        let body = get(&agent);
        let (stream, _) = listener.accept().unwrap();
        let head = respond(&stream, "HTTP/1.1 200 OK\r\n\r\n");
        assert_eq!(head[0], "CONNECT s3.invalid:80 HTTP/1.1");
        assert_eq!(head[2], "Proxy-Authorization: Basic YTpi");
        assert_eq!(respond(&stream, OK), ["GET / HTTP/1.1", "Host: s3.invalid"]);
        assert_eq!(body(), "abc");
    }
}
