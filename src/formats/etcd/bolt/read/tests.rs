//! Reads databases that are built page by page, sound and damaged.

use super::*;

/// Builds a database page by page.
struct DatabaseBuilder {
    page_bytes: usize,
    bytes: Vec<u8>,
}

impl DatabaseBuilder {
    fn new(page_bytes: usize) -> Self {
        Self { page_bytes, bytes: vec![0; 2 * page_bytes] }
    }

    /// Appends a page with its content after the header, and returns its number.
    fn page(&mut self, kind: u16, count: usize, content: &[u8]) -> u64 {
        let id = (self.bytes.len() / self.page_bytes) as u64;
        let begin = self.bytes.len();
        self.bytes.extend(page(id, kind, count, content));
        let pages = (self.bytes.len() - begin).div_ceil(self.page_bytes);
        self.bytes.resize(begin + pages * self.page_bytes, 0);
        let more = u32::try_from(pages - 1).expect("few pages");
        self.put(begin + 12, &more.to_le_bytes());
        id
    }

    fn leaf(&mut self, elements: &[(&[u8], &[u8])]) -> u64 {
        self.page(KIND_LEAF, elements.len(), &leaf(0, elements))
    }

    fn branch(&mut self, elements: &[(&[u8], u64)]) -> u64 {
        self.page(KIND_BRANCH, elements.len(), &branch(elements))
    }

    /// Adds the meta pages. Page 0 has the older transaction.
    fn finish(mut self, root: u64) -> Vec<u8> {
        let pages = (self.bytes.len() / self.page_bytes) as u64;
        for (id, transaction) in [(0, 6), (1, 7)] {
            // The older transaction has another root.
            let root = if id == 0 { 99 } else { root };
            let meta = meta(self.page_bytes, root, pages, transaction);
            self.put(id as usize * self.page_bytes, &page(id, KIND_META, 0, &meta));
        }
        self.bytes
    }

    fn put(&mut self, offset: usize, bytes: &[u8]) {
        self.bytes[offset..][..bytes.len()].copy_from_slice(bytes);
    }
}

fn page(id: u64, kind: u16, count: usize, content: &[u8]) -> Vec<u8> {
    let count = u16::try_from(count).expect("few elements");
    [&id.to_le_bytes()[..], &kind.to_le_bytes(), &count.to_le_bytes(), &[0; 4], content].concat()
}

fn meta(page_bytes: usize, root: u64, pages: u64, transaction: u64) -> Vec<u8> {
    let size = u32::try_from(page_bytes).expect("a page size");
    let mut meta = [MAGIC, VERSION, size, 0].map(u32::to_le_bytes).concat();
    meta.extend([root, 0, u64::MAX, pages, transaction].map(u64::to_le_bytes).concat());
    let sum = checksum(&meta);
    meta.extend(sum.to_le_bytes());
    meta
}

fn leaf(flags: u32, elements: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut heads = Vec::new();
    let mut data = Vec::new();
    for (index, (key, value)) in elements.iter().enumerate() {
        let position = (elements.len() - index) * ELEMENT_BYTES + data.len();
        let lengths = [position, key.len(), value.len()];
        heads.extend(flags.to_le_bytes());
        heads.extend(lengths.map(|n| u32::try_from(n).expect("short").to_le_bytes()).concat());
        data.extend([*key, *value].concat());
    }
    [heads, data].concat()
}

fn branch(elements: &[(&[u8], u64)]) -> Vec<u8> {
    let mut heads = Vec::new();
    let mut data = Vec::new();
    for (index, (key, page)) in elements.iter().enumerate() {
        let position = (elements.len() - index) * ELEMENT_BYTES + data.len();
        heads.extend(
            [position, key.len()].map(|n| u32::try_from(n).expect("short").to_le_bytes()).concat(),
        );
        heads.extend(page.to_le_bytes());
        data.extend(*key);
    }
    [heads, data].concat()
}

/// A bucket whose root is on another page.
fn bucket(root: u64) -> Vec<u8> {
    [root.to_le_bytes(), [0; 8]].concat()
}

/// A bucket whose root page is in the value.
fn inline(elements: &[(&[u8], &[u8])]) -> Vec<u8> {
    [bucket(0), page(0, KIND_LEAF, elements.len(), &leaf(0, elements))].concat()
}

/// Buckets `inline`, and `tree` with keys `a` to `f` on three leaves below a branch.
fn example(page_bytes: usize) -> Vec<u8> {
    let mut builder = DatabaseBuilder::new(page_bytes);
    let long = vec![b'x'; 3 * page_bytes];
    let pages = [
        builder.leaf(&[(b"a", b"1"), (b"b", b"")]),
        builder.leaf(&[(b"c", &long)]),
        builder.leaf(&[(b"d", b"4"), (b"e", b"5"), (b"f", b"6")]),
    ];
    let tree = builder.branch(&[(b"a", pages[0]), (b"c", pages[1]), (b"d", pages[2])]);
    let tree = bucket(tree);
    let inline = inline(&[(b"k", b"v")]);
    let elements: [(&[u8], &[u8]); 2] = [(b"inline", &inline), (b"tree", &tree)];
    let root = builder.page(KIND_LEAF, 2, &leaf(FLAG_BUCKET, &elements));
    builder.finish(root)
}

