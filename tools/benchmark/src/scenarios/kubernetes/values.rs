//! Values of objects, different for every write.
//!
//! A few hundred [manifests] of all sizes are made at the start. A value is one of them, cut to its
//! exact size, with another text in one place.

use super::manifests;
use crate::generate::seeded_random;
use bytes::Bytes;

/// Most objects in a real cluster have sizes from `BYTES_MIN` to `BYTES_MAX`. Small ones are more
/// frequent.
const BYTES_MIN: f64 = 1024.0;
const BYTES_MAX: f64 = 20.0 * 1024.0;
const MANIFESTS: usize = 256;

pub(super) struct Values {
    seed: u64,
    /// `--val-size`. `None` gives each object a pseudo-random size.
    fixed_bytes: Option<u32>,
    /// Smallest first.
    manifests: Vec<Vec<u8>>,
}

impl Values {
    pub(super) fn new(seed: u64, fixed_bytes: Option<u32>) -> Values {
        let manifest = |nth: usize| {
            let bytes_min = fixed_bytes.map_or_else(
                || size_at_quantile((nth + 1) as f64 / MANIFESTS as f64),
                |bytes| bytes as usize,
            );
            manifests::object(seed, nth as u64, bytes_min)
        };
        Values { seed, fixed_bytes, manifests: (0..MANIFESTS).map(manifest).collect() }
    }

    /// The object's last `revision` makes each write differ.
    pub(super) fn object_value(&self, number: u64, revision: i64) -> Bytes {
        // Derive the size from the object's number alone, so that it stays the same across updates.
        let quantile = self.size_quantile(number);
        let bytes =
            self.fixed_bytes.map_or_else(|| size_at_quantile(quantile), |bytes| bytes as usize);
        self.cut_from_manifest(bytes, quantile, seeded_random(number, revision.unsigned_abs()))
    }

    pub(super) fn event_value(&self, number: u64) -> Bytes {
        let bytes = self.fixed_bytes.unwrap_or(BYTES_MIN as u32);
        self.cut_from_manifest(
            bytes as usize,
            self.size_quantile(number),
            seeded_random(!self.seed, number),
        )
    }

    /// A pseudo-random number from 0 to 1 that selects the size and the manifest of object
    /// `number`.
    fn size_quantile(&self, number: u64) -> f64 {
        seeded_random(self.seed, number) as f64 / u64::MAX as f64
    }

    /// A value of `bytes` bytes: the start of the manifest at `quantile` (0 to 1) of the sizes,
    /// with `random` written in hexadecimal over its middle, so that each write differs.
    fn cut_from_manifest(&self, bytes: usize, quantile: f64, random: u64) -> Bytes {
        let index = (quantile * MANIFESTS as f64) as usize;
        let mut value = self.manifests[index.min(MANIFESTS - 1)][..bytes].to_vec();
        let text = format!("{random:016x}");
        let text_offset = bytes.saturating_sub(text.len()) / 2;
        for (byte, new) in value.iter_mut().skip(text_offset).zip(text.bytes()) {
            *byte = new;
        }
        value.into()
    }
}

/// Maps `quantile`, from 0 to 1, to a size in bytes with a log-uniform distribution.
fn size_at_quantile(quantile: f64) -> usize {
    (BYTES_MIN * (BYTES_MAX / BYTES_MIN).powf(quantile)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_have_1_to_20_kb() {
        let values = Values::new(1, None);
        let mut sizes: Vec<usize> =
            (0..10_000).map(|number| values.object_value(number, 0).len()).collect();
        sizes.sort_unstable();
        assert!(sizes[0] >= 1024 && sizes[9999] <= 20 * 1024, "{} {}", sizes[0], sizes[9999]);
        assert!((4000..5200).contains(&sizes[5000]), "half of them are small: {}", sizes[5000]);
        assert!(sizes[9900] > 19_000, "and some are large: {}", sizes[9900]);
    }

    #[test]
    fn every_write_has_a_new_value_of_the_same_size() {
        let values = Values::new(1, None);
        let one = values.object_value(7, 5);
        let other = values.object_value(7, 6);
        assert_eq!(one.len(), other.len());
        assert_ne!(one, other);
        let values = Values::new(1, Some(100));
        assert_eq!((values.object_value(7, 5).len(), values.event_value(7).len()), (100, 100));
        assert!(Values::new(1, Some(0)).object_value(7, 5).is_empty());
    }

    #[test]
    fn manifests_are_pods_and_custom_resources() {
        let pod = manifests::object(1, 0, 5000);
        assert!(pod.len() >= 5000 && pod.starts_with(b"k8s\0\n\t\n\x02v1\x12\x03Pod\x12"));
        let resource: serde_json::Value =
            serde_json::from_slice(&manifests::object(1, 1, 5000)).expect("JSON");
        assert_eq!(resource["kind"], "Workload");
    }
}
