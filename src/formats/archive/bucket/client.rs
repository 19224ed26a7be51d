//! S3's requests. They block.
//!
//! A signed URL grants access, so no error contains one. An upload succeeds only if the server has confirmed the object.
//!
//! | file | what it does |
//! |---|---|
//! | `server` | sends one request, and decides whether a failure is transient |
//! | `retry` | repeats a request, with the pauses that the server asks for |
//! | `keys` | the keys from variables or a file |
//! | `web_identity` | the keys from STS, for a pod's token |
//! | `xml` | reads the bodies of responses |

mod keys;
mod retry;
mod server;
#[cfg(test)]
mod tests;
mod web_identity;
mod xml;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::StatusCode;
use md5::{Digest, Md5};
use percent_encoding::percent_decode_str;
use rusty_s3::{Bucket, Credentials, S3Action};
use urd_client::http1::{HttpAnswer, HttpCause};

use self::keys::AccessKeys;
use self::retry::{FailedAttempt, Retries};
use self::server::BucketServer;
use self::xml::Element;
use super::address::BucketAddress;
use super::variables::Variables;
use crate::archive::file::Error;

const SIGNATURE_LIFE: Duration = Duration::from_secs(900);
/// The error codes of servers that take the bucket's name only as a part of the host.
const PATH_STYLE_REFUSALS: [&str; 4] = [
    "SecondLevelDomainForbidden",
    "PathStyleDomainForbidden",
    "VirtualHostDomainRequired",
    "InvalidPathAccess",
];

/// Clones share the connection, the temporary keys, and the pause that the server has asked for.
#[derive(Clone)]
pub(super) struct BucketClient {
    pub(super) address: BucketAddress,
    bucket: Bucket,
    server: BucketServer,
    keys: Arc<AccessKeys>,
    retries: Arc<Retries>,
}

/// An object in a listing.
struct Listed {
    /// The key without the archive's prefix.
    name: String,
    bytes: u64,
    tag: Option<String>,
}

/// One response of a listing.
struct Page {
    objects: Vec<Listed>,
    /// The continuation token. `None` on the last page.
    next: Option<String>,
}

/// An S3 request before it is signed.
struct Call<'a> {
    /// The verb for error messages, such as "upload".
    action: &'static str,
    name: &'a str,
    /// The object's name with the archive's prefix.
    key: String,
    method: &'static str,
    header: Option<(&'static str, String)>,
    body: &'a [u8],
}

impl Call<'_> {
    fn sign<'b>(&self, mut action: impl S3Action<'b>) -> String {
        if let Some((name, value)) = &self.header {
            action.headers_mut().insert(*name, value.clone());
        }
        action.sign(SIGNATURE_LIFE).into()
    }
}

impl BucketClient {
    pub(super) fn new(address: &BucketAddress) -> Result<Self, Error> {
        Self::with(address, &Variables::of_process())
    }

    fn with(address: &BucketAddress, variables: &Variables) -> Result<Self, Error> {
        let start = || {
            let bucket = address.resolve(variables)?;
            Ok::<_, HttpCause>(Self {
                address: address.clone(),
                server: BucketServer::at(bucket.base_url().as_str(), variables)?,
                keys: Arc::new(AccessKeys::of(variables, bucket.region())?),
                retries: Arc::default(),
                bucket,
            })
        };
        start().map_err(io::Error::other).map_err(Error::io("use", &address.object("")))
    }

