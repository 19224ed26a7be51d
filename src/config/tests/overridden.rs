//! Settings that protect data are never dropped.

use super::{file, first_start, load, run};

#[track_caller]
fn assert_refused(arguments: &str, variables: &[&str], part: &str) {
    let error = load(arguments, variables).unwrap_err().to_string();
    assert!(error.contains(part), "{arguments} {variables:?}: {error}");
}

#[test]
fn a_file_must_repeat_what_it_replaces() {
    let (_directory, path) = file("pre-vote: true\n");
    let with_file = format!("--config-file={}", path.display());
    for flag in ["--data-dir=/d", "--wal-dir=/w", "--name=m", "--client-cert-auth", "--enable-v2=0"]
    {
        let name = flag.split('=').next().unwrap();
        assert_refused(&format!("{with_file} {flag}"), &[], &format!("{name} would be ignored"));
    }
    for variable in ["ETCD_DATA_DIR=/d", "ETCD_PEER_CERT_FILE=/c", "ETCD_CERT_FLIE=/c"] {
        assert_refused(&with_file, &[variable], variable.split('=').next().unwrap());
    }
    run(&format!("{with_file} --client-cert-auth=0 --log-level=debug"), &["ETCD_DATA_DIR="]);
    let (config, _) = run(&with_file, &["ETCD_INITIAL_CLUSTER=a=http://a:1,b=http://b:1"]);
    assert!(first_start(&config).unwrap_err().to_string().contains("ETCD_INITIAL_CLUSTER"));

    let (_directory, path) = file("data-dir: /d\n");
    run(&format!("--config-file={} --data-dir=/d/ --name=m", path.display()), &[]);
}

#[test]
fn the_data_directory_of_a_unit_can_be_overridden_while_it_is_empty() {
    let (_directory, path) = file("data-dir: /d\n");
    for arguments in [&format!("--config-file={}", path.display()), "--data-dir=/d"] {
        let directory = tempfile::tempdir().unwrap();
        let variable = format!("ETCD_DATA_DIR={}", directory.path().display());
        assert_eq!(run(arguments, &[&variable]).0.data_dir.to_str(), Some("/d"));
        std::fs::create_dir(directory.path().join("member")).unwrap();
        assert_refused(arguments, &[&variable], "ETCD_DATA_DIR would be ignored");
    }
}

#[test]
fn a_data_directory_inside_that_of_the_unit_survives_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let outer = directory.path().display();
    for inner in ["own/member", "lost+found"] {
        std::fs::create_dir_all(directory.path().join(inner)).unwrap();
    }
    let variable = format!("ETCD_DATA_DIR={outer}");
    run(&format!("--data-dir={outer}/own"), &[&variable]);
    std::fs::create_dir(directory.path().join("log")).unwrap();
    run(&format!("--data-dir={outer}/log/../own --wal-dir={outer}/log"), &[&variable]);
}

#[test]
fn an_unknown_variable_matters_only_if_its_protection_is_missing() {
    let tls = "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://a:1 \
        --cert-file=/c --key-file=/k";
    let others = [
        "ETCD_CERTS_DIR=/d",
        "ETCD_CLIENT_CERT=client.pem",
        "ETCD_SSL_DIR=/d",
        "ETCD_AUTH_USER=a",
        "ETCD_LOCAL_CERT=a",
        "ETCD_PEER_CA=/x",
        "ETCD_USE_TLS=true",
    ];
    run("", &others);
    run(tls, &others);
    for (variable, flag) in [
        ("ETCD_CACERT=/x", "--trusted-ca-file=/t"),
        ("ETCD_CA_CERT_FILE=ca.pem", "--trusted-ca-file=/t"),
        // The value is a part of another flag's.
        ("ETCD_TRUSTED_CA=c", "--trusted-ca-file=/t"),
        ("ETCD_CERT_AUTH=true", "--trusted-ca-file=/t"),
        ("ETCD_TLS_CRL=/a", "--client-crl-file=/a --trusted-ca-file=/t"),
        ("ETCD_MIN_TLS=TLS1.3", "--tls-min-version=TLS1.3"),
    ] {
        run("", &[variable]);
        run(&format!("{tls} {flag}"), &[variable]);
        assert_refused(tls, &[variable], &format!("set {}", flag.split('=').next().unwrap()));
    }
    let peers = "--listen-peer-urls=https://127.0.0.1:2 --peer-cert-file=/p --peer-key-file=/q";
    assert_refused(peers, &["ETCD_PEER_CERT_AUTH=true"], "set --peer-trusted-ca-file");
    run(&format!("{tls} {peers} --peer-trusted-ca-file=/t"), &["ETCD_CA=/t"]);
    assert_refused("", &["ETCD_SERVER_DATA_DIR=/d"], "set --data-dir");
    run("--data-dir=/d/a", &["ETCD_SERVER_DATA_DIR=/d"]);
}

#[test]
fn mistyped_variables_are_refused() {
    for (variable, part) in [
        ("ETCD_CLIENT_CERT_ATUH=true", "rename it to ETCD_CLIENT_CERT_AUTH"),
        ("ETCD_DATADIR=/d", "rename it to ETCD_DATA_DIR"),
        ("ETCD_ENABLE_V_2=false", "rename it to ETCD_ENABLE_V2"),
        ("URD_TRUSTED_CA_FILE=/t", "rename it to ETCD_TRUSTED_CA_FILE"),
        ("ETDC_KEY_FILE=/k", "rename it to ETCD_KEY_FILE"),
        ("etcd_auto_tls=true", "rename it to ETCD_AUTO_TLS"),
        ("ETCD_DATA_DIR=\"/d\"", "includes its quotes"),
    ] {
        assert_refused("", &[variable], part);
    }
    assert_refused("--client-cert-auth=false", &["ETCD_CLIENT_CERT_AUTH=true"], "another value");
    let harmless = [
        "ETCD_TLS_SERVICE_HOST=10.0.0.1",
        "ETCD_TLS_PORT_2379_TCP=tcp://10.0.0.1:2379",
        "ETCD_USE_SSL=false",
        "ETCD_CERT_FLIE=",
        "ETCD_CERTS=/certs",
        "ETCDCTL_CERT_FILE=/c",
        "SSL_CERT_FILE=/c",
    ];
    run("--peer-cert-file=/certs/a --peer-key-file=/certs/b", &harmless);
}

#[test]
fn keys_that_do_not_count_are_refused() {
    for (text, part) in [
        ("data-dir: /a\ndata-dir: /b", "a later key replaces it"),
        (
            "peer-transport-security: {client-cert-auth: true}\npeer-transport-security:",
            "a later key replaces it",
        ),
        ("auto-tls: true\nclient-transport-security: {auto-tls: false}", "a later key"),
        ("member:\n  data-dir: /d", "there is no section member"),
        ("enable_v2: false", "rename it to enable-v2"),
        ("name: a\n---\ndata-dir: /d", "another document begins here"),
    ] {
        let (_directory, path) = file(text);
        assert_refused(&format!("--config-file={}", path.display()), &[], part);
    }
}

#[test]
fn a_restore_target_without_a_backup_does_not_begin_an_empty_cluster() {
    let error = first_start(&run("--restore-to=5", &[]).0).unwrap_err().to_string();
    assert!(error.contains("set --restore-from"), "{error}");
}
