//! Compresses values with zstd and a [dictionary](super::dictionary).
//!
//! A compressed value is one zstd frame with the length of its contents. It has no checksum, since
//! entries and pages have theirs, and no dictionary id. Each thread has its own contexts, with a
//! few hundred kilobytes of memory.

use std::cell::RefCell;
use std::io;
use std::sync::LazyLock;

use urd_base::limits;
use zstd::bulk::{Compressor, Decompressor};
use zstd::dict::{DecoderDictionary, EncoderDictionary};
use zstd::zstd_safe::{CParameter, find_frame_compressed_size, get_frame_content_size};

use super::dictionary::DICTIONARY;

/// The levels of zstd that are tried, in this order. Level -1 leaves literals as they are, so its
/// values take half the time to read. Level 1 codes them, which also shrinks values with few
/// repetitions, such as hexadecimal text. `.cargo/config.toml` leaves the algorithms of higher
/// levels out of the build.
const LEVELS: [i32; 2] = [-1, 1];
const PARAMETERS_ARE_VALID: &str = "invariant: zstd accepts these constant parameters";

static ENCODERS: LazyLock<[EncoderDictionary<'static>; LEVELS.len()]> =
    LazyLock::new(|| LEVELS.map(|level| EncoderDictionary::copy(DICTIONARY, level)));
static DECODER: LazyLock<DecoderDictionary<'static>> =
    LazyLock::new(|| DecoderDictionary::copy(DICTIONARY));

thread_local! {
    static COMPRESSORS: RefCell<[Compressor<'static>; LEVELS.len()]> =
        RefCell::new(ENCODERS.each_ref().map(|encoder| new_compressor(encoder).expect(PARAMETERS_ARE_VALID)));
    static DECOMPRESSOR: RefCell<Decompressor<'static>> =
        RefCell::new(Decompressor::with_prepared_dictionary(&DECODER).expect(PARAMETERS_ARE_VALID));
}

/// Appends `value` to `out`, compressed with zstd. Returns false, and appends nothing, if the
/// result would exceed `bytes_max`, or if `value` exceeds `REQUEST_BYTES_MAX`, which only values
/// imported from etcd can.
pub(super) fn compress(value: &[u8], bytes_max: usize, out: &mut Vec<u8>) -> bool {
    if value.len() > limits::REQUEST_BYTES_MAX {
        return false;
    }
    // Give zstd a slice of `bytes_max` bytes at the end of `out`, so that it fails if the result
    // would be longer.
    let len_before = out.len();
    out.resize(len_before + bytes_max, 0);
    let written_bytes = COMPRESSORS.with_borrow_mut(|compressors| {
        compressors
            .iter_mut()
            .find_map(|it| it.compress_to_buffer(value, &mut out[len_before..]).ok())
    });
    out.truncate(len_before + written_bytes.unwrap_or(0));
    written_bytes.is_some()
}

fn new_compressor(
    dictionary: &'static EncoderDictionary<'static>,
) -> io::Result<Compressor<'static>> {
    let mut compressor = Compressor::with_prepared_dictionary(dictionary)?;
    compressor.set_parameter(CParameter::ContentSizeFlag(true))?;
    compressor.set_parameter(CParameter::ChecksumFlag(false))?;
    compressor.set_parameter(CParameter::DictIdFlag(false))?;
    Ok(compressor)
}

/// The uncompressed length that a zstd frame declares. `None` if the header is invalid or the
/// length exceeds `REQUEST_BYTES_MAX`.
pub(super) fn value_len(frame: &[u8]) -> Option<usize> {
    let bytes = usize::try_from(get_frame_content_size(frame).ok()??).ok()?;
    (bytes <= limits::REQUEST_BYTES_MAX).then_some(bytes)
}

/// Whether `bytes` is exactly one zstd frame with a valid uncompressed length. Does not decompress
/// it.
pub(super) fn is_frame(bytes: &[u8]) -> bool {
    value_len(bytes).is_some() && find_frame_compressed_size(bytes) == Ok(bytes.len())
}

/// Decompresses a zstd frame into `out`, which must be exactly as long as the uncompressed value.
///
/// # Errors
/// The frame is damaged.
pub(super) fn decompress(frame: &[u8], out: &mut [u8]) -> io::Result<()> {
    let written = DECOMPRESSOR.with_borrow_mut(|it| it.decompress_to_buffer(frame, out))?;
    if written == out.len() { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}
