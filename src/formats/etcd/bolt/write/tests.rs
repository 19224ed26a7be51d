//! The reader returns the entries that the writer has written.

use super::*;
use crate::etcd::bolt::read::Database;

type Entry = (Vec<u8>, Vec<u8>);

/// A database with these buckets, `per_leaf` entries in each leaf.
fn write(buckets: &[(&'static str, Vec<Entry>)], per_leaf: usize) -> Vec<u8> {
    let leaf = |entries: &[Entry]| Leaf {
        first_key: entries.first().map(|(key, _)| key.as_slice().into()).unwrap_or_default(),
        entries: entries.len(),
        // An upper bound.
        bytes: entries.iter().map(|(key, value)| key.len() + value.len() + 3).sum::<usize>() as u64,
    };
    let leaves: Vec<Vec<Leaf>> =
        buckets.iter().map(|(_, entries)| entries.chunks(per_leaf).map(leaf).collect()).collect();
    let planned = buckets.iter().zip(&leaves).map(|((name, _), leaves)| NewBucket { name, leaves });
    let Layout { head: mut file, bytes } = Layout::new(&planned.collect::<Vec<_>>());
    let mut page = (file.len() / PAGE_BYTES) as u64;
    assert!(file.len().is_multiple_of(PAGE_BYTES));
    let chunks = buckets.iter().flat_map(|(_, entries)| entries.chunks(per_leaf));
    for (entries, leaf) in chunks.zip(leaves.iter().flatten()) {
        let mut writing = LeafPage::begin(&mut file, page, leaf);
        entries.iter().for_each(|(key, value)| writing.push(key, |out| out.put_slice(value)));
        writing.finish();
        page += leaf.pages();
    }
    assert_eq!(file.len() as u64, bytes);
    file.to_vec()
}

fn entries(count: usize, key_bytes: usize, value_bytes: usize) -> Vec<Entry> {
    let entry = |number: usize| {
        (format!("{number:0key_bytes$}").into_bytes(), vec![number as u8; value_bytes])
    };
    (0..count).map(entry).collect()
}

#[test]
fn a_database_is_read_back() {
    for (count, per_leaf, key_bytes, value_bytes) in [
        (0, 1, 1, 0),
        (1, 1, 5, 0),
        (7, 3, 18, 5000),
        (120, 1, 17, 1),
        (121, 1, 18, 9),
        (15_000, 1, 9, 3),
    ] {
        let buckets = [
            ("a", entries(count, key_bytes, value_bytes)),
            ("b", Vec::new()),
            // Branches of several pages.
            ("c", entries(count / 2, 200, value_bytes)),
        ];
        let database = Database::from_bytes(write(&buckets, per_leaf)).expect("a database");
        assert_eq!(database.buckets().count(), buckets.len());
        for (name, entries) in &buckets {
            let bucket = database.bucket(name.as_bytes()).expect("sound").expect("the bucket");
            let found = bucket.entries().map(|entry| entry.expect("an entry"));
            assert!(found.eq(entries.iter().map(|(key, value)| (&key[..], &value[..]))), "{name}");
            for (key, value) in entries.iter().step_by(97) {
                assert_eq!(bucket.get(key).expect("sound"), Some(&value[..]));
            }
        }
    }
}

#[test]
fn every_page_is_used_once() {
    let file = write(&[("a", entries(1000, 18, 300)), ("b", entries(3, 200, 9000))], 2);
    let number = |at: usize, bytes: usize| {
        let bytes = file[at..at + bytes].iter().rev();
        bytes.fold(0, |number: usize, byte| number << 8 | usize::from(*byte))
    };
    let mut page = 0;
    while page * PAGE_BYTES < file.len() {
        let at = page * PAGE_BYTES;
        assert_eq!(number(at, 8), page, "a page begins with its number");
        page += 1 + number(at + 12, 4);
    }
    assert_eq!(page * PAGE_BYTES, file.len());
}
