//! Connections with TLS.

use std::sync::Arc;

use futures_lite::io::AsyncWriteExt;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use urd_client::tls::authority::{Authority, CertificateRequest, self_signed};
use urd_client::tls::{MaybeTlsStream, Settings, TlsIdentity};
use urd_memory::Kind;
use urd_runtime as runtime;

use super::memory::{patient, post};
use super::*;

/// Runs a test against a server with a self-signed certificate that the client trusts.
fn with_tls<F: Future<Output = ()>>(
    options: Options,
    test: impl FnOnce(Rc<Server>, Arc<ClientConfig>) -> F,
) {
    let (identity, client) = server_and_client();
    let identity = Some(identity);
    let listener = ListenerOptions { scope: Scope::Clients, identity, is_tls_optional: false };
    with_listener(listener, options, |server| test(server, client));
}

fn server_and_client() -> (Arc<TlsIdentity>, Arc<ClientConfig>) {
    let directory = tempfile::tempdir().unwrap();
    let made = self_signed(&["127.0.0.1"], 1).unwrap();
    let certificate = directory.path().join("cert");
    let key = directory.path().join("key");
    std::fs::write(&certificate, made.certificate).unwrap();
    std::fs::write(&key, made.key).unwrap();
    let server = Settings {
        cert_file: Some(certificate.clone()),
        key_file: Some(key),
        ..Settings::default()
    };
    let client = Settings { trusted_ca_file: Some(certificate), ..Settings::default() };
    let mut client = (*TlsIdentity::load(&client).unwrap().client()).clone();
    client.alpn_protocols = vec![b"h2".to_vec()];
    (TlsIdentity::load(&server).unwrap(), Arc::new(client))
}

impl Server {
    async fn encrypted(&self, config: Arc<ClientConfig>) -> MaybeTlsStream<TcpStream> {
        let stream = self.raw().await;
        let name = ServerName::try_from("127.0.0.1").unwrap();
        MaybeTlsStream::connect(stream, config, name).await.unwrap()
    }
}

#[test]
fn calls_of_any_size_are_answered() {
    with_tls(Options::default(), |server, config| async move {
        let stream = server.encrypted(config).await;
        assert_eq!(stream.protocol(), Some(&b"h2"[..]));
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(1 << 20).initial_connection_window_size(1 << 20);
        let (send, connection) = builder.handshake(ClientIo(stream)).await.unwrap();
        runtime::spawn_local(async move { connection.await.unwrap() }).detach();
        let client = Client { send, ended: Rc::default() };
        for length in [0, 1, 16_000, 100_000, 1_000_000] {
            let message: Vec<u8> = (0..length).map(|number| (number % 251) as u8).collect();
            let response = client.call(PUT, &message).await;
            assert_eq!(response.status(), (0, ""));
            assert!(response.messages() == [message], "{length}");
        }
        let response = client.call(TXN, b"3000000").await;
        assert_eq!(response.messages()[0].len(), 3_000_000);
    });
}

#[test]
fn only_a_long_record_waits_while_the_pool_is_exhausted() {
    with_tls(patient(), |server, config| async move {
        let mut long = server.encrypted(Arc::clone(&config)).await;
        let mut short = server.encrypted(config).await;
        let others = server.exhaust();
        long.write_all(&post("/a", 30_000)).await.unwrap();
        long.flush().await.unwrap();
        until(|| server.memory().waiting(Kind::Work) == 1).await;

        let mut response = String::new();
        short.write_all(&post("/a", 2000)).await.unwrap();
        short.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("POST /a 2000\n"), "{response}");
        drop(others);
        response.clear();
        long.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("POST /a 30000\n"), "{response}");
        assert_eq!(server.memory().refusals(), 0);
    });
}

#[test]
fn connections_whose_handshakes_overlap_have_their_own_numbers() {
    const REQUEST: &[u8] = b"GET /connection HTTP/1.1\r\nConnection: close\r\n\r\n";
    with_tls(Options::default(), |server, config| async move {
        let first = server.raw().await;
        let second = server.encrypted(Arc::clone(&config)).await;
        let name = ServerName::try_from("127.0.0.1").unwrap();
        let first = MaybeTlsStream::connect(first, config, name).await.unwrap();
        for (mut stream, number) in [(first, "\n1"), (second, "\n2")] {
            stream.write_all(REQUEST).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(response.ends_with(number), "{response}");
        }
    });
}

