//! A blocking S3 client.
//!
//! A signed URL grants access, so no error contains one. An upload succeeds only if the server has
//! confirmed the object.
//!
//! | file | what it does |
//! |---|---|
//! | `server` | sends one request, and decides whether a failure is transient |
//! | `retry` | retries a request, with the pauses that the server asks for |
//! | `keys` | the keys from variables or a file |
//! | `web_identity` | the keys from STS, for a pod's token |
//! | `xml` | parses response bodies |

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
use urd_archive_settings::{BucketAddress, Variables};
use urd_client::http1::{HttpAnswer, HttpCause};

use self::keys::AccessKeys;
use self::retry::{FailedAttempt, Retries};
use self::server::BucketServer;
use self::xml::{BegunUpload, CompletionResponse, ListResponse};
use crate::archive::file::ArchiveFileError;

const SIGNATURE_LIFE: Duration = Duration::from_secs(900);
/// The error codes of servers that take the bucket's name only as a part of the host.
const PATH_STYLE_REFUSALS: [&str; 4] = [
    "SecondLevelDomainForbidden",
    "PathStyleDomainForbidden",
    "VirtualHostDomainRequired",
    "InvalidPathAccess",
];

/// The storage classes whose objects can be read only after a restore request, which takes hours.
const COLD_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// Clones share the connection, the temporary keys, and the pause that the server has asked for.
#[derive(Clone)]
pub(super) struct BucketClient {
    pub(super) address: BucketAddress,
    bucket: Bucket,
    server: BucketServer,
    keys: Arc<AccessKeys>,
    retries: Arc<Retries>,
}

#[derive(Debug)]
pub(super) struct ListedObject {
    /// The key without the archive's prefix.
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) is_cold: bool,
    etag: Option<String>,
}

struct ListingPage {
    objects: Vec<ListedObject>,
    /// The continuation token. `None` on the last page.
    next_token: Option<String>,
}

/// An S3 request before it is signed.
struct S3Request<'a> {
    /// The verb for error messages, such as "upload".
    error_verb: &'static str,
    name: &'a str,
    /// The object's name with the archive's prefix.
    key: String,
    method: &'static str,
    header: Option<(&'static str, String)>,
    body: &'a [u8],
}

impl S3Request<'_> {
    /// The presigned URL for `action`. The signature also covers this request's header, if it has
    /// one.
    fn sign<'b>(&self, mut action: impl S3Action<'b>) -> String {
        if let Some((name, value)) = &self.header {
            action.headers_mut().insert(*name, value.clone());
        }
        action.sign(SIGNATURE_LIFE).into()
    }
}

impl BucketClient {
    pub(super) fn new(address: &BucketAddress) -> Result<Self, ArchiveFileError> {
        Self::with_variables(address, &Variables::of_process())
    }

    fn with_variables(
        address: &BucketAddress,
        variables: &Variables,
    ) -> Result<Self, ArchiveFileError> {
        let build = || {
            let bucket = address.resolve(variables)?;
            Ok::<_, HttpCause>(Self {
                address: address.clone(),
                server: BucketServer::at(bucket.base_url().as_str(), variables)?,
                keys: Arc::new(AccessKeys::of(variables, bucket.region())?),
                retries: Arc::default(),
                bucket,
            })
        };
        build()
            .map_err(io::Error::other)
            .map_err(ArchiveFileError::io("use", &address.object_url("")))
    }

