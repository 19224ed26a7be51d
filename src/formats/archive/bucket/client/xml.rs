//! The XML bodies of the responses of S3 and STS.
//!
//! Namespaces are ignored, as AWS' tools ignore them: servers that speak S3 use several, or none. A
//! struct accepts a root element of any name, so an enum stands wherever that name matters.

use std::num::NonZeroUsize;

use quick_xml::de::Deserializer;
use quick_xml::{DeError, NsReader};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The most tags and texts that are buffered while the objects of a listing are collected.
const BUFFERED_EVENTS_MAX: usize = 1 << 20;

/// Fails if the document is incomplete. No error quotes it, since it may have AWS keys.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    let text = String::from_utf8_lossy(body);
    let mut reader = NsReader::from_str(&text);
    // An error code must not be lost because the message next to it has an unescaped `&`.
    reader.config_mut().allow_dangling_amp = true;
    let mut document = Deserializer::borrowing(reader);
    document.event_buffer_size(NonZeroUsize::new(BUFFERED_EVENTS_MAX));
    T::deserialize(&mut document).map_err(|error| match error {
        DeError::InvalidXml(_) | DeError::UnexpectedEof => {
            "it has no complete XML document".to_owned()
        }
        DeError::MissingField(name) => format!("it has no {name}"),
        _ => "it is not the expected XML document".to_owned(),
    })
}

/// The text of an element.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub(super) struct Text(String);

impl Text {
    /// The text without white space around it. `None` if the element is missing or empty.
    pub(super) fn value(&self) -> Option<&str> {
        Some(self.0.trim()).filter(|text| !text.is_empty())
    }
}

#[derive(Deserialize)]
pub(super) enum ListResponse {
    ListBucketResult(Listing),
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Listing {
    pub(super) contents: Vec<Object>,
    pub(super) encoding_type: Text,
    pub(super) is_truncated: Text,
    pub(super) next_continuation_token: Text,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Object {
    pub(super) key: Option<String>,
    pub(super) size: Text,
    pub(super) e_tag: Text,
    pub(super) storage_class: Text,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct BegunUpload {
    pub(super) upload_id: Text,
}

#[derive(Deserialize)]
pub(super) enum CompletionResponse {
    #[serde(
        rename = "CompleteMultipartUploadResult",
        alias = "CompleteMultipartUploadResponse",
        alias = "CompleteMultipartUploadOutput",
        alias = "CompleteMultipartUpload"
    )]
    Completed(Object),
}

/// Matches any document that reports an error, whatever it contains.
#[derive(Deserialize)]
pub(super) enum ErrorRoot {
    Error,
    ErrorResponse,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ErrorDetails {
    pub(super) code: Text,
    pub(super) message: Text,
}

/// STS wraps its error in an `ErrorResponse`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct WrappedError {
    pub(super) error: ErrorDetails,
}

#[derive(Deserialize)]
pub(super) struct AssumeRoleResponse {
    #[serde(rename = "AssumeRoleWithWebIdentityResult")]
    pub(super) result: AssumedRole,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct AssumedRole {
    pub(super) credentials: TemporaryKeys,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TemporaryKeys {
    pub(super) access_key_id: Text,
    pub(super) secret_access_key: Text,
    pub(super) session_token: Text,
    pub(super) expiration: Text,
}
