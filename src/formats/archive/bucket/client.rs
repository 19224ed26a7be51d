//! S3's requests. They block.
//!
//! A signed URL grants access, so no error contains one.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::{StatusCode, Uri};
use md5::{Digest, Md5};
use rustls::{ClientConfig, RootCertStore};
use rusty_s3::actions::{CreateMultipartUpload, ListObjectsV2};
use rusty_s3::{Bucket, Credentials, S3Action};
use urd_base::pem;
use urd_client::http1::{Agent, Answer, Cause, HttpRequest, Limits, Route, Timeouts};

use super::address::{Address, credentials, variable};
use crate::archive::file::Error;

const ATTEMPTS: u32 = 4;
/// The longest pause before the first retry of an S3 request. It doubles with each retry; jitter shortens a pause by up to half.
const BACKOFF: Duration = Duration::from_millis(200);
/// Time since a request's first attempt, after which it is not retried.
const RETRY_TIME: Duration = Duration::from_secs(30);
const TIMEOUTS: Timeouts = Timeouts { connect: Duration::from_secs(5), response: RETRY_TIME };
const LIMITS: Limits = Limits { time: Duration::from_secs(120), response_bytes: 64 << 20 };
const SIGNATURE_LIFE: Duration = Duration::from_secs(900);
const PROXY_VARIABLES: [&str; 6] =
    ["ALL_PROXY", "all_proxy", "HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"];

#[derive(Clone)]
pub(super) struct Client {
    pub(super) address: Address,
    bucket: Bucket,
    agent: Agent,
}

/// Why one attempt of an S3 request has failed, which decides whether the request is retried.
enum Failed {
    /// A transient failure of an S3 request, with its error text. A retry may succeed.
    ForNow(String),
    ForGood(io::Error),
}

/// An S3 request before it is signed.
struct Call<'a> {
    /// The verb for error messages, such as "upload".
    action: &'static str,
    name: &'a str,
    method: &'static str,
    header: Option<(&'static str, String)>,
    body: &'a [u8],
}

impl<'a> Call<'a> {
    fn new(action: &'static str, name: &'a str, method: &'static str) -> Self {
        Self { action, name, method, header: None, body: &[] }
    }

    /// A PUT with `Content-MD5`, which the object store verifies. Buckets with object locks require it.
    fn upload(name: &'a str, body: &'a [u8]) -> Self {
        let header = Some(("content-md5", BASE64_STANDARD.encode(Md5::digest(body))));
        Self { header, body, ..Self::new("upload", name, "PUT") }
    }

    fn sign<'b>(&self, mut action: impl S3Action<'b>) -> String {
        if let Some((name, value)) = &self.header {
            action.headers_mut().insert(*name, value.clone());
        }
        action.sign(SIGNATURE_LIFE).into()
    }
}

impl Client {
    pub(super) fn new(address: &Address) -> Result<Self, Error> {
        let start = || {
            let bucket = address.resolve()?;
            let proxy = variable(&PROXY_VARIABLES).unwrap_or_default();
            let exceptions = variable(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
            let route = Route::to(bucket.base_url().as_str(), &proxy, &exceptions, tls)?;
            let agent = Agent::start(route, TIMEOUTS, LIMITS)?;
            Ok::<_, Cause>(Self { address: address.clone(), bucket, agent })
        };
        start().map_err(io::Error::other).map_err(Error::io("use", &address.object("")))
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.address.prefix)
    }

