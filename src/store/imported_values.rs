//! Compresses values that arrive uncompressed from a snapshot or from etcd.
//!
//! The quota counts compressed bytes, so imported data must not take more space than they did in
//! the member that they came from. The result depends only on the value, never on the machine.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use super::compressed::{VALUE_BYTES_MIN, compress};
use super::compression::LZ4_BYTES_MIN;
use super::value::ValueForm;

/// Compressing less than this takes about as long as starting a thread.
const BYTES_PER_THREAD_MIN: usize = 128 << 10;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct CompressedValue {
    pub(super) form: ValueForm,
    pub(super) bytes: Vec<u8>,
    /// Whether the value also has a form without a checksum, even if this one is shorter.
    pub(super) has_oldest_form: bool,
}

/// The shortest form that a member may have stored `value` in, with a checksum or without, since a
/// snapshot does not say which it had. `None` if the value stays plain either way.
pub(super) fn shortest_form(value: &[u8]) -> Option<CompressedValue> {
    let form_with = |has_checksum, has_oldest_form| {
        let mut bytes = Vec::new();
        let form = compress(value, has_checksum, &mut bytes)?;
        Some(CompressedValue { form, bytes, has_oldest_form })
    };
    let without_checksum = form_with(false, true);
    // The newer form of a short value is the same with a checksum. It can still be the only one
    // that stays within the maximum compression ratio.
    if without_checksum.is_some() && value.len() < LZ4_BYTES_MIN {
        return without_checksum;
    }
    let with_checksum = form_with(true, without_checksum.is_some());
    without_checksum.into_iter().chain(with_checksum).min_by_key(|it| it.bytes.len())
}

/// The [`shortest_form`] of each value, computed by up to `threads_max` threads.
pub(super) fn shortest_forms(values: &[&[u8]], threads_max: usize) -> Vec<Option<CompressedValue>> {
    let forms: Vec<OnceLock<CompressedValue>> = values.iter().map(|_| OnceLock::new()).collect();
    let next_index = AtomicUsize::new(0);
    let work = || {
        loop {
            let index = next_index.fetch_add(1, Ordering::Relaxed);
            let Some(value) = values.get(index) else { return };
            if let Some(form) = shortest_form(value) {
                forms[index].get_or_init(|| form);
            }
        }
    };
    let long_bytes: usize =
        values.iter().map(|value| value.len()).filter(|bytes| *bytes >= VALUE_BYTES_MIN).sum();
    thread::scope(|scope| {
        for _ in 1..threads_max.min(values.len()).min(long_bytes / BYTES_PER_THREAD_MIN) {
            // If a thread cannot be started, the others do its share.
            thread::Builder::new().name("urd-compress".to_owned()).spawn_scoped(scope, work).ok();
        }
        work();
    });
    forms.into_iter().map(OnceLock::into_inner).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::StoredValue;

    /// Values on both sides of the limits for the length and for the compression ratio.
    fn values() -> Vec<Vec<u8>> {
        let mut random = fastrand::Rng::with_seed(1);
        let mut values = Vec::new();
        for bytes in [100, 2000, 70_000] {
            for changed_bytes in (0..60).map(|step| bytes * step * step / 20_000) {
                let mut value = b"{\"tier\":\"front\"}".repeat(bytes / 16);
                for _ in 0..changed_bytes {
                    let index = random.usize(..value.len());
                    value[index] = random.u8(..);
                }
                values.push(value);
            }
        }
        values
    }

    #[test]
    fn an_imported_value_is_no_longer_than_in_any_member() {
        let mut needs_newer_form = 0;
        for value in values() {
            let imported = shortest_form(&value);
            let imported_bytes = imported.as_ref().map_or(value.len(), |it| it.bytes.len());
            for has_checksum in [false, true] {
                let mut written = Vec::new();
                if compress(&value, has_checksum, &mut written).is_some() {
                    assert!(imported_bytes <= written.len(), "{has_checksum}");
                }
            }
            let Some(CompressedValue { form, bytes, has_oldest_form }) = imported else { continue };
            assert_eq!(StoredValue::stored(form, &bytes).to_bytes(), value);
            let older = compress(&value, false, &mut Vec::new());
            assert!(older.is_none_or(|it| it == ValueForm::Zstd));
            assert_eq!(has_oldest_form, older.is_some());
            needs_newer_form += usize::from(older.is_none());
        }
        assert!(needs_newer_form > 0, "zstd shrinks some values beyond the maximum ratio");
    }

    #[test]
    fn the_number_of_threads_does_not_change_the_result() {
        let values = values();
        let values: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
        let expected: Vec<_> = values.iter().map(|value| shortest_form(value)).collect();
        for threads in [1, 2, 7] {
            assert!(shortest_forms(&values, threads) == expected, "{threads}");
        }
    }
}