fn keys(entries: Entries<'_>) -> Result<String, EtcdFileError> {
    entries.map(|entry| Ok(entry?.0.escape_ascii().to_string())).collect()
}

/// Reads all entries, and returns their number.
fn read_all(bytes: Vec<u8>) -> Result<usize, EtcdFileError> {
    let database = Database::from_bytes(bytes)?;
    let mut entries = 0;
    for bucket in database.buckets() {
        for entry in bucket?.1.entries() {
            entry?;
            entries += 1;
        }
    }
    Ok(entries)
}

#[test]
fn keys_are_found_with_every_page_size() {
    for page_bytes in [512, 1024, 4096, 65536] {
        let database = Database::from_bytes(example(page_bytes)).expect("a database");
        let names = database.buckets().map(|bucket| bucket.expect("a bucket").0);
        assert_eq!(names.collect::<Vec<_>>(), [&b"inline"[..], b"tree"]);
        assert!(database.bucket(b"other").expect("sound").is_none());
        let inline = database.bucket(b"inline").expect("sound").expect("there");
        assert_eq!(inline.get(b"k").expect("sound"), Some(&b"v"[..]));
        let tree = database.bucket(b"tree").expect("sound").expect("there");
        assert_eq!(keys(tree.entries()).expect("sound"), "abcdef");
        for (from, expected) in [
            ("a", "abcdef"),
            ("bb", "cdef"),
            ("c", "cdef"),
            ("cc", "def"),
            ("f", "f"),
            ("g", ""),
            ("", "abcdef"),
        ] {
            assert_eq!(
                keys(tree.entries_from(from.as_bytes())).expect("sound"),
                expected,
                "{from}"
            );
        }
        assert_eq!(tree.get(b"b").expect("sound"), Some(&b""[..]));
        assert_eq!(tree.get(b"c").expect("sound").map(<[u8]>::len), Some(3 * page_bytes));
        assert_eq!(tree.get(b"cc").expect("sound"), None);
    }
}

#[test]
fn the_newer_valid_meta_page_counts() {
    let mut bytes = example(4096);
    assert_eq!(read_all(bytes.clone()).expect("page 1 is newer"), 7);
    // Without page 0, page 1 is found by its size.
    bytes[20] ^= 1;
    assert_eq!(read_all(bytes.clone()).expect("page 1 is valid"), 7);
    bytes[4096 + 20] ^= 1;
    let error = read_all(bytes).expect_err("no valid meta page");
    assert!(matches!(error, EtcdFileError::NotEtcd(_)), "{error}");
    // Without page 1, the older root counts, which does not exist here.
    let mut bytes = example(4096);
    bytes[4096 + 20] ^= 1;
    let error = read_all(bytes).expect_err("the older root");
    assert_eq!(error.to_string(), "damaged: page 99: out of range: the database has 10 pages");
}

#[test]
fn unknown_and_short_files_are_refused() {
    let error = read_all(Vec::new()).expect_err("empty").to_string();
    assert_eq!(error, "not an etcd database: the file is empty");
    let text = b"a text file\n".repeat(1000);
    assert!(matches!(read_all(text), Err(EtcdFileError::NotEtcd(_))));
    let whole = example(4096);
    for length in (4096 * 2..whole.len()).step_by(511) {
        let error = read_all(whole[..length].to_vec()).expect_err("cut short");
        assert!(matches!(error, EtcdFileError::CutShort { expected: 40960, .. }), "{error}");
    }
}

#[test]
fn cycles_and_shared_pages_end_in_errors() {
    // A branch that is its own child, one that has a leaf twice, and one that has an empty leaf.
    let cycle = |builder: &mut DatabaseBuilder| builder.branch(&[(b"a", 2)]);
    let twice = |builder: &mut DatabaseBuilder| {
        let leaf = builder.leaf(&[(b"a", b"")]);
        builder.branch(&[(b"a", leaf), (b"a", leaf)])
    };
    let empty = |builder: &mut DatabaseBuilder| {
        let leaf = builder.leaf(&[]);
        builder.branch(&[(b"a", leaf)])
    };
    type Make = dyn Fn(&mut DatabaseBuilder) -> u64;
    for (make, expected) in [
        (&cycle as &Make, "page 2: below 64 others"),
        (&twice, "page 2: keys on the wrong side of those in branch 3"),
        (&empty, "page 2: without elements, below a branch"),
    ] {
        let mut builder = DatabaseBuilder::new(512);
        let tree = bucket(make(&mut builder));
        let root = builder.page(KIND_LEAF, 1, &leaf(FLAG_BUCKET, &[(b"tree", &tree)]));
        let error = read_all(builder.finish(root)).expect_err("refused").to_string();
        assert_eq!(error, format!("damaged: {expected}"));
    }
}

#[test]
fn changed_bytes_cause_no_panic_and_no_endless_loop() {
    let whole = example(512);
    for position in 0..whole.len() {
        for changed in [0, 1, 0x7F, 0x80, 0xFF] {
            let mut bytes = whole.clone();
            bytes[position] = changed;
            if let Ok(entries) = read_all(bytes) {
                assert!(
                    entries <= 7,
                    "{entries} entries with byte {position} changed to {changed}"
                );
            }
        }
    }
}
