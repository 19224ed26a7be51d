//! Puts and transactions with compressed values, as they appear in entries.
//!
//! In such a request, each put's value is *marked*: unless it is empty, it begins with a byte for
//! its [`ValueForm`], even if it stays uncompressed. Values in compares are unchanged. Clients
//! cannot send these requests, because they have their own [kinds](super::command::CommandKind).

use bytes::Bytes;
use memchr::memmem;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

use super::compression;
use super::value::{StoredValue, ValueForm};

/// At most this many bytes of a request's values are compressed, which takes up to 3 ms. Further
/// values stay plain.
const COMPRESSED_BYTES_PER_REQUEST: usize = 1 << 20;
/// Values shorter than this are not compressed: they would save too little to justify decompression
/// on each read.
pub const VALUE_BYTES_MIN: usize = 1536;
/// A value is stored compressed only if it shrinks to this fraction or less. This excludes random
/// text such as base64, for which compression would save only a quarter and double the time of a
/// read.
const COMPRESSED_FRACTION_MAX: (usize, usize) = (2, 3);
/// Values with a higher compression ratio are stored uncompressed, so that little data on disk
/// cannot expand to a huge response.
const COMPRESSION_RATIO_MAX: usize = 32;
/// [`looks_random`] reads so many bytes at so many places of a value.
const SAMPLE_BYTES: usize = 32;
const SAMPLES: usize = 16;
/// A value looks random if two of its bytes are equal less often than with so many equally likely
/// symbols. base64 has 64, and text and Kubernetes' objects act like 30 at most. Without
/// repetitions, 40 shrink to two thirds.
const RANDOM_SYMBOLS_MIN: usize = 50;
/// Where [`has_repetitions`] samples a value, in 997ths of its length. The steps are uneven and 997
/// is prime, so that in a value of equal records the samples fall on different parts of a record.
const WORD_PLACES: [usize; 6] = [191, 337, 523, 659, 839, 971];
const WORD_PLACE_SCALE: usize = 997;
/// The length of each sample of [`has_repetitions`].
const WORD_BYTES: usize = 8;

/// A copy of the put with a compressed value. `None` if that saves too little.
pub fn put(request: &PutRequest) -> Option<PutRequest> {
    let mut budget_bytes = COMPRESSED_BYTES_PER_REQUEST;
    let value = compress_and_mark(&request.value, &mut budget_bytes)?;
    Some(PutRequest { value, ..request.clone() })
}

/// A copy of the transaction with compressed values. `None` if that saves too little.
pub fn txn(request: &TxnRequest) -> Option<TxnRequest> {
    if !any_put(request, &|put| put.value.len() >= VALUE_BYTES_MIN) {
        return None;
    }
    let mut request = request.clone();
    let mut budget_bytes = COMPRESSED_BYTES_PER_REQUEST;
    let mut any_compressed = false;
    for_each_put_mut(&mut request, &mut |put| {
        let value = compress_and_mark(&put.value, &mut budget_bytes);
        any_compressed |= value.is_some();
        put.value = value.unwrap_or_else(|| mark_as_plain(&put.value));
    });
    any_compressed.then_some(request)
}

/// `None` if compression saves too little, or the value exceeds the request's remaining budget.
fn compress_and_mark(value: &[u8], budget_bytes: &mut usize) -> Option<Bytes> {
    if value.len() > *budget_bytes {
        return None;
    }
    *budget_bytes -= value.len();
    let mut marked = vec![0];
    marked[0] = compress(value, /* has_checksum */ true, &mut marked)? as u8;
    Some(marked.into())
}

/// Appends the compressed value to `out`. `None` if the value is to stay plain: it is short, or
/// shrinks too little or too much. The caller must then discard `out`, which may have grown.
pub(super) fn compress(value: &[u8], has_checksum: bool, out: &mut Vec<u8>) -> Option<ValueForm> {
    // Two quick estimates spare encrypted values the compression.
    if value.len() < VALUE_BYTES_MIN || looks_random(value) && !has_repetitions(value) {
        return None;
    }
    let len_before = out.len();
    let (numerator, denominator) = COMPRESSED_FRACTION_MAX;
    let bytes_max = value.len() / denominator * numerator;
    let form = compression::compress(value, bytes_max, has_checksum, out)?;
    (out.len() - len_before > value.len() / COMPRESSION_RATIO_MAX).then_some(form)
}

