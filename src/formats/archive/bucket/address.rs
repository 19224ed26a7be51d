//! Where a bucket is, and the keys for it. The variables and the file of credentials are those of AWS' tools.

use std::path::PathBuf;
use std::{env, fmt, fs};

use rusty_s3::{Bucket, Credentials, UrlStyle};

const SCHEME: &str = "s3://";
const REGION_DEFAULT: &str = "us-east-1";

/// The location of an archive in a bucket: `s3://BUCKET/PREFIX?endpoint=URL&region=NAME`. It has no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    bucket: String,
    /// The prefix of all object names. Empty, or ends with a slash.
    pub(super) prefix: String,
    endpoint: Option<String>,
    region: Option<String>,
}

impl Address {
    pub fn parse(text: &str) -> Result<Self, String> {
        let form = "write it like s3://bucket/prefix";
        let rest =
            text.strip_prefix(SCHEME).ok_or(format!("it does not begin with {SCHEME}: {form}"))?;
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        if bucket.is_empty()
            || !bucket.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it))
        {
            return Err(format!("the name of the bucket is not valid: {form}"));
        }
        let parts = prefix.split('/').filter(|part| !part.is_empty());
        if parts.clone().any(|part| part == "." || part == "..") {
            return Err("the prefix must not contain . or ..".to_owned());
        }
        let prefix = parts.map(|part| format!("{part}/")).collect();
        let mut address = Self { bucket: bucket.to_owned(), prefix, endpoint: None, region: None };
        for parameter in query.split('&').filter(|it| !it.is_empty()) {
            match parameter.split_once('=').unwrap_or((parameter, "")) {
                ("endpoint", url) => address.endpoint = Some(url.to_owned()),
                ("region", name) => address.region = Some(name.to_owned()),
                (name, _) => {
                    return Err(format!(
                        "unknown parameter {name:?}: there are endpoint and region"
                    ));
                }
            }
        }
        address.resolve().map(|_| address)
    }

    pub(super) fn resolve(&self) -> Result<Bucket, String> {
        let region =
            self.region.clone().or_else(|| variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]));
        let region = region.unwrap_or_else(|| REGION_DEFAULT.to_owned());
        let given = self
            .endpoint
            .clone()
            .or_else(|| variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        // A bucket name with a dot goes into the path: AWS' certificates do not cover it as a host name.
        let is_hosted = given.is_none() && !self.bucket.contains('.');
        let style = if is_hosted { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let endpoint = given.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let invalid =
            || "the endpoint is not valid: write it like https://s3.example.com:9000".to_owned();
        let url = Some(endpoint).filter(|it| !it.contains('@')).and_then(|it| it.parse().ok());
        Bucket::new(url.ok_or_else(invalid)?, style, self.bucket.clone(), region)
            .map_err(|_| invalid())
    }

    /// The `s3://` URL of the object `name`, to show in error and log messages.
    pub(in crate::archive) fn object(&self, name: &str) -> PathBuf {
        format!("{SCHEME}{}/{}{name}", self.bucket, self.prefix).into()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}", format!("{}/{}", self.bucket, self.prefix).trim_end_matches('/'))?;
        let given = [("endpoint", &self.endpoint), ("region", &self.region)];
        let given = given.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        given
            .zip(['?', '&'])
            .try_for_each(|((name, value), before)| write!(f, "{before}{name}={value}"))
    }
}

/// The value of the first environment variable in `names` that is set and not empty.
pub(super) fn variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| env::var(name).ok().filter(|value| !value.is_empty()))
}

/// Reads the AWS keys from the environment or the credentials file, never from a metadata service. Not cached, since keys rotate.
pub(super) fn credentials() -> Result<Credentials, String> {
    let of_variables = keys(|name| variable(&[&name.to_ascii_uppercase()]));
    of_variables.map(Ok).unwrap_or_else(|| {
        let home = || Some(format!("{}/.aws/credentials", variable(&["HOME"])?));
        let path = variable(&["AWS_SHARED_CREDENTIALS_FILE"]).or_else(home).unwrap_or_default();
        let profile = variable(&["AWS_PROFILE"]).unwrap_or_else(|| "default".to_owned());
        let text = fs::read_to_string(&path).map_err(|error| error.to_string());
        let found = text.and_then(|text| {
            keys(|name| setting(&text, &profile, name)).ok_or(format!("no keys in [{profile}]"))
        });
        found.map_err(|reason| {
            format!(
                "there are no keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SHARED_CREDENTIALS_FILE ({path}: {reason})"
            )
        })
    })
}

fn keys(get: impl Fn(&str) -> Option<String>) -> Option<Credentials> {
    // Trim the AWS credentials, because a secret that was made from a file often ends with a line feed.
    let get = |name| get(name).map(|value| value.trim().to_owned());
    let (key, secret) = (get("aws_access_key_id")?, get("aws_secret_access_key")?);
    Some(match get("aws_session_token") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

/// Looks up the value of the key `name` under `[section]` in the text of an INI file.
fn setting(text: &str, section: &str, name: &str) -> Option<String> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let is_head = |line: &&str| {
        line.strip_prefix('[')
            .and_then(|it| it.split_once(']'))
            .is_some_and(|it| it.0.trim() == section)
    };
    let own =
        lines.skip_while(|line| !is_head(line)).skip(1).take_while(|line| !line.starts_with('['));
    let mut pairs = own.filter_map(|line| line.split_once('='));
    pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_parsed_or_refused_with_a_reason() {
        for (text, shown) in [
            ("s3://b", "s3://b"),
            ("s3://b//x/y z/", "s3://b/x/y z"),
            ("s3://b/x?region=r&endpoint=http://h:9", "s3://b/x?endpoint=http://h:9&region=r"),
        ] {
            assert_eq!(Address::parse(text).unwrap().to_string(), shown);
        }
        for (text, reason) in [
            ("gs://b", "does not begin"),
            ("s3:///x", "name of the bucket"),
            ("s3://key:secret@b/x", "name of the bucket"),
            ("s3://b/../x", "prefix"),
            ("s3://b?endpoint=h:9", "endpoint"),
            ("s3://b?style=path", "unknown parameter"),
        ] {
            assert!(Address::parse(text).unwrap_err().contains(reason), "{text}");
        }
    }

    #[test]
    fn a_file_has_the_keys_of_each_profile() {
        let text = "\u{feff}[other]\r\naws_access_key_id=a\r\n; remark\r\n[ default ]\r\nAWS_ACCESS_KEY_ID = b\r\n\
                    aws_secret_access_key = c= \r\n";
        let found = keys(|name| setting(text, "default", name)).unwrap();
        assert_eq!((found.key(), found.secret(), found.token()), ("b", "c=", None));
        assert!(keys(|name| setting(text, "other", name)).is_none());
    }
}
