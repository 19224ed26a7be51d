//! The JSON text of documents. It depends only on the seed, the document's number and its version,
//! so a reader can check it.
//!
//! A document is a run of made-up service entries from a pool. They compress about as well as real
//! configuration, and the pool is too large for a server's dictionary to hold.

use bytes::Bytes;

use crate::generate::{scale_below, seeded_random};

const POOL_BYTES: usize = 8 << 20;
/// A document has room for its version and one entry.
pub(super) const BYTES_MIN: u32 = 256;
const HEAD: &str = "{\"version\":\"";
const VERSION_DIGITS: usize = 16;
const WORDS: [&str; 20] = [
    "name", "image", "port", "replicas", "status", "ready", "phase", "node", "zone", "tier", "app",
    "release", "owner", "limit", "request", "memory", "cpu", "path", "host", "weight",
];

pub(super) struct Texts {
    seed: u64,
    /// The sizes of the smallest and the largest document.
    sizes: [usize; 2],
    /// Entries, each followed by a comma.
    pool: Vec<u8>,
    entry_starts: Vec<usize>,
}

impl Texts {
    pub(super) fn new(seed: u64, sizes: [usize; 2]) -> Texts {
        let (mut pool, mut entry_starts) = (Vec::new(), Vec::new());
        while pool.len() < POOL_BYTES + sizes[1] {
            entry_starts.push(pool.len());
            pool.extend(entry(seeded_random(seed, pool.len() as u64)).bytes());
        }
        Texts { seed, sizes, pool, entry_starts }
    }

    pub(super) fn bytes_max(&self) -> usize {
        self.sizes[1]
    }

    /// Log-uniform, so that small documents are more frequent.
    fn size(&self, number: u64) -> usize {
        let [min, max] = self.sizes.map(|bytes| bytes as f64);
        let quantile = seeded_random(!self.seed, number) as f64 / u64::MAX as f64;
        (min * (max / min).powf(quantile)).round() as usize
    }

    pub(super) fn document(&self, number: u64, version: u64) -> Bytes {
        let size = self.size(number);
        let mut text = Vec::with_capacity(size);
        text.extend(format!("{HEAD}{version:0VERSION_DIGITS$x}\",\"entries\":[").bytes());
        let random = seeded_random(seeded_random(self.seed, number), version);
        let boundary =
            |offset| self.entry_starts[self.entry_starts.partition_point(|it| *it <= offset) - 1];
        let start = boundary(scale_below(random, POOL_BYTES as u64) as usize);
        let end = boundary(start + size - text.len() - "]}".len());
        text.extend(&self.pool[start..end - ",".len()]);
        text.extend(b"]}");
        text.resize(size, b' ');
        text.into()
    }

    pub(super) fn is_intact(&self, number: u64, text: &[u8]) -> bool {
        let digits = text.get(HEAD.len()..HEAD.len() + VERSION_DIGITS);
        let version = digits.and_then(|it| u64::from_str_radix(str::from_utf8(it).ok()?, 16).ok());
        version.is_some_and(|version| self.document(number, version) == text)
    }
}

fn entry(seed: u64) -> String {
    let below = |draw, bound| scale_below(seeded_random(seed, draw), bound);
    let [field, name, kind, label, value] =
        [0, 1, 2, 3, 4].map(|draw| WORDS[below(draw, WORDS.len() as u64) as usize]);
    let (id, port) = (below(5, 1 << 20), below(6, 10_000));
    let address = format!("10.{}.{}.{}", below(7, 4), below(8, 256), below(9, 256));
    format!(
        r#"{{"{field}":"{name}-{kind}-{id:x}","listen":{port},"enabled":true,"labels":{{"{label}":"{value}"}},"address":"{address}"}},"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_json_of_their_size_and_show_any_change() {
        let texts = Texts::new(1, [BYTES_MIN as usize, 40_000]);
        for number in 0..200 {
            let mut text = texts.document(number, u64::MAX - number).to_vec();
            let parsed: serde_json::Value = serde_json::from_slice(&text).unwrap();
            assert!(parsed["entries"][0]["enabled"] == true && text.len() == texts.size(number));
            assert!(texts.is_intact(number, &text) && !texts.is_intact(number + 1, &text));
            text[number as usize] ^= 1;
            assert!(!texts.is_intact(number, &text));
        }
    }
}
