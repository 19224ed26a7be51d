//! Handshakes, the rules for certificates, and data.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::{block_on, zip};
use futures_lite::io::{AsyncReadExt, AsyncWriteExt};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, ServerConfig};

use super::Files;
use super::pipe::{End, pipe};
use crate::tls::authority::{Authority, CertificateRequest, Issued, self_signed};
use crate::tls::certificate::Certificate;
use crate::tls::extensions::Purpose;
use crate::tls::server_name::{self, ClientHelloScan};
use crate::tls::{MaybeTlsStream, Settings, TlsIdentity, TlsVersion, chain, pem};

type Ends = (io::Result<MaybeTlsStream<End>>, io::Result<MaybeTlsStream<End>>);

fn connect(server: Arc<ServerConfig>, client: Arc<ClientConfig>) -> Ends {
    connect_to(server, client, "localhost")
}

fn connect_to(server: Arc<ServerConfig>, client: Arc<ClientConfig>, name: &str) -> Ends {
    let (one, other) = pipe();
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let client = async {
        let mut stream = MaybeTlsStream::connect(other, client, name).await?;
        // A server's refusal of a certificate arrives only after the client's handshake in TLS 1.3.
        stream.write_all(b"?").await?;
        stream.flush().await?;
        let mut answer = [0];
        stream.read_exact(&mut answer).await?;
        Ok(stream)
    };
    let server = async {
        let mut stream = MaybeTlsStream::accept(one, server).await?;
        let mut question = [0];
        stream.read_exact(&mut question).await?;
        stream.write_all(b"!").await?;
        stream.flush().await?;
        Ok(stream)
    };
    block_on(zip(server, client))
}

/// The error with which the server refuses the client.
#[track_caller]
fn refusal(server: &Settings, client: &TlsIdentity) -> String {
    let server = TlsIdentity::load(server).unwrap();
    let (server, client) = connect(server.server(), client.client());
    assert!(client.is_err());
    server.err().expect("a refusal").to_string()
}

#[test]
fn both_sides_get_the_others_certificate() {
    let files = Files::new();
    let server = files.identity("server");
    let client = files.identity("alice");
    for name in ["localhost", "127.0.0.1"] {
        let (server, client) = connect_to(server.server(), client.client(), name);
        assert_eq!(server.unwrap().common_name(), Some("alice"));
        assert_eq!(client.unwrap().common_name(), Some("server"));
    }
    let (_, client) = connect_to(server.server(), client.client(), "example.com");
    let error = client.err().expect("a certificate for another host").to_string();
    assert!(error.contains("not valid for name \"example.com\""), "{error}");
}

#[test]
fn sessions_are_resumed_until_the_files_change() {
    let files = Files::new();
    for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
        let settings = files.settings("server", &files.issue("server"));
        let server = TlsIdentity::load(&Settings { max_version: version, ..settings }).unwrap();
        let client = files.identity("alice").client();
        let mut kinds = Vec::new();
        for round in 0..3 {
            if round == 2 {
                server.reload().unwrap();
            }
            let (server, _client) = connect(server.server(), Arc::clone(&client));
            let server = server.unwrap();
            assert_eq!(server.common_name(), Some("alice"));
            let MaybeTlsStream::Tls(encrypted) = server else { panic!("TLS") };
            kinds.push(encrypted.tls.handshake_kind().unwrap());
        }
        use HandshakeKind::{Full, Resumed};
        assert_eq!(kinds, [Full, Resumed, Full], "{version}");
    }
}

#[test]
fn clients_need_a_certificate_that_the_rules_allow() {
    let files = Files::new();
    let server = files.settings("server", &files.issue("server"));
    let alice = files.issue("alice");
    let client = TlsIdentity::load(&files.settings("alice", &alice)).unwrap();

    let other =
        Authority::new("other CA").unwrap().issue(&CertificateRequest::new("alice", &[])).unwrap();
    let unknown = TlsIdentity::load(&files.settings("unknown", &other)).unwrap();
    let nobody =
        Settings { trusted_ca_file: server.trusted_ca_file.clone(), ..Settings::default() };
    let nobody = TlsIdentity::load(&nobody).unwrap();
    assert!(refusal(&server, &unknown).contains("unknown authority"));
    assert!(refusal(&server, &nobody).contains("has sent no certificate"));

    let revoked = files.authority.revoke(&[vec![1, 2, 3], alice.serial.clone()]).unwrap();
    let crl_file = Some(files.file("crl.pem", revoked));
    let with_crl = Settings { crl_file, ..server.clone() };
    assert!(refusal(&with_crl, &client).contains("is revoked"));

    let named = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let by_name = Settings { allowed_common_names: named(&["bob", "ali"]), ..server.clone() };
    let text = refusal(&by_name, &client);
    assert!(text.contains("common name \"alice\", hosts localhost 127.0.0.1"), "{text}");
    let by_host = Settings { allowed_hostnames: named(&["alice"]), ..server.clone() };
    assert!(refusal(&by_host, &client).contains("not allowed"));
    for allowed in [
        Settings { allowed_common_names: named(&["bob", "alice"]), ..server.clone() },
        Settings { allowed_hostnames: named(&["other", "127.0.0.1"]), ..server },
    ] {
        let server = TlsIdentity::load(&allowed).unwrap();
        assert!(connect(server.server(), client.client()).0.is_ok());
    }
}