/// Whether the bytes of `value` are spread as evenly as those of encrypted data or of base64, so
/// that only repetitions shrink it. `value` must have at least `VALUE_BYTES_MIN` bytes.
fn looks_random(value: &[u8]) -> bool {
    let mut occurrences = [0_usize; 256];
    let mut equal_pairs = 0;
    let mut sampled = 0;
    for part in value.chunks(value.len().div_ceil(SAMPLES)) {
        for byte in part.iter().take(SAMPLE_BYTES) {
            let count = &mut occurrences[usize::from(*byte)];
            equal_pairs += *count;
            *count += 1;
            sampled += 1;
        }
    }
    // Among `n` equally likely symbols, one pair in `n` is equal. The right side is the number of
    // all sampled pairs.
    equal_pairs * RANDOM_SYMBOLS_MIN < sampled * (sampled - 1) / 2
}

/// Whether any of six sampled words also occurs earlier in `value`. That is likely if repetitions
/// can shrink it by a third. `value` must have at least `VALUE_BYTES_MIN` bytes.
fn has_repetitions(value: &[u8]) -> bool {
    WORD_PLACES.iter().any(|place| {
        let (earlier, rest) = value.split_at((value.len() - WORD_BYTES) * place / WORD_PLACE_SCALE);
        memmem::find(earlier, &rest[..WORD_BYTES]).is_some()
    })
}

fn mark_as_plain(value: &[u8]) -> Bytes {
    if value.is_empty() { Bytes::new() } else { [&[ValueForm::Plain as u8], value].concat().into() }
}

/// Whether the values of a request's puts begin with a byte that names their compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ValueEncoding {
    #[default]
    Plain,
    WithCompressionByte,
}

impl ValueEncoding {
    pub(super) fn value_of(self, request: &PutRequest) -> StoredValue<'_> {
        match self {
            Self::Plain => StoredValue::plain(&request.value),
            Self::WithCompressionByte => split_marked(&request.value)
                .expect("invariant: marked values were checked by decoding"),
        }
    }
}

/// `None` if the value is malformed. Only [`StoredValue::is_readable`] finds damage inside a
/// compressed value.
pub(super) fn parse_marked(marked: &[u8]) -> Option<StoredValue<'_>> {
    split_marked(marked).filter(|value| value.is_well_formed())
}

/// For a value that has passed [`parse_marked`].
fn split_marked(marked: &[u8]) -> Option<StoredValue<'_>> {
    let Some((&form, stored)) = marked.split_first() else { return Some(StoredValue::EMPTY) };
    Some(StoredValue::stored(ValueForm::from_number(form)?, stored))
}

/// The put as its client sent it.
pub(super) fn decompress_put(request: &PutRequest) -> PutRequest {
    PutRequest { value: decompress_value(&request.value), ..request.clone() }
}

/// The transaction as its client sent it.
pub(super) fn decompress_txn(request: &TxnRequest) -> TxnRequest {
    let mut request = request.clone();
    for_each_put_mut(&mut request, &mut |put| put.value = decompress_value(&put.value));
    request
}

/// An invalid value becomes an empty one, so that a tool can print any log. A leader never appends
/// such a value, because it either compressed the value itself or verified it with `Batch::check`.
fn decompress_value(marked: &[u8]) -> Bytes {
    parse_marked(marked)
        .filter(|value| value.is_readable())
        .map(StoredValue::to_bytes)
        .unwrap_or_default()
}

/// Whether `predicate` is true for a put of the transaction, in any branch and at any depth.
pub(super) fn any_put(request: &TxnRequest, predicate: &impl Fn(&PutRequest) -> bool) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match &op.request {
        Some(Request::RequestPut(put)) => predicate(put),
        Some(Request::RequestTxn(nested)) => any_put(nested, predicate),
        _ => false,
    })
}

fn for_each_put_mut(request: &mut TxnRequest, change: &mut impl FnMut(&mut PutRequest)) {
    for RequestOp { request } in request.success.iter_mut().chain(&mut request.failure) {
        match request {
            Some(Request::RequestPut(put)) => change(put),
            Some(Request::RequestTxn(nested)) => for_each_put_mut(nested, change),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reading a stored value cannot fail, so an entry with such a block must be refused.
    #[test]
    fn an_lz4_block_is_accepted_only_if_it_decompresses() {
        let value = b"abcdefgh".repeat(100);
        let head = [&[ValueForm::ChecksummedLz4 as u8, 0, 0, 0, 0], &800_u32.to_le_bytes()[..]];
        let marked = [head.concat(), lz4_flex::block::compress(&value)].concat();
        assert_eq!(parse_marked(&marked).unwrap().to_bytes(), value);
        for offset in 1..marked.len() {
            assert!(parse_marked(&marked[..offset]).is_none(), "cut at {offset}");
            let mut flipped = marked.clone();
            flipped[offset] ^= 0x80;
            if let Some(accepted) = parse_marked(&flipped) {
                assert_eq!(accepted.to_bytes().len(), value.len());
            }
        }
    }
}