    fn request<'a>(
        &self,
        error_verb: &'static str,
        name: &'a str,
        method: &'static str,
    ) -> S3Request<'a> {
        S3Request { error_verb, name, key: self.object_key(name), method, header: None, body: &[] }
    }

    /// A PUT with `Content-MD5`, which the object store verifies. Buckets with object locks require
    /// it.
    fn upload_request<'a>(&self, name: &'a str, body: &'a [u8]) -> S3Request<'a> {
        let header = Some(("content-md5", BASE64_STANDARD.encode(Md5::digest(body))));
        S3Request { header, body, ..self.request("upload", name, "PUT") }
    }

    fn object_key(&self, name: &str) -> String {
        format!("{}{name}", self.address.prefix)
    }

    /// Lists the objects whose names begin with `name_prefix` and have no slash after it, page by
    /// page. With `after`, lists only the names that sort after it.
    pub(super) fn list(
        &self,
        name_prefix: &str,
        after: Option<&str>,
    ) -> Result<Vec<ListedObject>, ArchiveFileError> {
        Ok(self.list_up_to(name_prefix, after, None)?.0)
    }

    /// Like `list`, but asks for no further page once it has `limit` objects. Also returns whether
    /// there is such a page.
    pub(super) fn list_up_to(
        &self,
        name_prefix: &str,
        after: Option<&str>,
        limit: Option<usize>,
    ) -> Result<(Vec<ListedObject>, bool), ArchiveFileError> {
        let is_wanted = |object: &ListedObject| {
            object.name.starts_with(name_prefix) && Some(object.name.as_str()) > after
        };
        let request = self.request("list", name_prefix, "GET");
        let mut objects = Vec::new();
        let mut token = None::<String>;
        loop {
            let sign = |keys: &Credentials| {
                let mut action = self.bucket.list_objects_v2(Some(keys));
                action.with_prefix(&request.key);
                action.with_delimiter("/");
                if let Some(limit) = limit {
                    action.with_max_keys(limit);
                }
                match (&token, after) {
                    (Some(token), _) => action.with_continuation_token(token),
                    (None, Some(after)) => action.with_start_after(self.object_key(after)),
                    (None, None) => {}
                }
                request.sign(action)
            };
            let page = self.send(&request, sign, |answer| self.read_page(&answer))?;
            objects.extend(page.objects.into_iter().filter(is_wanted));
            if page.next_token.is_none() || limit.is_some_and(|limit| objects.len() >= limit) {
                return Ok((objects, page.next_token.is_some()));
            }
            if page.next_token == token {
                return Err(self.invalid_response(&request, "the listing repeats a page"));
            }
            token = page.next_token;
        }
    }

    /// Parses one response of S3's `ListObjectsV2`. Skips keys outside of the archive's prefix.
    fn read_page(&self, answer: &HttpAnswer) -> Result<ListingPage, String> {
        let ListResponse::ListBucketResult(result) = xml::parse(&answer.body)?;
        let is_encoded = result.encoding_type.value() == Some("url");
        let mut objects = Vec::new();
        for object in result.contents {
            let key = object.key.ok_or("an object has no key")?;
            let key = if is_encoded { decode_key(&key) } else { key };
            let bytes = object.size.value().unwrap_or("0").parse();
            let bytes = bytes.or(Err("the size of an object is not a number"))?;
            if let Some(name) = key.strip_prefix(&self.address.prefix) {
                let etag = object.e_tag.value().map(str::to_owned);
                let class = object.storage_class.value();
                let is_cold = class.is_some_and(|class| COLD_CLASSES.contains(&class));
                objects.push(ListedObject { name: name.to_owned(), bytes, is_cold, etag });
            }
        }
        let token = result.next_continuation_token.value().map(str::to_owned);
        let next_token = match result.is_truncated.value().map(str::to_ascii_lowercase).as_deref() {
            Some("false" | "0") => None,
            Some(_) => Some(token.ok_or("the listing is truncated but has no continuation token")?),
            None => token,
        };
        Ok(ListingPage { objects, next_token })
    }

    /// The object `name`, if the bucket has it. It is listed, because members need not have the
    /// right to get objects.
    fn find(&self, name: &str) -> Result<Option<ListedObject>, ArchiveFileError> {
        Ok(self.list(name, None)?.into_iter().find(|object| object.name == name))
    }

    /// Downloads a non-empty byte range of the object `name`. The result begins at `range.start`.
    /// It is shorter if the object ends earlier, and is the whole object if the store ignores a
    /// range from 0: callers must accept any length.
    pub(super) fn get(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, ArchiveFileError> {
        let header = Some(("range", format!("bytes={}-{}", range.start, range.end - 1)));
        let request = S3Request { header, ..self.request("read", name, "GET") };
        let sign =
            |keys: &Credentials| request.sign(self.bucket.get_object(Some(keys), &request.key));
        let response = self.send(&request, sign, Ok)?;
        if response.status != StatusCode::PARTIAL_CONTENT && range.start > 0 {
            return Err(self.invalid_response(&request, "the object store ignores range requests"));
        }
        Ok(response.body)
    }

    /// Uploads the object `name` in one request. Succeeds only if an ETag or a listing confirms
    /// that the bucket has it.
    pub(super) fn put(&self, name: &str, bytes: &[u8]) -> Result<(), ArchiveFileError> {
        let request = self.upload_request(name, bytes);
        let sign =
            |keys: &Credentials| request.sign(self.bucket.put_object(Some(keys), &request.key));
        let response = self.send(&request, sign, Ok)?;
        if confirming_etag(&response).is_some() {
            return Ok(());
        }
        // A proxy may have dropped the ETag. It may also have responded in place of the server.
        match self.find(name)? {
            Some(object) if object.bytes == bytes.len() as u64 => Ok(()),
            _ => Err(self.invalid_response(
                &request,
                "it does not confirm the object, and the bucket lacks it",
            )),
        }
    }

    pub(super) fn delete(&self, name: &str) -> Result<(), ArchiveFileError> {
        let request = self.request("remove", name, "DELETE");
        let sign =
            |keys: &Credentials| request.sign(self.bucket.delete_object(Some(keys), &request.key));
        self.send(&request, sign, |_| Ok(()))
    }

    /// Begins a multipart upload, and returns its id.
    pub(super) fn begin_multipart(&self, name: &str) -> Result<String, ArchiveFileError> {
        let request = self.request("upload", name, "POST");
        let sign = |keys: &Credentials| {
            request.sign(self.bucket.create_multipart_upload(Some(keys), &request.key))
        };
        self.send(&request, sign, |answer| {
            let BegunUpload { upload_id } = xml::parse(&answer.body)?;
            Ok(upload_id.value().ok_or("it has no UploadId")?.to_owned())
        })
    }

    /// Uploads one part of the multipart upload `upload_id`, and returns the part's ETag. Parts are
    /// numbered from 1.
    pub(super) fn put_part(
        &self,
        name: &str,
        upload_id: &str,
        part_number: u16,
        bytes: &[u8],
    ) -> Result<String, ArchiveFileError> {
        let request = self.upload_request(name, bytes);
        let sign = |keys: &Credentials| {
            request.sign(self.bucket.upload_part(Some(keys), &request.key, part_number, upload_id))
        };
        // The completion fails if the server lacks a part with this tag.
        self.send(&request, sign, |answer| {
            Ok(answer.header("etag").ok_or("it has no ETag")?.to_owned())
        })
    }

    /// Completes a multipart upload. S3 sends the status 200 before it begins with that, so only
    /// the body has the outcome.
    pub(super) fn complete_multipart(
        &self,
        name: &str,
        upload_id: &str,
        etags: &[String],
    ) -> Result<(), ArchiveFileError> {
        let part_etags = || etags.iter().map(String::as_str);
        let body = self
            .bucket
            .complete_multipart_upload(None, &self.object_key(name), upload_id, part_etags())
            .body();
        let request = S3Request { body: body.as_bytes(), ..self.request("upload", name, "POST") };
        let sign = |keys: &Credentials| {
            request.sign(self.bucket.complete_multipart_upload(
                Some(keys),
                &request.key,
                upload_id,
                part_etags(),
            ))
        };
        let outcome = self.send(&request, sign, |answer| {
            let CompletionResponse::Completed(object) = xml::parse(&answer.body)?;
            if object.e_tag.value().is_none() && object.key.is_none_or(|key| key.trim().is_empty())
            {
                return Err("it does not confirm the object".to_owned());
            }
            Ok(())
        });
        // If the response to a successful attempt was lost, the server no longer knows the upload,
        // but it has the object.
        if outcome.is_err() && self.has_completed_object(name, etags) { Ok(()) } else { outcome }
    }

    /// Whether the bucket lists the object `name` with the ETag that follows from `part_etags`, the
    /// ETags of its parts.
    fn has_completed_object(&self, name: &str, part_etags: &[String]) -> bool {
        let Some(expected_etag) = multipart_etag(part_etags) else { return false };
        let listed_etag = self.find(name).ok().flatten().and_then(|object| object.etag);
        listed_etag.is_some_and(|etag| etag.trim_matches('"').eq_ignore_ascii_case(&expected_etag))
    }

    /// Aborts a multipart upload, so that the server removes its parts.
    pub(super) fn abort_multipart(
        &self,
        name: &str,
        upload_id: &str,
    ) -> Result<(), ArchiveFileError> {
        let request = self.request("abort the upload of", name, "DELETE");
        let sign = |keys: &Credentials| {
            request.sign(self.bucket.abort_multipart_upload(Some(keys), &request.key, upload_id))
        };
        self.send(&request, sign, |_| Ok(()))
    }

    fn invalid_response(&self, request: &S3Request<'_>, what: &str) -> ArchiveFileError {
        let reason = io::Error::other(self.server.invalid_response(what));
        ArchiveFileError::io(request.error_verb, &self.address.object_url(request.name))(reason)
    }

    /// Signs and sends a request, with retries, and gives a successful response to
    /// `parse_response`. An error of that function counts as transient. `sign` returns the
    /// presigned URL.
    fn send<T>(
        &self,
        request: &S3Request<'_>,
        sign: impl Fn(&Credentials) -> String,
        parse_response: impl Fn(HttpAnswer) -> Result<T, String>,
    ) -> Result<T, ArchiveFileError> {
        let body = Bytes::copy_from_slice(request.body);
        let outcome = self.retries.run(|| {
            let url = sign(&self.keys.get()?);
            let answer =
                self.server.send(request.method, &url, request.header.clone(), body.clone())?;
            // Only a download has a range. Its body is the object's data, even if it looks like an
            // error of S3.
            let is_download = request.header.as_ref().is_some_and(|(name, _)| *name == "range");
            let has_object_data = is_download && (200..300).contains(&answer.status);
            if !has_object_data && let Some(refusal) = self.server.refusal(&answer) {
                return Err(self.classify_refusal(refusal, &answer));
            }
            parse_response(answer)
                .map_err(|what| FailedAttempt::transient(self.server.invalid_response(&what)))
        });
        outcome.map_err(ArchiveFileError::io(
            request.error_verb,
            &self.address.object_url(request.name),
        ))
    }

    /// Decides by S3's error code whether a refused request is retried, and adds advice to the
    /// error text. Discards temporary keys that the server has refused.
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
                refusal.is_transient |= self.keys.discard_if_temporary();
            }
            code if PATH_STYLE_REFUSALS.contains(&code) => {
                refusal.reason += "; add style=virtual to the URL";
            }
            _ => {}
        }
        refusal
    }
}

/// The ETag with which S3 confirms a stored object. `None` if the response has a body or the status
/// 202, which such a confirmation never has.
fn confirming_etag(answer: &HttpAnswer) -> Option<&str> {
    if answer.status == StatusCode::ACCEPTED || !answer.body.is_empty() {
        return None;
    }
    answer.header("etag").filter(|etag| !etag.is_empty())
}

/// S3's ETag of an object that was uploaded in parts: the MD5 of the parts' MD5s, and their number.
/// `None` if the ETag of a part is not an MD5.
fn multipart_etag(part_etags: &[String]) -> Option<String> {
    let mut hash = Md5::new();
    for etag in part_etags {
        hash.update(u128::from_str_radix(etag.trim_matches('"'), 16).ok()?.to_be_bytes());
    }
    Some(format!("{:032x}-{}", u128::from_be_bytes(hash.finalize().into()), part_etags.len()))
}

/// Decodes a key of a listing with `EncodingType` `url`, in which a space may be a plus.
fn decode_key(key: &str) -> String {
    percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into_owned()
}