    /// Lists the names and sizes of the archive's objects, sorted by name. With `after`, lists only the names that sort after it.
    pub(super) fn list(&self, after: Option<&str>) -> Result<Vec<(String, u64)>, Error> {
        let (call, prefix) = (Call::new("list", "", "GET"), &self.address.prefix);
        let (mut all, mut token) = (Vec::new(), None::<String>);
        loop {
            let response = self.send(&call, |keys| {
                let mut action = self.bucket.list_objects_v2(Some(keys));
                action.with_prefix(prefix);
                action.with_delimiter("/");
                match (&token, after) {
                    (Some(token), _) => action.with_continuation_token(token),
                    (None, Some(after)) => action.with_start_after(self.key(after)),
                    (None, None) => {}
                }
                call.sign(action)
            })?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&response.body));
            let page = page.map_err(|error| self.unexpected(&call, &error))?;
            all.extend(page.contents.iter().filter_map(|object| {
                Some((object.key.strip_prefix(prefix)?.to_owned(), object.size.unwrap_or(0)))
            }));
            if page.next_continuation_token.is_none() {
                return Ok(all);
            }
            token = page.next_continuation_token;
        }
    }

    /// Downloads a byte range of the object `name`, or less if the object ends earlier. `range` must not be empty.
    pub(super) fn get(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let header = Some(("range", format!("bytes={}-{}", range.start, range.end - 1)));
        let (call, key) = (Call { header, ..Call::new("read", name, "GET") }, self.key(name));
        let response =
            self.send(&call, |keys| call.sign(self.bucket.get_object(Some(keys), &key)))?;
        if response.status != StatusCode::PARTIAL_CONTENT && range.start > 0 {
            return Err(self.unexpected(&call, &"the store ignores ranges"));
        }
        Ok(response.body)
    }

    pub(super) fn put(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let (call, key) = (Call::upload(name, bytes), self.key(name));
        self.send(&call, |keys| call.sign(self.bucket.put_object(Some(keys), &key))).map(drop)
    }

    pub(super) fn delete(&self, name: &str) -> Result<(), Error> {
        let (call, key) = (Call::new("remove", name, "DELETE"), self.key(name));
        self.send(&call, |keys| call.sign(self.bucket.delete_object(Some(keys), &key))).map(drop)
    }

    /// Begins a multipart upload, and returns its id.
    pub(super) fn begin_parts(&self, name: &str) -> Result<String, Error> {
        let (call, key) = (Call::new("upload", name, "POST"), self.key(name));
        let sign =
            |keys: &Credentials| call.sign(self.bucket.create_multipart_upload(Some(keys), &key));
        let response = self.send(&call, sign)?;
        let parsed =
            CreateMultipartUpload::parse_response(&String::from_utf8_lossy(&response.body));
        parsed.map(|it| it.upload_id().to_owned()).map_err(|error| self.unexpected(&call, &error))
    }

    /// Uploads one part of the multipart upload `id`, and returns the part's ETag. Parts are numbered from 1.
    pub(super) fn put_part(
        &self,
        (name, id): (&str, &str),
        number: u16,
        bytes: &[u8],
    ) -> Result<String, Error> {
        let (call, key) = (Call::upload(name, bytes), self.key(name));
        let sign =
            |keys: &Credentials| call.sign(self.bucket.upload_part(Some(keys), &key, number, id));
        let response = self.send(&call, sign)?;
        let tag = response.header("etag");
        tag.map(str::to_owned).ok_or_else(|| self.unexpected(&call, &"it has no ETag"))
    }

    pub(super) fn finish_parts(
        &self,
        (name, id): (&str, &str),
        tags: &[String],
    ) -> Result<(), Error> {
        let (key, tags) = (self.key(name), tags.iter().map(String::as_str));
        let body = self.bucket.complete_multipart_upload(None, &key, id, tags.clone()).body();
        let call = Call { body: body.as_bytes(), ..Call::new("upload", name, "POST") };
        let sign = |keys: &Credentials| {
            call.sign(self.bucket.complete_multipart_upload(Some(keys), &key, id, tags.clone()))
        };
        self.send(&call, sign).map(drop)
    }

    pub(super) fn abort_parts(&self, (name, id): (&str, &str)) -> Result<(), Error> {
        let (call, key) = (Call::new("abort the upload of", name, "DELETE"), self.key(name));
        self.send(&call, |keys| call.sign(self.bucket.abort_multipart_upload(Some(keys), &key, id)))
            .map(drop)
    }

    fn unexpected(&self, call: &Call<'_>, what: &dyn std::fmt::Display) -> Error {
        let reason = io::Error::other(format!("the response is not one of S3: {what}"));
        Error::io(call.action, &self.address.object(call.name))(reason)
    }

    fn send(
        &self,
        call: &Call<'_>,
        sign: impl Fn(&Credentials) -> String,
    ) -> Result<Answer, Error> {
        let (mut attempt, begun) = (1, Instant::now());
        let error = loop {
            let keys = credentials().map_err(|reason| Failed::ForGood(io::Error::other(reason)));
            match keys.and_then(|keys| self.attempt(call, &sign(&keys))) {
                Ok(response) => return Ok(response),
                Err(Failed::ForNow(_)) if attempt < ATTEMPTS && begun.elapsed() < RETRY_TIME => {}
                Err(Failed::ForNow(reason)) => break io::Error::other(reason),
                Err(Failed::ForGood(error)) => break error,
            }
            thread::sleep((BACKOFF * (1 << attempt)).mul_f64((1.0 + fastrand::f64()) / 4.0));
            attempt += 1;
        };
        Err(Error::io(call.action, &self.address.object(call.name))(error))
    }

    fn exchange(&self, call: &Call<'_>, url: &str) -> Result<Answer, Cause> {
        let path = url.parse::<Uri>()?.path_and_query().ok_or("the URL has no path")?.to_string();
        let mut headers = vec![("user-agent", "urd".to_owned())];
        headers.extend(call.header.clone());
        let body = Bytes::copy_from_slice(call.body);
        Ok(self.agent.send(HttpRequest { method: call.method, path, headers, body })?)
    }

    fn attempt(&self, call: &Call<'_>, url: &str) -> Result<Answer, Failed> {
        let base = self.bucket.base_url().origin().ascii_serialization();
        let answer =
            self.exchange(call, url).map_err(|it| Failed::ForNow(format!("{base}: {it}")))?;
        let Answer { status, body, .. } = &answer;
        let status = StatusCode::from_u16(*status).unwrap_or(StatusCode::BAD_GATEWAY);
        // Look for an error in the body: S3 reports a failed completion of an upload with the status 200.
        let is_late_error = call.method == "POST" && element(body, "Error").is_some();
        if status.is_success() && !is_late_error {
            return Ok(answer);
        }
        let code = element(body, "Code").unwrap_or_default();
        let mut reason = format!(
            "{base} responds {status}: {code} {}",
            element(body, "Message").unwrap_or_default()
        );
        if let Some(region) = answer.header("x-amz-bucket-region")
            && region != self.bucket.region()
        {
            reason += &format!("; the bucket's region is {region}");
        }
        let is_passing = status.is_server_error() || [408, 429].contains(&status.as_u16());
        Err(match is_passing || is_late_error || code == "RequestTimeout" || code == "BadDigest" {
            true => Failed::ForNow(reason),
            false if code == "NoSuchKey" => {
                Failed::ForGood(io::Error::new(io::ErrorKind::NotFound, reason))
            }
            false => Failed::ForGood(io::Error::other(reason)),
        })
    }
}

/// The first 300 characters in the first XML element `name` of `body`. `None` if there is no such element.
fn element(body: &[u8], name: &str) -> Option<String> {
    let text = String::from_utf8_lossy(body);
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0.chars().take(300).collect())
}

/// TLS that trusts the CAs in `AWS_CA_BUNDLE`, or else the system's.
fn tls() -> Result<ClientConfig, Cause> {
    let found = match variable(&["AWS_CA_BUNDLE"]) {
        None => Vec::from_iter(pem::system_authorities()),
        Some(path) => {
            let text =
                fs::read(&path).map_err(|error| format!("read AWS_CA_BUNDLE {path}: {error}"))?;
            pem::File::parse(&text).contents(pem::CERTIFICATE)
        }
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.into_iter().map(Into::into));
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}
