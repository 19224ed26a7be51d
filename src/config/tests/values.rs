//! Tests of the syntax of values.

use std::time::Duration;

use urd_base::url::{Scheme, Url};
use urd_settings::values::{
    boolean, bytes, cpus, duration, duration_with_days, integer, list, milliseconds, nanoseconds,
    unsigned, urls,
};

use crate::{Config, ListenAddress, ListenUrl};

#[test]
fn booleans_have_gos_syntax() {
    for text in ["1", "t", "T", "true", "TRUE", "True"] {
        assert_eq!(boolean(text), Ok(true), "{text}");
    }
    for text in ["0", "f", "F", "false", "FALSE", "False"] {
        assert_eq!(boolean(text), Ok(false), "{text}");
    }
    for text in ["", "yes", "on", "tRUE", " true"] {
        assert_eq!(boolean(text).unwrap_err(), "parse error; write true or false", "{text}");
    }
}

#[test]
fn numbers_have_gos_syntax() {
    for (text, value) in [
        ("0", 0),
        ("18446744073709551615", u64::MAX),
        ("0x1F", 31),
        ("0b101", 5),
        ("0o17", 15),
        ("017", 15),
        ("1_572_864", 1_572_864),
        ("0x_1f_ff", 0x1fff),
    ] {
        assert_eq!(unsigned(text), Ok(value), "{text}");
    }
    let wrong = ["", "-1", "+1", "0x", "08", "0b2", "x", "0x+1", "_1", "1_", "1__0"];
    for text in wrong {
        assert!(unsigned(text).unwrap_err().starts_with("parse error; write "), "{text}");
    }
    for text in ["18446744073709551616", "0x10000000000000000"] {
        assert_eq!(unsigned(text).unwrap_err(), "value out of range", "{text}");
    }

    for (text, value) in [
        ("0", 0),
        ("-1", -1),
        ("+1", 1),
        ("-0x10", -16),
        ("9223372036854775807", i64::MAX),
        ("-9223372036854775808", i64::MIN),
    ] {
        assert_eq!(integer(text), Ok(value), "{text}");
    }
    for text in ["9223372036854775808", "-9223372036854775809"] {
        assert_eq!(integer(text).unwrap_err(), "value out of range", "{text}");
    }
    for text in ["", "-", "--1", "+-1", "one"] {
        assert_eq!(integer(text).unwrap_err(), "parse error; write a whole number", "{text}");
    }
}

#[test]
fn durations_have_gos_syntax() {
    const SECOND: i64 = 1_000_000_000;
    for (text, value) in [
        ("0", 0),
        ("0s", 0),
        ("5s", 5 * SECOND),
        ("+5s", 5 * SECOND),
        ("-5s", -5 * SECOND),
        ("1h2m3s4ms5us6ns", 3_723 * SECOND + 4_005_006),
        ("1µs", 1_000),
        ("1.5s", SECOND * 3 / 2),
        (".5s", SECOND / 2),
        ("1.s", SECOND),
        ("0.1h", 360 * SECOND),
        ("0.3333333333333333333333h", 1_200 * SECOND - 1),
        ("2562047h", 2_562_047 * 3_600 * SECOND),
    ] {
        assert_eq!(nanoseconds(text), Ok(value), "{text}");
    }
    let wrong = ["", "5", "-", "s", ".s", "1d", "1 s", "1.2.3s", "5s5", "3000000h", "1e3s", "--1s"];
    for text in wrong {
        assert!(nanoseconds(text).unwrap_err().starts_with("parse error; write "), "{text}");
    }
    assert_eq!(duration("-1ns").unwrap_err(), "must not be negative");
}

#[test]
fn durations_may_begin_with_days() {
    const HOUR: Duration = Duration::from_secs(3600);
    for (text, expected) in
        [("7d", 168 * HOUR), ("1d12h", 36 * HOUR), ("1.5d", 36 * HOUR), ("2h", 2 * HOUR)]
    {
        assert_eq!(duration_with_days(text), Ok(expected), "{text}");
    }
    for text in
        ["d", "-1d", "-0.5d", "1.000000000000000000xd", "1d-1h", "1dd", "7 d", "x", "1000000d"]
    {
        assert!(duration_with_days(text).is_err(), "{text}");
    }
}

