//! Members that talk with TLS or over unix sockets. Each test makes its certificates.

use std::cell::Cell;
use std::fs;
use std::sync::Arc;

use urd_base::limits;
use urd_base::link::{LinkCause, LinkFailure};
use urd_client::tls::authority::{Authority, CertificateRequest, Issued};
use urd_client::tls::{Settings, TlsIdentity};
use urd_runtime::unix as socket;

use super::*;
use crate::PeerEndpoint;
use crate::tests::networks::{exchange_everything, forward, listen};

/// A CA and a directory for its files.
struct Issuer {
    authority: Authority,
    directory: tempfile::TempDir,
}

impl Issuer {
    fn new(name: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { authority: Authority::new(name).unwrap(), directory }
    }

    fn issue(&self, name: &str, hosts: &[&str]) -> Issued {
        self.authority.issue(&CertificateRequest::new(name, hosts)).unwrap()
    }

    /// Trusts this CA, and has a certificate of `issuer` for `hosts`.
    fn settings(&self, name: &str, issuer: &Self, hosts: &[&str]) -> Settings {
        let file = |end: &str| self.directory.path().join(format!("{name}{end}"));
        let cert_file = file(".pem");
        let key_file = file(".key");
        let ca_file = file(".ca");
        let issued = issuer.issue(name, hosts);
        fs::write(&cert_file, issued.certificate).unwrap();
        fs::write(&key_file, issued.key).unwrap();
        fs::write(&ca_file, self.authority.certificate()).unwrap();
        Settings {
            cert_file: Some(cert_file),
            key_file: Some(key_file),
            trusted_ca_file: Some(ca_file),
            client_cert_auth: true,
            ..Settings::default()
        }
    }

    fn identity(&self, name: &str) -> Arc<TlsIdentity> {
        TlsIdentity::load(&self.settings(name, self, &["127.0.0.1", "localhost"])).unwrap()
    }
}

fn encrypted(cluster: u64, member: u64, identity: &Arc<TlsIdentity>) -> Member {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let address = PeerAddress { is_encrypted: true, ..PeerAddress::plain("127.0.0.1", port) };
    let options =
        TransportOptions { identity: Some(Arc::clone(identity)), ..options(cluster, member) };
    Member::at(address, listener, options)
}

async fn talk(one: &Member, two: &Member) {
    introduce(one, two, &[one.peer(1), two.peer(2)]);
    until_connected(one, two).await;
    for index in 0..20 {
        one.transport.send(vec![append(1, 2, index, 40_000), heartbeat(1, 2, index)]);
        two.transport.send(vec![heartbeat(2, 1, index)]);
    }
    until("all arrive", || {
        two.recorder.messages.borrow().len() == 40 && one.recorder.messages.borrow().len() == 20
    })
    .await;
    let answer =
        two.transport.request(MemberId(1), ECHO, Bytes::from_static(b"hello"), PATIENCE).await;
    assert_eq!(answer.unwrap(), "hello");
}

#[test]
fn members_talk_and_send_snapshots_over_tls() {
    run(async {
        let issuer = Issuer::new("CA");
        let one = encrypted(9, 1, &issuer.identity("one"));
        let two = encrypted(9, 2, &issuer.identity("two"));
        talk(&one, &two).await;
        let chunk = Bytes::from(vec![7; limits::PEER_SNAPSHOT_CHUNK_BYTES]);
        let left = Cell::new(3);
        let next = async |_| match left.replace(left.get().max(1) - 1) {
            0 => Ok(None),
            _ => Ok(Some(chunk.clone())),
        };
        let header = Bytes::from_static(b"take");
        assert_eq!(one.transport.send_snapshot(MemberId(2), header, next).await, Ok(()));
        let (_, _, received) = two.recorder.snapshots.borrow_mut().remove(0);
        assert_eq!(received.unwrap().len(), 3 * chunk.len());
    });
}

#[test]
fn an_https_address_is_never_dialled_without_tls() {
    run(async {
        let issuer = Issuer::new("CA");
        let without_files = TlsIdentity::load(&Settings::default()).unwrap();
        let plain = Member::new(options(9, 2));
        let address = PeerAddress { is_encrypted: true, ..plain.address.clone() };
        for identity in [&without_files, &issuer.identity("one")] {
            let text = reason(Some(identity), &address).await;
            assert!(text.contains("the member does not use TLS"), "{text}");
        }
        let to = encrypted(9, 2, &issuer.identity("two"));
        let text = reason(Some(&without_files), &to.address).await;
        assert!(text.contains("must be in --peer-trusted-ca-file here"), "{text}");
    });
}

#[test]
fn members_talk_over_unix_sockets() {
    run(async {
        let issuer = Issuer::new("CA");
        for is_encrypted in [false, true] {
            let member = |id: u64| {
                let path = issuer.directory.path().join(format!("localhost:{id}{is_encrypted}"));
                let (listener, file) = socket::bind_unix(&path).unwrap();
                // The file is removed with the directory.
                std::mem::forget(file);
                let address = PeerAddress { endpoint: PeerEndpoint::Unix(path), is_encrypted };
                let identity = Some(issuer.identity(&format!("{id}")));
                let options = TransportOptions { identity, ..options(9, id) };
                Member::at(address, listener.into(), options)
            };
            talk(&member(1), &member(2)).await;
        }
    });
}

