//! Sends a DNS query to the name servers: by UDP, and again by TCP if the response is truncated.
//!
//! The servers are asked one after the other, as resolv.conf(5) describes. They may know different
//! domains, so a later one counts only if the earlier ones have failed.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use simple_dns::rdata::OPT;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::conf::Conf;

/// The largest UDP response that queries allow (EDNS). It passes any IPv6 path without
/// fragmentation.
const UDP_BYTES_MAX: u16 = 1232;

/// Why a name server gave no usable response.
#[derive(Debug, thiserror::Error)]
pub(super) enum DnsFailure {
    #[error("no name server of /etc/resolv.conf has answered in time")]
    TimedOut,
    #[error("cannot query the name servers of /etc/resolv.conf: {0}")]
    Io(#[from] io::Error),
    #[error("the name server's answer is malformed: {0}")]
    Malformed(#[from] simple_dns::SimpleDnsError),
    #[error("the name server answered {}", mnemonic(*.0))]
    Refused(RCODE),
    #[error("the name server offers no recursion, and has no authority for this name")]
    NoRecursion,
}

impl From<Elapsed> for DnsFailure {
    fn from(_: Elapsed) -> Self {
        Self::TimedOut
    }
}

/// Queries the SRV records of `name`. Returns the first DNS response that has them or says that
/// there are none.
pub(super) async fn query(conf: &Conf, name: &Name<'static>) -> Result<Vec<u8>, DnsFailure> {
    let mut last_failure = DnsFailure::TimedOut;
    let mut servers = conf.servers.clone();
    if conf.rotates_servers && !servers.is_empty() {
        // Begin at random, as glibc does: most processes send only a few queries.
        servers.rotate_left(fastrand::usize(..conf.servers.len()));
    }
    for _ in 0..conf.attempts {
        for &server in &servers {
            match query_server(conf, server, name.clone()).await {
                Ok(response) => return Ok(response),
                // A timeout does not replace an earlier error, which says more.
                Err(DnsFailure::TimedOut) => {}
                Err(reason) => last_failure = reason,
            }
        }
    }
    Err(last_failure)
}

async fn query_server(
    conf: &Conf,
    server: SocketAddr,
    name: Name<'_>,
) -> Result<Vec<u8>, DnsFailure> {
    // An unpredictable id makes it hard to forge a response.
    let mut query = Packet::new_query(urd_base::random::unpredictable()? as u16);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    // `false`: the bit of multicast DNS that asks for a unicast response is not set.
    query.questions.push(Question::new(name, TYPE::SRV.into(), CLASS::IN.into(), false));
    // EDNS allows responses by UDP of more than 512 bytes.
    *query.opt_mut() =
        Some(OPT { opt_codes: Vec::new(), udp_packet_size: UDP_BYTES_MAX, version: 0 });
    let response = if !conf.is_tcp_only
        && let Some(untruncated) = timeout(conf.timeout, query_by_udp(server, &query)).await??
    {
        untruncated
    } else {
        timeout(conf.timeout, query_by_tcp(server, &query)).await??
    };
    check_response(&Packet::parse(&response)?)?;
    Ok(response)
}

/// Fails unless `response` has the records, or comes from a server that can know that there are
/// none.
fn check_response(response: &Packet<'_>) -> Result<(), DnsFailure> {
    let can_know_absence = response.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        || response.has_flags(PacketFlag::RECURSION_AVAILABLE);
    match response.rcode() {
        RCODE::NoError if response.answers.is_empty() && !can_know_absence => {
            Err(DnsFailure::NoRecursion)
        }
        // `NameError` is NXDOMAIN: the name does not exist.
        RCODE::NoError | RCODE::NameError => Ok(()),
        code => Err(DnsFailure::Refused(code)),
    }
}

/// Returns `None` if the response is truncated.
async fn query_by_udp(
    server: SocketAddr,
    query: &Packet<'_>,
) -> Result<Option<Vec<u8>>, DnsFailure> {
    let any_address: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any_address, 0)).await?;
    socket.connect(server).await?;
    socket.send(&query.build_bytes_vec()?).await?;
    loop {
        let mut response = vec![0; u16::MAX.into()];
        let length = socket.recv(&mut response).await?;
        response.truncate(length);
        if header_buffer::id(&response).ok() != Some(query.id()) {
            continue;
        }
        // A truncated DNS response may end inside a record, so only its header is read.
        if header_buffer::has_flags(&response, PacketFlag::TRUNCATION)? {
            return Ok(None);
        }
        if responds_to(&Packet::parse(&response)?, query) {
            return Ok(Some(response));
        }
    }
}