    /// A request for the object `name`, without a header and without a body.
    fn call<'a>(&self, action: &'static str, name: &'a str, method: &'static str) -> Call<'a> {
        Call { action, name, key: self.key(name), method, header: None, body: &[] }
    }

    /// A PUT with `Content-MD5`, which the object store verifies. Buckets with object locks require it.
    fn upload_call<'a>(&self, name: &'a str, body: &'a [u8]) -> Call<'a> {
        let header = Some(("content-md5", BASE64_STANDARD.encode(Md5::digest(body))));
        Call { header, body, ..self.call("upload", name, "PUT") }
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.address.prefix)
    }

    /// Lists the names and sizes of the objects whose names begin with `beginning`, sorted by name. With `after`, lists only the
    /// names that sort after it.
    pub(super) fn list(
        &self,
        beginning: &str,
        after: Option<&str>,
    ) -> Result<Vec<(String, u64)>, Error> {
        let objects = self.list_beginning(beginning, after)?.into_iter();
        Ok(objects
            .filter(|it| it.name.starts_with(beginning))
            .map(|it| (it.name, it.bytes))
            .collect())
    }

    /// Lists the objects whose names begin with `beginning`, and have no slash after it.
    fn list_beginning(&self, beginning: &str, after: Option<&str>) -> Result<Vec<Listed>, Error> {
        let call = self.call("list", beginning, "GET");
        let mut all = Vec::new();
        let mut token = None::<String>;
        loop {
            let sign = |keys: &Credentials| {
                let mut action = self.bucket.list_objects_v2(Some(keys));
                action.with_prefix(&call.key);
                action.with_delimiter("/");
                match (&token, after) {
                    (Some(token), _) => action.with_continuation_token(token),
                    (None, Some(after)) => action.with_start_after(self.key(after)),
                    (None, None) => {}
                }
                call.sign(action)
            };
            let page = self.send(&call, sign, |answer| self.read_page(&answer))?;
            all.extend(page.objects);
            if page.next.is_none() {
                return Ok(all);
            }
            if page.next == token {
                return Err(self.unexpected(&call, "the listing repeats a page"));
            }
            token = page.next;
        }
    }

    /// Parses one response of S3's `ListObjectsV2`. Skips keys outside of the archive's prefix.
    fn read_page(&self, answer: &HttpAnswer) -> Result<Page, String> {
        let result = Element::parse_as("ListBucketResult", &answer.body)?;
        let is_encoded = result.value("EncodingType") == Some("url");
        let mut objects = Vec::new();
        for object in result.children("Contents") {
            let key = &object.child("Key").ok_or("an object has no key")?.text;
            let key = if is_encoded { decode_key(key) } else { key.clone() };
            let bytes = object.value("Size").unwrap_or("0").parse();
            let bytes = bytes.or(Err("the size of an object is not a number"))?;
            if let Some(name) = key.strip_prefix(&self.address.prefix) {
                let tag = object.value("ETag").map(str::to_owned);
                objects.push(Listed { name: name.to_owned(), bytes, tag });
            }
        }
        let token = result.value("NextContinuationToken").map(str::to_owned);
        let next = match result.value("IsTruncated").map(str::to_ascii_lowercase).as_deref() {
            Some("false" | "0") => None,
            Some(_) => Some(token.ok_or("the listing is truncated, and has no token to go on")?),
            None => token,
        };
        Ok(Page { objects, next })
    }

    /// The object `name`, if the bucket has it. It is listed, because members need not have the right to get objects.
    fn find(&self, name: &str) -> Result<Option<Listed>, Error> {
        Ok(self.list_beginning(name, None)?.into_iter().find(|object| object.name == name))
    }

    /// Downloads a byte range of the object `name`, or less if the object ends earlier. `range` must not be empty.
    pub(super) fn get(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let header = Some(("range", format!("bytes={}-{}", range.start, range.end - 1)));
        let call = Call { header, ..self.call("read", name, "GET") };
        let sign = |keys: &Credentials| call.sign(self.bucket.get_object(Some(keys), &call.key));
        let response = self.send(&call, sign, Ok)?;
        if response.status != StatusCode::PARTIAL_CONTENT && range.start > 0 {
            return Err(self.unexpected(&call, "the store ignores ranges"));
        }
        Ok(response.body)
    }

    /// Uploads the object `name` in one request. Succeeds only if an ETag or a listing confirms that the bucket has it.
    pub(super) fn put(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let call = self.upload_call(name, bytes);
        let sign = |keys: &Credentials| call.sign(self.bucket.put_object(Some(keys), &call.key));
        let response = self.send(&call, sign, Ok)?;
        if stored_tag(&response).is_some() {
            return Ok(());
        }
        // A proxy may have dropped the ETag. It may also have responded in place of the server.
        match self.find(name)? {
            Some(object) if object.bytes == bytes.len() as u64 => Ok(()),
            _ => {
                Err(self
                    .unexpected(&call, "it does not confirm the object, and the bucket lacks it"))
            }
        }
    }

    pub(super) fn delete(&self, name: &str) -> Result<(), Error> {
        let call = self.call("remove", name, "DELETE");
        let sign = |keys: &Credentials| call.sign(self.bucket.delete_object(Some(keys), &call.key));
        self.send(&call, sign, |_| Ok(()))
    }

    /// Begins a multipart upload, and returns its id.
    pub(super) fn begin_parts(&self, name: &str) -> Result<String, Error> {
        let call = self.call("upload", name, "POST");
        let sign = |keys: &Credentials| {
            call.sign(self.bucket.create_multipart_upload(Some(keys), &call.key))
        };
        self.send(&call, sign, |answer| {
            let result = Element::parse(&answer.body)?;
            Ok(result.value("UploadId").ok_or("it has no UploadId")?.to_owned())
        })
    }

    /// Uploads one part of the multipart upload `id`, and returns the part's ETag. Parts are numbered from 1.
    pub(super) fn put_part(
        &self,
        name: &str,
        id: &str,
        number: u16,
        bytes: &[u8],
    ) -> Result<String, Error> {
        let call = self.upload_call(name, bytes);
        let sign = |keys: &Credentials| {
            call.sign(self.bucket.upload_part(Some(keys), &call.key, number, id))
        };
        // The completion fails if the server lacks a part with this tag.
        self.send(&call, sign, |answer| {
            Ok(answer.header("etag").ok_or("it has no ETag")?.to_owned())
        })
    }

    /// Completes a multipart upload. S3 sends the status 200 before it begins with that, so only the body has the outcome.
    pub(super) fn finish_parts(&self, name: &str, id: &str, tags: &[String]) -> Result<(), Error> {
        let parts = || tags.iter().map(String::as_str);
        let body = self.bucket.complete_multipart_upload(None, &self.key(name), id, parts()).body();
        let call = Call { body: body.as_bytes(), ..self.call("upload", name, "POST") };
        let sign = |keys: &Credentials| {
            call.sign(self.bucket.complete_multipart_upload(Some(keys), &call.key, id, parts()))
        };
        let sent = self.send(&call, sign, |answer| {
            let result = Element::parse(&answer.body)?;
            // Some servers call it `CompleteMultipartUploadResponse` or `CompleteMultipartUploadOutput`.
            if !result.name.starts_with("CompleteMultipartUpload")
                || result.value("ETag").or(result.value("Key")).is_none()
            {
                return Err("it does not confirm the object".to_owned());
            }
            Ok(())
        });
        // If the response to a successful attempt was lost, the server no longer knows the upload, but it has the object.
        if sent.is_err() && self.has_joined(name, tags) { Ok(()) } else { sent }
    }

    /// Whether the bucket lists the object `name` with the ETag that follows from the ETags of its `parts`.
    fn has_joined(&self, name: &str, parts: &[String]) -> bool {
        let Some(expected) = joined_tag(parts) else { return false };
        let listed = self.find(name).ok().flatten().and_then(|object| object.tag);
        listed.is_some_and(|tag| tag.trim_matches('"').eq_ignore_ascii_case(&expected))
    }

    pub(super) fn abort_parts(&self, name: &str, id: &str) -> Result<(), Error> {
        let call = self.call("abort the upload of", name, "DELETE");
        let sign = |keys: &Credentials| {
            call.sign(self.bucket.abort_multipart_upload(Some(keys), &call.key, id))
        };
        self.send(&call, sign, |_| Ok(()))
    }

    fn unexpected(&self, call: &Call<'_>, what: &str) -> Error {
        let reason = io::Error::other(self.server.unexpected(what));
        Error::io(call.action, &self.address.object(call.name))(reason)
    }

    /// Signs and sends a request, and gives a successful response to `read`. An error of `read` counts as transient.
    fn send<T>(
        &self,
        call: &Call<'_>,
        sign: impl Fn(&Credentials) -> String,
        read: impl Fn(HttpAnswer) -> Result<T, String>,
    ) -> Result<T, Error> {
        let body = Bytes::copy_from_slice(call.body);
        let sent = self.retries.run(|| {
            let url = sign(&self.keys.get()?);
            let answer = self.server.send(call.method, &url, call.header.clone(), body.clone())?;
            // The body of an object is not S3's own, whatever it looks like.
            let is_object = call.header.as_ref().is_some_and(|header| header.0 == "range");
            if let Some(refusal) = self.server.refusal(&answer, is_object) {
                return Err(self.classify_refusal(refusal, &answer));
            }
            read(answer).map_err(|what| FailedAttempt::for_now(self.server.unexpected(&what)))
        });
        sent.map_err(Error::io(call.action, &self.address.object(call.name)))
    }

    /// Decides by S3's error code whether a refused request is retried, and adds advice to the error text. Discards temporary
    /// keys that the server has refused.
    fn classify_refusal(&self, mut refusal: FailedAttempt, answer: &HttpAnswer) -> FailedAttempt {
        if let Some(region) = answer.header("x-amz-bucket-region")
            && region != self.bucket.region()
        {
            refusal.reason += &format!("; the bucket's region is {region}");
        }
        match refusal.code.as_str() {
            "NoSuchKey" => {
                refusal.kind = io::ErrorKind::NotFound;
                refusal.is_transient = false;
            }
            "RequestTimeout" | "BadDigest" | "SlowDown" => refusal.is_transient = true,
            "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired" | "InvalidAccessKeyId" => {
                refusal.is_transient |= self.keys.discard();
            }
            code if PATH_STYLE_REFUSALS.contains(&code) => {
                refusal.reason += "; add style=virtual to the URL";
            }
            _ => {}
        }
        refusal
    }
}

/// The ETag with which S3 confirms a stored object. `None` if the response has another form than such a confirmation.
fn stored_tag(answer: &HttpAnswer) -> Option<&str> {
    if answer.status == StatusCode::ACCEPTED || !answer.body.is_empty() {
        return None;
    }
    answer.header("etag").filter(|tag| !tag.is_empty())
}

/// S3's ETag of an object that was uploaded in parts: the MD5 of the parts' MD5s, and their number. `None` if the ETag of a part
/// is not an MD5.
fn joined_tag(parts: &[String]) -> Option<String> {
    let mut hash = Md5::new();
    for part in parts {
        hash.update(u128::from_str_radix(part.trim_matches('"'), 16).ok()?.to_be_bytes());
    }
    Some(format!("{:032x}-{}", u128::from_be_bytes(hash.finalize().into()), parts.len()))
}

/// Decodes a key of a listing with `EncodingType` `url`, in which a space may be a plus.
fn decode_key(key: &str) -> String {
    percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into_owned()
}