#[test]
fn errors_suggest_valid_values() {
    for (text, form) in [
        ("8G", "write the bytes as a number: 8589934592"),
        ("8 GiB", "write the bytes as a number: 8589934592"),
        ("512MB", "write the bytes as a number: 536870912"),
        ("1.5gb", "write the bytes as a number: 1610612736"),
        ("100B", "write the bytes as a number: 100"),
        ("9999999999G", "write a whole number"),
        ("8e9", "write 8000000000"),
        ("1,000,000", "write 1000000"),
        ("1,5", "write a whole number"),
        ("100.0", "write 100"),
        ("\"100\"", "write 100"),
        (" 100", "write 100"),
        ("1.5", "write a whole number"),
        ("inf", "write a whole number"),
        ("ten", "write a whole number"),
    ] {
        assert_eq!(integer(text).unwrap_err(), format!("parse error; {form}"), "{text}");
    }
    for (text, form) in [
        ("1d", "write 24h"),
        ("1w", "write 168h"),
        ("1.5d", "write 36h"),
        ("1h 30min", "write 90m"),
        ("10sec", "write 10s"),
        ("250 milliseconds", "write 250ms"),
        ("1.5 ns", "write 1ns"),
        ("5", "write the unit too, like 5s, 5m or 5h"),
        ("soon", "write numbers with units, like 90s, 1h30m or 250ms"),
        ("", "write numbers with units, like 90s, 1h30m or 250ms"),
    ] {
        assert_eq!(duration(text).unwrap_err(), format!("parse error; {form}"), "{text}");
    }
    for (text, form) in [
        ("100ms", "write the milliseconds: 100"),
        ("1s", "write the milliseconds: 1000"),
        ("0.5s", "write the milliseconds: 500"),
        ("fast", "write a whole number"),
    ] {
        assert_eq!(milliseconds(text).unwrap_err(), format!("parse error; {form}"), "{text}");
    }
}

#[test]
fn errors_suggest_valid_urls() {
    for (text, form) in [
        ("10.0.0.1:2379", "write http://10.0.0.1:2379"),
        ("infra1:2380", "write http://infra1:2380"),
        ("http://10.0.0.1:2379/", "write http://10.0.0.1:2379"),
        ("HTTPS://a:1/v2/keys?x", "write https://a:1"),
        ("tcp://a:1", "write http://a:1"),
        ("\"http://a:1\"", "write http://a:1"),
        ("http://::1:2379", "write http://[::1]:2379"),
        ("http://a", "write the port too, like http://a:2379"),
        ("http://[::1]", "write the port too, like http://[::1]:2379"),
        ("http://a:1,", "remove the empty item from the list"),
        ("http://a:port", "write a URL like http://10.0.0.1:2379"),
    ] {
        let reason = urls(text).unwrap_err();
        assert!(reason.ends_with(&format!("; {form}")), "{text}: {reason}");
    }
}

#[test]
fn lists_are_sorted_without_duplicates() {
    assert_eq!(list(""), [""; 0]);
    assert_eq!(list("b, a,,b"), ["a", "b"]);
}

#[test]
fn sizes_have_binary_units() {
    for (text, expected) in [
        ("1", 1),
        ("512M", 512 << 20),
        ("512 MiB", 512 << 20),
        ("2g", 2 << 30),
        ("3KB", 3 << 10),
        ("1Ti", 1 << 40),
    ] {
        assert_eq!(bytes(text), Ok(expected), "{text}");
    }
    for text in ["", "M", "-1", "1.5G", "1x", "1 M B"] {
        assert!(bytes(text).unwrap_err().contains("write a size like"), "{text}");
    }
    for text in ["99999999999999999999", "99999999T"] {
        assert_eq!(bytes(text), Err("value out of range".to_owned()));
    }
}

#[test]
fn cpus_are_a_list_of_ranges() {
    for (text, expected) in [
        ("0", vec![0]),
        ("0-3,5", vec![0, 1, 2, 3, 5]),
        ("5,0-1,1", vec![0, 1, 5]),
        (" 2 , 4 - 5 ", vec![2, 4, 5]),
        ("8191", vec![8191]),
    ] {
        assert_eq!(cpus(text), Ok(expected), "{text}");
    }
    for (text, word) in [
        ("", ""),
        ("a", "a"),
        ("1,", ""),
        ("8192", "8192"),
        ("0-99999999", "99999999"),
        ("+1", "+1"),
    ] {
        let reason = format!("{word:?} is not a CPU number below 8192; write a list like 0-3,5");
        assert_eq!(cpus(text), Err(reason), "{text}");
    }
    assert_eq!(cpus("3-1"), Err("the range 3-1 ends before it begins".to_owned()));
}