#[test]
fn a_port_can_serve_clients_with_and_without_tls() {
    const REQUEST: &[u8] = b"GET /a HTTP/1.1\r\nConnection: close\r\n\r\n";
    let (identity, config) = server_and_client();
    let identity = Some(identity);
    let listener = ListenerOptions { scope: Scope::Clients, identity, is_tls_optional: true };
    with_listener(listener, Options::default(), |server| async move {
        let mut plain = server.raw().await;
        plain.write_all(REQUEST).await.unwrap();
        let response = read_all(&mut plain).await;
        assert!(response.ends_with(b"GET /a 0\n"), "{response:?}");

        let mut encrypted = server.encrypted(config).await;
        encrypted.write_all(REQUEST).await.unwrap();
        let mut response = String::new();
        encrypted.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("GET /a 0\n"), "{response}");
    });
}

/// As in etcd. The certificates have only IP addresses, so that the test needs no DNS.
#[test]
fn only_metrics_addresses_check_the_address_in_a_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new("CA").unwrap();
    let file = |name: &str, text: String| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        Some(path)
    };
    let load = |address: &str, skip_client_san_verification| {
        let issued = authority.issue(&CertificateRequest::new("", &[address])).unwrap();
        let settings = Settings {
            cert_file: file("cert", issued.certificate),
            key_file: file("key", issued.key),
            trusted_ca_file: file("ca", authority.certificate()),
            skip_client_san_verification,
            ..Settings::default()
        };
        TlsIdentity::load(&settings).unwrap()
    };
    let own = load("127.0.0.1", false).client();
    let other = load("127.0.0.2", false).client();
    for (scope, skips, accepts_other) in [
        (Scope::Clients, false, true),
        (Scope::Metrics, false, false),
        (Scope::Metrics, true, true),
    ] {
        let identity = Some(load("127.0.0.1", skips));
        let listener = ListenerOptions { scope, identity, is_tls_optional: false };
        let clients = [(Arc::clone(&own), true), (Arc::clone(&other), accepts_other)];
        with_listener(listener, Options::default(), |server| async move {
            for (config, is_accepted) in clients {
                let mut stream = server.encrypted(config).await;
                let request = b"GET /a HTTP/1.1\r\nConnection: close\r\n\r\n";
                let mut response = Vec::new();
                // The server may have closed the connection already.
                if stream.write_all(request).await.is_ok() {
                    stream.read_to_end(&mut response).await.ok();
                }
                assert_eq!(!response.is_empty(), is_accepted, "{scope:?} {skips}");
            }
        });
    }
}

#[test]
fn many_handshakes_at_once_all_succeed() {
    const CLIENTS: usize = 100;
    with_tls(Options::default(), |server, config| async move {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|_| {
                let server = Rc::clone(&server);
                let config = Arc::clone(&config);
                runtime::spawn_local(async move {
                    let mut stream = server.encrypted(config).await;
                    stream
                        .write_all(b"GET /a HTTP/1.1\r\nConnection: close\r\n\r\n")
                        .await
                        .unwrap();
                    let mut response = String::new();
                    stream.read_to_string(&mut response).await.unwrap();
                    assert!(response.ends_with("GET /a 0\n"), "{response}");
                })
            })
            .collect();
        for client in clients {
            client.await;
        }
        until(|| server.connections.count() == 0).await;
    });
}

#[test]
fn an_incomplete_handshake_times_out() {
    let options = Options {
        handshake_timeout: Duration::from_millis(20),
        tick: Duration::from_millis(10),
        ..Options::default()
    };
    with_tls(options, |server, _| async move {
        // Nothing, and the begin of a record.
        for bytes in [&b""[..], &[22, 3, 1, 0, 200, 1]] {
            let mut client = server.raw().await;
            client.write_all(bytes).await.unwrap();
            assert!(read_all(&mut client).await.is_empty());
        }
        assert_eq!(server.connections.statistics().timeouts.get(), 2);
        assert_eq!(server.connections.count(), 0);
    });
}

#[test]
fn pings_are_tolerated_until_they_are_a_flood() {
    use super::hostile::{preface, raw_frame};
    let options = Options { tick: Duration::from_secs(3600), ..Options::default() };
    with_tls(options, |server, config| async move {
        let mut client = server.encrypted(config).await;
        let ping = raw_frame(6, 0, 0, b"12345678");
        for (pings, end) in [
            ([preface(), ping.repeat(100), raw_frame(6, 0, 0, b"the last")].concat(), "the last"),
            (ping.repeat(1000), "too_many_pings"),
        ] {
            client.write_all(&pings).await.unwrap();
            let mut received = Vec::new();
            while !received.ends_with(end.as_bytes()) {
                let mut byte = [0];
                client.read_exact(&mut byte).await.unwrap();
                received.extend(byte);
            }
        }
    });
}