#[test]
fn a_revoked_intermediate_revokes_its_certificates() {
    let files = Files::new();
    let server = files.settings("server", &files.issue("server"));
    let intermediate = files.authority.intermediate("below").unwrap();
    let mut issued = intermediate.issue(&CertificateRequest::new("alice", &[])).unwrap();
    issued.certificate += &intermediate.certificate();
    let client = TlsIdentity::load(&files.settings("alice", &issued)).unwrap();
    let accepts = TlsIdentity::load(&server).unwrap();
    assert_eq!(connect(accepts.server(), client.client()).0.unwrap().common_name(), Some("alice"));

    let revoked = files.authority.revoke(&[intermediate.serial().to_vec()]).unwrap();
    let crl_file = Some(files.file("crl.pem", revoked));
    assert!(refusal(&Settings { crl_file, ..server }, &client).contains("is revoked"));
}

#[test]
fn a_certificate_in_the_trusted_file_is_accepted() {
    let files = Files::new();
    let own = self_signed(&["localhost"], 1).unwrap();
    let trusted_ca_file = Some(files.file("own.pem", &own.certificate));
    let server = Settings { trusted_ca_file: None, ..files.settings("own", &own) };
    let server = TlsIdentity::load(&server).unwrap();
    let client = TlsIdentity::load(&Settings { trusted_ca_file, ..Settings::default() }).unwrap();
    assert!(connect(server.server(), client.client()).1.is_ok());
    let other = files.identity("other");
    assert!(connect(server.server(), other.client()).1.is_err());
    let lenient = Settings { skip_server_verification: true, ..Settings::default() };
    let lenient = TlsIdentity::load(&lenient).unwrap();
    assert!(connect(server.server(), lenient.client()).1.is_ok());
}

/// A certificate for `localhost` with a new key. Without an issuer it is self-signed.
fn certificate(
    name: &str,
    issuer: Option<&Issued>,
    change: impl FnOnce(&mut CertificateParams),
) -> Issued {
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    let certificate = match issuer {
        Some(Issued { certificate, key: signer, .. }) => {
            let der = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
            let issuer_name = Certificate::parse(&der).unwrap().common_name;
            let mut issuer = CertificateParams::default();
            issuer.distinguished_name.push(DnType::CommonName, issuer_name);
            params.signed_by(&key, &Issuer::new(issuer, KeyPair::from_pem(signer).unwrap()))
        }
        None => params.self_signed(&key),
    };
    Issued { certificate: certificate.unwrap().pem(), key: key.serialize_pem(), serial: Vec::new() }
}

/// The case `certificate-shapes` has more kinds of chains.
#[test]
fn clients_obey_the_constraints_of_a_trusted_certificate() {
    const CA: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);
    let files = Files::new();
    let signs = KeyUsagePurpose::KeyCertSign;
    let serves = ExtendedKeyUsagePurpose::ServerAuth;
    for (is_ca, usage, purpose, expected) in [
        (CA, signs, serves.clone(), ""),
        (CA, signs, ExtendedKeyUsagePurpose::Any, ""),
        (IsCa::ExplicitNoCa, signs, serves.clone(), "lacks the basic constraint CA:TRUE"),
        (CA, KeyUsagePurpose::DigitalSignature, serves.clone(), "lacks keyCertSign"),
        (CA, signs, ExtendedKeyUsagePurpose::ClientAuth, "without serverAuth"),
        (IsCa::Ca(BasicConstraints::Constrained(0)), signs, serves, "allows 0 intermediate CAs"),
    ] {
        let trusted = certificate("trusted", None, |params| {
            params.is_ca = is_ca;
            params.key_usages = vec![usage];
            params.extended_key_usages = vec![purpose];
        });
        let between = certificate("between", Some(&trusted), |params| params.is_ca = CA);
        let mut own = certificate("own", Some(&between), |_| ());
        own.certificate += &between.certificate;
        let server = Settings { trusted_ca_file: None, ..files.settings("own", &own) };
        let trusted_ca_file = Some(files.file("trusted.pem", &trusted.certificate));
        let client = Settings { trusted_ca_file, ..Settings::default() };
        let server = TlsIdentity::load(&server).unwrap();
        let client = TlsIdentity::load(&client).unwrap();
        let error = connect(server.server(), client.client()).1.err();
        let error = error.map(|error| error.to_string()).unwrap_or_default();
        assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{error}");
    }
}

