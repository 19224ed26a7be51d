//! Which traces are sampled, and what their spans keep. `tools/testing/integration` has tests with a collector.

use super::otlp::truncated_text;
use super::{MILLION, is_sampled, sampling_threshold};

#[test]
fn the_rate_is_of_a_million_traces() {
    let sampled = |rate: u32| {
        let below = sampling_threshold(rate);
        // Ids are random, but these are spread evenly.
        let ids = (0..1024_u128).map(|number| (number << 54).to_be_bytes());
        ids.filter(|id| is_sampled(*id, below)).count()
    };
    assert_eq!([0, MILLION / 4, MILLION].map(sampled), [0, 256, 1024]);
}

#[test]
fn long_texts_are_truncated() {
    assert_eq!(truncated_text(b"key\xff"), "key\u{fffd}");
    assert_eq!(truncated_text(&vec![b'k'; 1 << 20]).len(), 1024);
    assert_eq!(truncated_text(&vec![0xff; 1 << 20]).len(), 1023);
}
