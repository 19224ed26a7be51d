//! Converts the words of a command line, which need not be UTF-8.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// The bytes of an argument. Keys and values may be invalid UTF-8.
pub(super) fn bytes_of(word: OsString) -> bytes::Bytes {
    word.into_vec().into()
}