/// Why a process with the certificate `from` cannot connect to `to`.
async fn reason(from: Option<&Arc<TlsIdentity>>, to: &PeerAddress) -> String {
    let hello = Hello {
        supported_versions: SUPPORTED_VERSIONS,
        cluster: ClusterId(9),
        from: MemberId(0),
        to: MemberId(0),
        purpose: ConnectionPurpose::Request,
    };
    let dialled = dialler(&host(), from).greet_as_non_member(std::slice::from_ref(to), hello).await;
    match dialled {
        Ok(_) => "connected".to_owned(),
        Err(end) => {
            let LinkFailure { cause, text } = end.to_failure();
            assert_eq!(cause == LinkCause::Tls, text.contains(" certificate"), "{text}");
            text
        }
    }
}

#[test]
fn the_dialling_side_gets_the_cause_and_remedy_of_a_wrong_certificate() {
    run(async {
        let issuer = Issuer::new("CA");
        let other = Issuer::new("other CA");
        let one = encrypted(9, 1, &issuer.identity("one"));
        let localhost = ["127.0.0.1"];
        let load = |settings: Settings| TlsIdentity::load(&settings).unwrap();
        let good = load(issuer.settings("good", &issuer, &localhost));
        assert_eq!(reason(Some(&good), &one.address).await, "connected");

        let foreign = load(issuer.settings("foreign", &other, &localhost));
        let text = reason(Some(&foreign), &one.address).await;
        assert!(text.contains("in --peer-trusted-ca-file of the other member"), "{text}");
        let distrusts = load(other.settings("distrusts", &issuer, &localhost));
        let text = reason(Some(&distrusts), &one.address).await;
        assert!(text.contains("must be in --peer-trusted-ca-file here"), "{text}");
        let bare = Settings {
            trusted_ca_file: good.settings().trusted_ca_file.clone(),
            ..Settings::default()
        };
        let text = reason(Some(&load(bare)), &one.address).await;
        assert!(text.contains("set --peer-cert-file and --peer-key-file here"), "{text}");

        let elsewhere = load(issuer.settings("elsewhere", &issuer, &["10.1.1.1"]));
        let text = reason(Some(&good), &encrypted(9, 2, &elsewhere).address).await;
        assert!(text.contains("10.1.1.1") && text.contains("the host of its peer URL"), "{text}");
        let strict = Settings {
            allowed_common_names: vec!["other".to_owned()],
            ..issuer.settings("strict", &issuer, &localhost)
        };
        let text = reason(Some(&load(strict)), &one.address).await;
        assert!(text.contains("\"one\"") && text.contains("not allowed"), "{text}");
        let text = reason(None, &one.address).await;
        assert!(text.contains("TLS is not set up"), "{text}");
    });
}

#[test]
fn new_connections_use_a_renewed_certificate() {
    run(async {
        let issuer = Issuer::new("CA");
        let identity = issuer.identity("one");
        let one = encrypted(9, 1, &identity);
        let dials = issuer.identity("two");
        let name = async || {
            let stream = dialler(&host(), Some(&dials)).connect(&one.address).await.unwrap();
            (stream.common_name().unwrap().to_owned(), stream)
        };
        let (before, stream) = name().await;
        assert_eq!(before, "one");

        let renewed = issuer.issue("renewed", &["127.0.0.1"]);
        fs::write(identity.settings().cert_file.as_ref().unwrap(), renewed.certificate).unwrap();
        fs::write(identity.settings().key_file.as_ref().unwrap(), renewed.key).unwrap();
        identity.reload().unwrap();
        assert_eq!(name().await.0, "renewed");

        // The earlier connection still works.
        let (mut reader, writer) = split_stream(&host(), Box::new(stream), 1 << 16);
        let hello = Hello {
            supported_versions: SUPPORTED_VERSIONS,
            cluster: ClusterId(9),
            from: MemberId(0),
            to: MemberId(1),
            purpose: ConnectionPurpose::Request,
        };
        let mut out = Vec::new();
        frame::put_hello(&mut out, &hello);
        writer.write(&out, PATIENCE).await.unwrap();
        assert_eq!(reader.read_frame_within(PATIENCE).await.unwrap().0, PeerFrameKind::Welcome);
    });
}

#[test]
fn a_proxy_may_terminate_tls_with_or_without_alpn() {
    run(async {
        let identity = Issuer::new("CA").identity("all");
        for alpn_protocols in [Vec::new(), vec![b"h2".to_vec(), b"http/1.1".to_vec()]] {
            let one = Member::new(TransportOptions {
                identity: Some(Arc::clone(&identity)),
                ..options(9, 1)
            });
            let mut two = Member::new(options(9, 2));
            let mut config = rustls::ServerConfig::clone(&identity.server());
            config.alpn_protocols = alpn_protocols;
            let config = Arc::new(config);
            let real = two.address.clone();
            let proxy = listen(async move |stream| {
                if let Ok(stream) = MaybeTlsStream::accept(stream, Arc::clone(&config)).await {
                    forward(stream, &real, Duration::ZERO).await;
                }
            });
            two.address = PeerAddress { is_encrypted: true, ..proxy };
            introduce(&one, &two, &[Peer { id: MemberId(1), addresses: Vec::new() }, two.peer(2)]);
            exchange_everything(&one, &two).await;
        }
    });
}

/// A member has URLs with and without TLS while a cluster moves from one to the other.
#[test]
fn a_member_tries_all_addresses_of_a_peer() {
    run(async {
        let issuer = Issuer::new("CA");
        let one = encrypted(9, 1, &issuer.identity("one"));
        let two = Member::new(TransportOptions {
            identity: Some(issuer.identity("two")),
            ..options(9, 2)
        });
        let gone = PeerAddress { is_encrypted: true, ..two.address.clone() };
        let peers =
            [one.peer(1), Peer { id: MemberId(2), addresses: vec![gone, two.address.clone()] }];
        introduce(&one, &two, &peers);
        until_connected(&one, &two).await;
    });
}