/// Over TCP, each message has a 2-byte length prefix.
async fn query_by_tcp(server: SocketAddr, query: &Packet<'_>) -> Result<Vec<u8>, DnsFailure> {
    let mut stream = TcpStream::connect(server).await?;
    let bytes = query.build_bytes_vec()?;
    stream.write_all(&[&(bytes.len() as u16).to_be_bytes()[..], &bytes].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    if !responds_to(&Packet::parse(&response)?, query) {
        return Err(io::Error::other("the response is for another query").into());
    }
    Ok(response)
}

/// Whether `response` repeats the id and the question of `query`. Name servers may omit the
/// question when they refuse a query.
fn responds_to(response: &Packet<'_>, query: &Packet<'_>) -> bool {
    let matches_question = match (&response.questions[..], &query.questions[..]) {
        ([repeated], [asked]) => repeated.qname == asked.qname && repeated.qtype == asked.qtype,
        _ => !matches!(response.rcode(), RCODE::NoError | RCODE::NameError),
    };
    matches_question && response.id() == query.id() && response.has_flags(PacketFlag::RESPONSE)
}

/// The name of a DNS response code, as `dig` prints it.
fn mnemonic(code: RCODE) -> String {
    match code {
        RCODE::FormatError => "FORMERR".to_owned(),
        RCODE::ServerFailure => "SERVFAIL".to_owned(),
        RCODE::NotImplemented => "NOTIMP".to_owned(),
        other => format!("{other:?}").to_uppercase(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use tokio::net::TcpListener;

    use super::*;

    /// Starts a name server that sends the datagrams that `respond` makes of a correct response. By
    /// TCP it responds correctly.
    async fn server(respond: fn(Vec<u8>) -> Vec<Vec<u8>>) -> SocketAddr {
        let (udp, tcp) = loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
                break (udp, tcp);
            }
        };
        let address = udp.local_addr().unwrap();
        tokio::spawn(async move {
            let mut query = [0; 512];
            while let Ok((bytes, client)) = udp.recv_from(&mut query).await {
                for datagram in respond(answered(&query[..bytes])) {
                    udp.send_to(&datagram, client).await.unwrap();
                }
            }
        });
        tokio::spawn(async move {
            let (mut stream, _) = tcp.accept().await.unwrap();
            let mut query = vec![0; stream.read_u16().await.unwrap().into()];
            stream.read_exact(&mut query).await.unwrap();
            stream.write_u16(query.len() as u16).await.unwrap();
            stream.write_all(&answered(&query)).await.unwrap();
        });
        address
    }

    /// The response of a recursive server that has no records.
    fn answered(query: &[u8]) -> Vec<u8> {
        flipped(&flipped(query, 2, 0x80), 3, 0x80)
    }

    fn flipped(message: &[u8], at: usize, bits: u8) -> Vec<u8> {
        let mut message = message.to_vec();
        message[at] ^= bits;
        message
    }

    fn conf(servers: &[SocketAddr]) -> Conf {
        Conf { servers: servers.to_vec(), timeout: Duration::from_secs(3600), ..Conf::default() }
    }

    async fn outcome(conf: Conf) -> String {
        match query(&conf, &Name::new("a.test").unwrap()).await {
            Ok(response) => Packet::parse(&response).unwrap().questions[0].qname.to_string(),
            Err(failure) => failure.to_string(),
        }
    }

    #[tokio::test]
    async fn silent_and_failing_servers_are_skipped() {
        let silent = server(|_| Vec::new()).await;
        let failing = server(|response| vec![flipped(&response, 3, 2)]).await;
        let working = server(|response| vec![response]).await;
        let patient = Conf { timeout: Duration::from_secs(1), ..conf(&[silent, failing, working]) };
        assert_eq!(outcome(patient).await, "a.test");
        assert_eq!(outcome(conf(&[failing])).await, "the name server answered SERVFAIL");
        let brief = Conf { timeout: Duration::from_millis(10), ..conf(&[silent]) };
        assert_eq!(outcome(brief).await, DnsFailure::TimedOut.to_string());
    }

    async fn code(conf: &Conf) -> RCODE {
        let response = query(conf, &Name::new("a.test").unwrap()).await.unwrap();
        header_buffer::rcode(&response).unwrap()
    }

    #[tokio::test]
    async fn a_later_server_counts_only_after_the_timeout_of_the_first() {
        let silent = server(|_| Vec::new()).await;
        let denying = server(|response| vec![flipped(&response, 3, 3)]).await;
        let conf = conf(&[silent, denying]);
        assert!(timeout(Duration::from_secs(1), code(&conf)).await.is_err());
    }

    #[tokio::test]
    async fn a_server_without_recursion_is_skipped_unless_it_has_authority() {
        let lame = server(|response| vec![flipped(&response, 3, 0x80)]).await;
        let authority = server(|response| vec![flipped(&flipped(&response, 3, 0x80), 2, 4)]).await;
        let denying = server(|response| vec![flipped(&response, 3, 3)]).await;
        assert_eq!(code(&conf(&[lame, denying])).await, RCODE::NameError);
        assert_eq!(code(&conf(&[authority, denying])).await, RCODE::NoError);
        assert_eq!(outcome(conf(&[lame])).await, DnsFailure::NoRecursion.to_string());
    }

    #[tokio::test]
    async fn with_rotate_each_server_is_sometimes_the_first() {
        let working = server(|response| vec![response]).await;
        let denying = server(|response| vec![flipped(&response, 3, 3)]).await;
        for (rotates, servers_asked) in [(false, 1), (true, 2)] {
            let conf = Conf { rotates_servers: rotates, ..conf(&[working, denying]) };
            let mut codes = BTreeSet::new();
            for _ in 0..64 {
                codes.insert(mnemonic(code(&conf).await));
            }
            assert_eq!(codes.len(), servers_asked);
        }
    }

    #[tokio::test]
    async fn datagrams_with_another_id_or_question_are_ignored() {
        let noisy = server(|response| {
            let refusal = flipped(&response, 3, 5);
            vec![Vec::new(), flipped(&refusal, 0, 1), flipped(&response, 13, 2), response]
        });
        assert_eq!(outcome(conf(&[noisy.await])).await, "a.test");
    }

    #[tokio::test]
    async fn tcp_is_used_after_a_truncated_response_or_on_request() {
        let truncating = server(|response| vec![flipped(&response[..14], 2, 2)]).await;
        assert_eq!(outcome(conf(&[truncating])).await, "a.test");
        let silent = server(|_| Vec::new()).await;
        assert_eq!(outcome(Conf { is_tcp_only: true, ..conf(&[silent]) }).await, "a.test");
    }
}
