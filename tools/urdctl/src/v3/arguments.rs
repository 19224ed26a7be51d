//! Counts and converts the words of a command line, which need not be UTF-8.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use crate::failure::Failure;
use crate::options::{NoArguments, single_argument};

/// The argument of a command that takes exactly one. Otherwise fails with `usage`.
pub(super) fn one_argument<'a>(words: &'a [String], usage: &str) -> Result<&'a str, Failure> {
    single_argument(words, || Failure::bad_arguments(usage))
}

/// Fails with `usage` if a command that takes no arguments has some.
pub(super) fn refuse_arguments(arguments: &NoArguments, usage: &str) -> Result<(), Failure> {
    arguments.ensure_empty(|| Failure::bad_arguments(usage))
}

/// The bytes of an argument. Keys and values may be invalid UTF-8.
pub(super) fn bytes_of(word: OsString) -> bytes::Bytes {
    word.into_vec().into()
}