#[test]
fn a_ca_counts_only_while_it_is_valid() {
    let files = Files::new();
    let ca = certificate("ca", None, |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = rcgen::date_time_ymd(3000, 1, 1);
        params.not_after = rcgen::date_time_ymd(3010, 1, 1);
    });
    let own = certificate("own", Some(&ca), |_| ());
    let own = CertificateDer::from_pem_slice(own.certificate.as_bytes()).unwrap();
    let own = Certificate::parse(&own).unwrap();
    let both = files.authority.certificate() + &ca.certificate;
    let (trusted, _) = pem::read_authorities(&files.file("both.pem", both)).unwrap();
    for (year, expected) in [(2999, false), (3005, true), (3011, false)] {
        let seconds = rcgen::date_time_ymd(year, 1, 1).unix_timestamp().unsigned_abs();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let verified = chain::verify(&own, &[], &trusted, Purpose::Client, now);
        assert_eq!(verified.is_ok(), expected, "{year}: {verified:?}");
    }
}

#[test]
fn versions_and_suites_are_limited() {
    let files = Files::new();
    let server = files.settings("server", &files.issue("server"));
    let suite = |name| vec![crate::tls::CipherSuite::parse(name).unwrap()];
    let old = Settings { max_version: TlsVersion::Tls12, ..server.clone() };
    let chosen =
        Settings { cipher_suites: suite("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"), ..old.clone() };
    let other = Settings {
        cipher_suites: suite("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"),
        ..old.clone()
    };
    let new = Settings { min_version: TlsVersion::Tls13, ..server };
    let identity = |settings: &Settings| TlsIdentity::load(settings).unwrap();
    let does_connect = |one: &Settings, two: &Settings| {
        connect(identity(one).server(), identity(two).client()).0.is_ok()
    };
    assert!(does_connect(&chosen, &chosen) && does_connect(&chosen, &old));
    assert!(!does_connect(&chosen, &other) && !does_connect(&old, &new));
}

#[test]
fn all_bytes_arrive_in_few_writes() {
    let files = Files::new();
    let server = files.identity("server");
    let client = files.identity("alice");
    let (server, client) = connect(server.server(), client.client());
    let mut server = server.unwrap();
    let mut client = client.unwrap();
    let before = server.inner().writes();
    let sent: Vec<u8> = (0..1_000_000_u32).map(|number| (number % 251) as u8).collect();
    let sending = async {
        server.write_all(&sent[..17_000]).await.unwrap();
        server.flush().await.unwrap();
        assert_eq!(server.inner().writes(), before + 1, "two records, one system call");
        server.write_all(&sent[17_000..]).await.unwrap();
        server.close().await.unwrap();
    };
    let receiving = async {
        let mut received = Vec::new();
        // With an odd size, records end in the middle of reads.
        let mut buffer = [0; 4_321];
        loop {
            match client.read(&mut buffer).await.unwrap() {
                0 => break received,
                length => received.extend_from_slice(&buffer[..length]),
            }
        }
    };
    let ((), received) = block_on(zip(sending, receiving));
    assert!(received == sent);
}