#[test]
fn urls_are_read_into_their_parts() {
    for (text, scheme, host, port) in [
        ("http://localhost:2379", Scheme::Http, "localhost", 2379),
        (" https://a.example:1 ", Scheme::Https, "a.example", 1),
        ("HTTP://10.0.0.1:65535", Scheme::Http, "10.0.0.1", 65535),
        ("http://[::1]:0", Scheme::Http, "::1", 0),
        ("http://:5", Scheme::Http, "", 5),
        ("unix:///run/urd.sock", Scheme::Unix, "/run/urd.sock", 0),
        ("unixs://localhost:1", Scheme::Unixs, "localhost:1", 0),
        ("unix:/run/urd.sock", Scheme::Unix, "/run/urd.sock", 0),
        ("unix://a%20b%25/c", Scheme::Unix, "a b%/c", 0),
    ] {
        let url = Url::parse(text).unwrap_or_else(|reason| panic!("{text}: {reason}"));
        assert_eq!((url.scheme(), url.host(), url.port()), (scheme, host, port), "{text}");
    }
    for text in ["http://a:1?b", "http://a:1#b", "http://u:p@a:1"] {
        let url = Url::parse(text).unwrap();
        assert_eq!((url.as_str(), url.host(), url.port()), (text, "a", 1));
    }
    assert_eq!(Url::parse(" HTTP://a:1 ").unwrap().as_str(), "http://a:1");
}

#[test]
fn errors_contain_the_invalid_url() {
    let scheme = "URL scheme must be http, https, unix, or unixs: ";
    let form = "URL address does not have the form \"host:port\": ";
    let path = "URL must not contain a path: ";
    let space = "URL must not contain a space: ";
    let port = "URL port must be 0 to 65535: ";
    for (text, reason) in [
        ("", scheme),
        ("localhost:2379", scheme),
        ("ftp://a:1", scheme),
        ("http://a", form),
        ("http://", form),
        ("http://::1:2379", form),
        ("http://[::1]", form),
        ("http://[::1", form),
        ("http://a/b", form),
        ("http://a:1/", path),
        ("http://a:1/b?c", path),
        ("http://a b:1", space),
        ("http://u:1@a", form),
        ("http://a:", port),
        ("http://a:65536", port),
        ("http://a:x", port),
    ] {
        assert_eq!(Url::parse(text), Err(format!("{reason}{text}")), "{text}");
    }
}

#[test]
fn url_lists_are_sorted_without_duplicates() {
    assert_eq!(urls(""), Ok(Vec::new()));
    let texts =
        |text| -> Vec<String> { urls(text).unwrap().iter().map(ToString::to_string).collect() };
    assert_eq!(texts("http://b:1, http://a:2,http://b:1"), ["http://a:2", "http://b:1"]);
    assert!(urls("http://a:1,").is_err());
}

#[test]
fn listen_urls_need_an_address() {
    let listen = |text: &str| ListenUrl::try_from(Url::parse(text).unwrap());
    for (text, address) in [
        ("http://localhost:1", "127.0.0.1:1"),
        ("http://0.0.0.0:2", "0.0.0.0:2"),
        ("http://[::]:3", "[::]:3"),
        ("https://127.0.0.1:4", "127.0.0.1:4"),
    ] {
        let url = listen(text).unwrap();
        assert_eq!(url.address(), &ListenAddress::Tcp(address.parse().unwrap()), "{text}");
        assert_eq!(url.to_string(), text);
        assert_eq!(url.is_encrypted(), text.starts_with("https"));
    }
    for (text, path) in [("unix:///run/s", "/run/s"), ("unixs://localhost:5", "localhost:5")] {
        let url = listen(text).unwrap();
        assert_eq!(url.address(), &ListenAddress::Unix(path.into()));
        assert_eq!(url.is_encrypted(), text.starts_with("unixs"));
    }
    for text in ["unix://", "http://:1", "https://a.example:1"] {
        let reason = listen(text).unwrap_err();
        assert!(reason.contains(text), "{reason}");
    }
}

/// The expected values are the TTLs that etcd 3.4 grants for a TTL of 0.
#[test]
fn the_minimum_ttl_depends_on_the_election_timeout() {
    for (heartbeat, election, seconds) in
        [(100, 1000, 2), (100, 2000, 3), (100, 700, 1), (100, 5000, 8), (300, 1600, 3)]
    {
        let config = Config {
            heartbeat_interval: Duration::from_millis(heartbeat),
            election_timeout: Duration::from_millis(election),
            ..Config::default()
        };
        assert_eq!(config.lease_ttl_min(), seconds, "{heartbeat} {election}");
    }
}
