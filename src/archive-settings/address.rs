//! Where a bucket is.

use std::fmt;
use std::path::PathBuf;

use rusty_s3::{Bucket, UrlStyle};

use super::variables::Variables;

const SCHEME: &str = "s3://";
const REGION_DEFAULT: &str = "us-east-1";

/// The location of an archive in a bucket:
/// `s3://BUCKET/PREFIX?endpoint=URL&region=NAME&style=STYLE`. It has no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketAddress {
    bucket: String,
    /// The prefix of all object names. Empty, or ends with a slash.
    pub prefix: String,
    endpoint: Option<String>,
    region: Option<String>,
    style: Option<Style>,
}

/// Where a request names its bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    /// `https://HOST/BUCKET/KEY`
    Path,
    /// `https://BUCKET.HOST/KEY`
    Virtual,
}

impl Style {
    fn name(self) -> &'static str {
        match self {
            Self::Path => "path",
            Self::Virtual => "virtual",
        }
    }
}

impl BucketAddress {
    /// Whether `text` is meant as a URL, and not as a path.
    pub fn is_url(text: &str) -> bool {
        text.split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/'))
    }

    /// Only the bucket is required.
    pub fn parse(text: &str) -> Result<Self, String> {
        let hint = "write it like s3://bucket/prefix";
        let rest =
            text.strip_prefix(SCHEME).ok_or(format!("it does not begin with {SCHEME}: {hint}"))?;
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        if bucket.is_empty()
            || !bucket.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it))
        {
            return Err(format!("the name of the bucket is not valid: {hint}"));
        }
        let segments = prefix.split('/').filter(|segment| !segment.is_empty());
        if segments.clone().any(|segment| segment == "." || segment == "..") {
            return Err("the prefix must not contain . or ..".to_owned());
        }
        let prefix = segments.map(|segment| format!("{segment}/")).collect();
        let mut address =
            Self { bucket: bucket.to_owned(), prefix, endpoint: None, region: None, style: None };
        for parameter in query.split('&').filter(|it| !it.is_empty()) {
            match parameter.split_once('=').unwrap_or((parameter, "")) {
                ("endpoint", url) => address.endpoint = Some(url.to_owned()),
                ("region", name) => address.region = Some(name.to_owned()),
                ("style", "path") => address.style = Some(Style::Path),
                ("style", "virtual") => address.style = Some(Style::Virtual),
                ("style", name) => {
                    return Err(format!("unknown style {name:?}: expected path or virtual"));
                }
                (name, _) => {
                    return Err(format!(
                        "unknown parameter {name:?}: expected endpoint, region or style"
                    ));
                }
            }
        }
        // Only a check, so that an invalid endpoint is reported now and not at the first request.
        address.resolve(&Variables::of_process())?;
        Ok(address)
    }

    /// The bucket with its endpoint and region. `variables` supply the parts that the URL omits, as
    /// for AWS' tools.
    pub fn resolve(&self, variables: &Variables) -> Result<Bucket, String> {
        let region = self.region.as_deref();
        let region = region.or_else(|| variables.first(&["AWS_REGION", "AWS_DEFAULT_REGION"]));
        let region = region.unwrap_or(REGION_DEFAULT);
        let given_endpoint = self.endpoint.as_deref();
        let given_endpoint = given_endpoint
            .or_else(|| variables.first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        // A bucket name with a dot goes into the path: AWS' certificates do not cover it as a host
        // name.
        let prefers_virtual_host = given_endpoint.is_none() && !self.bucket.contains('.');
        let style =
            self.style.unwrap_or(if prefers_virtual_host { Style::Virtual } else { Style::Path });
        let endpoint = given_endpoint.map_or_else(|| endpoint_of_aws("s3", region), str::to_owned);
        let invalid_endpoint =
            "the endpoint is not valid: write it like https://s3.example.com:9000";
        // An endpoint must have no user or password, because the address is printed.
        if endpoint.contains('@') {
            return Err(invalid_endpoint.to_owned());
        }
        let bucket_in_style = |style| {
            Bucket::new(endpoint.parse().ok()?, style, self.bucket.clone(), region.to_owned()).ok()
        };
        // Try the path style in any case, to tell an invalid endpoint from an invalid host name.
        let path_style_bucket = bucket_in_style(UrlStyle::Path).ok_or(invalid_endpoint)?;
        match style {
            Style::Path => Ok(path_style_bucket),
            Style::Virtual => bucket_in_style(UrlStyle::VirtualHost).ok_or_else(|| {
                "the bucket and the endpoint do not form a host name: add style=path".to_owned()
            }),
        }
    }

    /// The `s3://` URL of the object `name`, to show in error and log messages.
    pub fn object_url(&self, name: &str) -> PathBuf {
        format!("{SCHEME}{}/{}{name}", self.bucket, self.prefix).into()
    }
}

impl fmt::Display for BucketAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}", format!("{}/{}", self.bucket, self.prefix).trim_end_matches('/'))?;
        let parameters = [
            ("endpoint", self.endpoint.as_deref()),
            ("region", self.region.as_deref()),
            ("style", self.style.map(Style::name)),
        ];
        let parameters = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
        parameters
            .zip(['?', '&', '&'])
            .try_for_each(|((name, value), separator)| write!(f, "{separator}{name}={value}"))
    }
}

pub fn endpoint_of_aws(service: &str, region: &str) -> String {
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https://{service}.{region}.amazonaws.com{country}")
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
            (
                "s3://b?style=path&region=r&endpoint=http://h",
                "s3://b?endpoint=http://h&region=r&style=path",
            ),
        ] {
            assert_eq!(BucketAddress::parse(text).unwrap().to_string(), shown);
        }
        for (text, reason) in [
            ("gs://b", "does not begin"),
            ("s3:///x", "name of the bucket"),
            ("s3://key:secret@b/x", "name of the bucket"),
            ("s3://b/../x", "prefix"),
            ("s3://b?endpoint=h:9", "endpoint"),
            ("s3://b?acl=private", "unknown parameter"),
            ("s3://b?style=host", "unknown style"),
            ("s3://b?endpoint=http://10.0.0.1&style=virtual", "add style=path"),
        ] {
            assert!(BucketAddress::parse(text).unwrap_err().contains(reason), "{text}");
        }
    }

    #[test]
    fn the_style_puts_the_bucket_into_the_host_or_the_path() {
        for (text, url) in [
            ("s3://b", "https://b.s3.us-east-1.amazonaws.com/"),
            ("s3://b?region=cn-north-1", "https://b.s3.cn-north-1.amazonaws.com.cn/"),
            ("s3://b?style=path", "https://s3.us-east-1.amazonaws.com/b/"),
            ("s3://b.c", "https://s3.us-east-1.amazonaws.com/b.c/"),
            ("s3://b?endpoint=http://h:9", "http://h:9/b/"),
            ("s3://b?endpoint=http://h:9&style=virtual", "http://b.h:9/"),
        ] {
            let bucket =
                BucketAddress::parse(text).unwrap().resolve(&Variables::default()).unwrap();
            assert_eq!(bucket.base_url().as_str(), url);
        }
    }
}