#[test]
fn other_protocols_get_no_response() {
    let files = Files::new();
    let server = files.identity("server").server();
    let (one, mut other) = pipe();
    let client = async {
        other.write_all(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        let mut answer = Vec::new();
        other.read_to_end(&mut answer).await.unwrap();
        answer
    };
    let accepting =
        async { MaybeTlsStream::accept(one, server).await.err().expect("no TLS").to_string() };
    let (error, answer) = block_on(zip(accepting, client));
    assert_eq!(error, "first record does not look like a TLS handshake");
    assert!(answer.is_empty());
}

/// Anybody can show a certificate, but only its owner can sign the handshake.
#[test]
fn a_certificate_without_its_key_is_refused() {
    let files = Files::new();
    let shown = files.issue("alice");
    let other = files.issue("mallory");
    let chain = vec![CertificateDer::from_pem_slice(shown.certificate.as_bytes()).unwrap()];
    let key = pem::read_key(&files.file("other.key", &other.key)).unwrap();
    let wrong = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    for max_version in [TlsVersion::Tls12, TlsVersion::Tls13] {
        let settings = Settings { max_version, ..files.settings("good", &files.issue("good")) };
        let good = TlsIdentity::load(&settings).unwrap();
        let mut server = (*good.server()).clone();
        let mut client = (*good.client()).clone();
        server.cert_resolver = wrong.clone();
        client.client_auth_cert_resolver = wrong.clone();
        let of_server = connect(good.server(), Arc::new(client)).0.err();
        let of_client = connect(Arc::new(server), good.client()).1.err();
        for error in [of_server, of_client] {
            let text = error.expect("a refusal").to_string();
            assert_eq!(text, "the handshake is not signed with the key of the certificate");
        }
    }
}

#[test]
fn a_certificate_with_a_changed_byte_is_refused() {
    let files = Files::new();
    let (trusted, _) =
        pem::read_authorities(&files.file("ca", files.authority.certificate())).unwrap();
    let der = CertificateDer::from_pem_slice(files.issue("alice").certificate.as_bytes()).unwrap();
    let is_accepted = |der: &[u8]| {
        let verify = |own| chain::verify(&own, &[], &trusted, Purpose::Client, UnixTime::now());
        Certificate::parse(der).is_ok_and(|own| verify(own).is_ok())
    };
    assert!(is_accepted(&der));
    for position in 0..der.len() {
        assert!(!is_accepted(&der[..position]), "{position} bytes");
        for bit in [0x01, 0x20, 0x80] {
            let mut changed = der.to_vec();
            changed[position] ^= bit;
            assert!(!is_accepted(&changed), "bit {bit:#x} of byte {position}");
        }
    }
}

#[test]
fn an_invalid_server_name_is_hidden_in_records_of_any_size() {
    let name = ServerName::try_from("a.example-1x").unwrap();
    let mut client = ClientConnection::new(Files::new().identity("a").client(), name).unwrap();
    let mut valid = Vec::new();
    client.write_tls(&mut valid).unwrap();
    assert_eq!(server_name::hide_invalid_name(&mut valid), ClientHelloScan::Unchanged);
    let mut message = valid[5..].to_vec();
    let hyphen = message.windows(10).position(|it| it == b"example-1x").unwrap() + 7;
    message[hyphen] = b':';
    for size in [3, 100, 255] {
        let record = |part: &[u8]| [&[22, 3, 1, 0, part.len() as u8], part].concat();
        let mut records: Vec<u8> = message.chunks(size).flat_map(record).collect();
        for end in (0..records.len()).step_by(97) {
            assert_eq!(
                server_name::hide_invalid_name(&mut records[..end]),
                ClientHelloScan::Incomplete
            );
        }
        assert_eq!(server_name::hide_invalid_name(&mut records), ClientHelloScan::Hidden);
        let hidden: Vec<u8> = records.chunks(5 + size).flat_map(|it| it[5..].to_vec()).collect();
        assert!(hidden != message && *server_name::with_name_restored(&hidden) == *message);
    }
}

#[test]
fn hiding_a_name_changes_nothing_else_in_damaged_records() {
    let name = ServerName::try_from("a.example").unwrap();
    let mut client = ClientConnection::new(Files::new().identity("a").client(), name).unwrap();
    let mut valid = Vec::new();
    client.write_tls(&mut valid).unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    let mut hidden = 0;
    for _ in 0..20_000 {
        let mut sent = valid.clone();
        for _ in 0..random.usize(1..20) {
            sent[random.usize(5..valid.len())] = random.u8(..);
        }
        let mut records = sent.clone();
        if server_name::hide_invalid_name(&mut records) == ClientHelloScan::Hidden {
            hidden += 1;
            records.splice(5.., server_name::with_name_restored(&records[5..]).into_owned());
        }
        assert_eq!(records, sent);
    }
    assert!(hidden > 0);
}

/// A bucket behind an `https://` proxy has such a connection.
#[test]
fn tls_works_within_tls() {
    let identity = Files::new().identity("member");
    let (one, other) = connect(identity.server(), identity.client());
    let sent: Vec<u8> = (0..1_000_000).map(|number| (number % 251) as u8).collect();
    let mut received = vec![0; sent.len()];
    let client = async {
        let name = ServerName::try_from("localhost").unwrap();
        let mut stream = MaybeTlsStream::connect(one?, identity.client(), name).await?;
        stream.write_all(&sent).await?;
        stream.flush().await.map(|()| stream)
    };
    let server = async {
        MaybeTlsStream::accept(other?, identity.server()).await?.read_exact(&mut received).await
    };
    let (client, server) = block_on(zip(client, server));
    client.and(server).unwrap();
    assert!(received == sent);
}
