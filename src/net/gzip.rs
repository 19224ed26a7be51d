//! Compression of gRPC messages with gzip. A caller that sends `grpc-encoding: gzip` gets
//! compressed responses.

use std::io::{Read, Write};

use bytes::{BufMut, Bytes};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use urd_rpc::{Code, Encoded, Status};

/// Larger responses are sent uncompressed, which gRPC allows for each message: to compress them
/// would delay the shard's other connections.
const COMPRESS_BYTES_MAX: usize = 1 << 20;

pub(super) fn compress(message: Encoded) -> Encoded {
    let bytes = message.payload();
    if bytes.is_empty() || bytes.len() > COMPRESS_BYTES_MAX {
        return message;
    }
    let mut compressed = Encoded::compressed();
    let mut encoder = GzEncoder::new(compressed.buffer().writer(), Compression::fast());
    encoder.write_all(bytes).expect("invariant: a buffer in memory takes everything");
    encoder.finish().expect("invariant: a buffer in memory takes everything");
    compressed
}

/// The decompressed size that a gzip stream claims in its last four bytes.
pub(super) fn claimed_bytes(message: &[u8]) -> usize {
    message.last_chunk().map_or(0, |size| u32::from_le_bytes(*size) as usize)
}

/// Decompresses a message. More than `bytes_max` decompressed bytes are an error.
pub(super) fn decompress(message: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    let mut bytes = Vec::new();
    // Read one byte more than the limit, to detect a message that is too large.
    let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX).saturating_add(1);
    let read = MultiGzDecoder::new(message).take(limit).read_to_end(&mut bytes);
    if let Err(error) = read {
        let text = format!("grpc: failed to decompress the message: {error}");
        return Err(Status::new(Code::Internal, text));
    }
    if bytes.len() > bytes_max {
        let text =
            format!("grpc: received message after decompression larger than max {bytes_max}");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(Bytes::from(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compressed(message: &[u8]) -> (u8, Bytes) {
        let mut encoded = Encoded::with_capacity(message.len());
        encoded.buffer().extend_from_slice(message);
        let mut encoded = compress(encoded);
        let flag = encoded.frame().unwrap()[0];
        (flag, encoded.into_payload())
    }

    #[test]
    fn compressed_messages_are_decompressed() {
        let message = b"registry ".repeat(1000);
        let (flag, bytes) = compressed(&message);
        assert_eq!(flag, 1);
        assert!(bytes.len() < 200, "{}", bytes.len());
        assert_eq!(decompress(&bytes, message.len()).unwrap(), message);
        // Two gzip streams, as from a client that flushes between them.
        let twice = [&bytes[..], &bytes[..]].concat();
        assert_eq!(decompress(&twice, 2 * message.len()).unwrap().len(), 2 * message.len());
    }

    #[test]
    fn empty_and_large_messages_are_not_compressed() {
        assert_eq!(compressed(b""), (0, Bytes::new()));
        let large = vec![b'x'; COMPRESS_BYTES_MAX + 1];
        assert_eq!(compressed(&large), (0, Bytes::from(large.clone())));
    }

    #[test]
    fn decompression_stops_at_the_limit() {
        let (_, bomb) = compressed(&vec![0; COMPRESS_BYTES_MAX]);
        assert!(bomb.len() < 20_000);
        let status = decompress(&bomb, 5000).unwrap_err();
        assert_eq!(status.code, Code::ResourceExhausted);
        assert!(status.message.ends_with("larger than max 5000"), "{}", status.message);
    }

    #[test]
    fn damaged_messages_are_refused() {
        let (_, bytes) = compressed(&b"registry ".repeat(1000));
        for wrong in [&b""[..], b"not gzip", &bytes[..bytes.len() - 5], &bytes[..20]] {
            assert_eq!(decompress(wrong, 1 << 20).unwrap_err().code, Code::Internal, "{wrong:?}");
        }
    }
}
