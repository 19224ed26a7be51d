//! Compares the tables, examples and rules of `FORMAT.md` with the code.

use crate::meta::Stamp;
use crate::tree::assemble::{Assembly, OVERFLOW_BYTES_MAX};
use crate::tree::build::{Build, Piece};
use crate::tree::cell::{
    BRANCH_CELL_HEADER_BYTES, BranchCell, CHILD_AT, CHILD_LIVE_KEYS_AT, CellKey, CellValue,
    FLAG_KEY_OVERFLOWS, FLAG_LIVE_KEY, FLAG_VALUE_OVERFLOWS, KEY_LEN_AT, KEY_PREFIX_BYTES,
    LEAF_CELL_HEADER_BYTES, LeafCell, OVERFLOW_REF_BYTES, OverflowRef, VALUE_LEN_AT,
};
use crate::tree::export::Export;
use crate::tree::file::{
    MAGIC, META_COMMIT_AT, META_DEPTH_AT, META_END_AT, META_FORMAT_AT, META_FREE_AT, META_INDEX_AT,
    META_MAGIC_AT, META_NUMBER_AT, META_PAGE_BYTES_AT, META_PAGES, META_RECORDS_AT, META_ROOT_AT,
    META_TERM_AT, MetaPage, TreeFormat,
};
use crate::tree::layout::FIRST_PAGE;
use crate::tree::layout::{
    PAGE_BYTES, TRAILER_BYTES, TRAILER_CRC_AT, TRAILER_PAGE_AT, TRAILER_ZERO_AT, verify_trailer,
    write_trailer,
};
use crate::tree::map::Map;
use crate::tree::open::Tree;
use crate::tree::overflow::{
    OVERFLOW_COMMIT_AT, OVERFLOW_HEADER_BYTES, OVERFLOW_LEN_AT, write_overflow_pages,
};
use crate::tree::page::{
    BODY_BYTES, BRANCH_KEY_BYTES_MAX, CELL_BYTES_MAX, CELL_COUNT_AT, COMMIT_AT, COMMON_BYTES_MAX,
    HEADER_BYTES, HEAP_START_AT, HOLES_AT, KIND_AT, KIND_BRANCH, KIND_LEAF, KIND_OVERFLOW,
    LEAF_KEY_BYTES_MAX, LIVE_KEYS_AT, PREFIX_LEN_AT, PageKind, SLOT_BYTES, SLOT_HEAD_AT,
    SLOT_OFFSET_AT, SPLIT_HINT_AT, TreeNode, USABLE_BYTES,
};
use crate::tree::page_id::PageId;
use crate::tree::{stream, untrusted};

const FORMAT: &str = include_str!("FORMAT.md");

fn assert_documented(part: &str) {
    assert!(FORMAT.contains(part), "FORMAT.md should have:\n{part}");
}

/// A table of fields: each is from its offset up to the next one's.
fn assert_fields(fields: &[(usize, &str)], end: usize) {
    let mut table = "| offset | size | field |\n|---:|---:|---|\n".to_owned();
    for (index, (at, name)) in fields.iter().enumerate() {
        let next = fields.get(index + 1).map_or(end, |(at, _)| *at);
        table += &format!("| {at} | {} | {name} |\n", next - at);
    }
    assert_documented(&table);
}

#[test]
fn sizes() {
    for (what, value) in [
        ("page in a file", PAGE_BYTES),
        ("trailer, in a file only", TRAILER_BYTES),
        ("body, in memory and in a file", BODY_BYTES),
        ("header", HEADER_BYTES),
        ("slots and cells", USABLE_BYTES),
        ("longest cell", CELL_BYTES_MAX),
        ("longest key of a record in its cell", LEAF_KEY_BYTES_MAX),
        ("longest separator in its cell", BRANCH_KEY_BYTES_MAX),
        ("prefix of a longer key in its cell", KEY_PREFIX_BYTES),
        ("longest common prefix used", COMMON_BYTES_MAX),
    ] {
        assert_documented(&format!("| {what} | {value} |\n"));
    }
    assert_documented(&format!("first page that is not a meta page is {FIRST_PAGE}"));
}

#[test]
fn fields_of_leaves_and_branches() {
    assert_fields(
        &[
            (KIND_AT, "kind: 1 leaf, 2 branch"),
            (PREFIX_LEN_AT, "length of the common prefix"),
            (CELL_COUNT_AT, "number of cells"),
            (HEAP_START_AT, "offset of the lowest cell or hole"),
            (HOLES_AT, "bytes in holes between cells"),
            (LIVE_KEYS_AT, "counted records in the page, or beneath it"),
            (COMMIT_AT, "version that wrote the page"),
            (SPLIT_HINT_AT, "where cells were inserted recently"),
        ],
        HEADER_BYTES,
    );
    assert_eq!((KIND_LEAF, KIND_BRANCH, KIND_OVERFLOW), (1, 2, 3));
    assert_fields(&[(SLOT_HEAD_AT, "head"), (SLOT_OFFSET_AT, "offset of the cell")], SLOT_BYTES);
}

#[test]
fn fields_of_cells() {
    assert_eq!((FLAG_LIVE_KEY, FLAG_KEY_OVERFLOWS, FLAG_VALUE_OVERFLOWS), (1, 2, 4));
    assert_fields(
        &[
            (0, "flags"),
            (KEY_LEN_AT, "length of the key part"),
            (VALUE_LEN_AT, "length of the value part"),
        ],
        LEAF_CELL_HEADER_BYTES,
    );
    assert_fields(
        &[
            (0, "flags"),
            (KEY_LEN_AT, "length of the key part"),
            (CHILD_AT, "child page"),
            (CHILD_LIVE_KEYS_AT, "counted records beneath the child"),
        ],
        BRANCH_CELL_HEADER_BYTES,
    );
    assert_fields(&[(0, "first page of the run"), (8, "bytes of data in it")], OVERFLOW_REF_BYTES);
}

#[test]
fn fields_of_runs() {
    assert_fields(
        &[
            (KIND_AT, "kind: 3"),
            (1, "zero"),
            (OVERFLOW_LEN_AT, "bytes of data"),
            (OVERFLOW_COMMIT_AT, "version that wrote the run"),
        ],
        OVERFLOW_HEADER_BYTES,
    );
}

#[test]
fn fields_of_the_file() {
    assert_fields(
        &[
            (TRAILER_PAGE_AT, "number of the page, of a run's first page"),
            (TRAILER_ZERO_AT, "zero"),
            (TRAILER_CRC_AT, "CRC-32 (IEEE) of all bytes of the page, or run, before this field"),
        ],
        TRAILER_BYTES,
    );
    assert_eq!((MAGIC, TreeFormat::NEWEST, META_PAGES), (*b"urd-tree", TreeFormat::V3, 2));
    assert_fields(
        &[
            (META_MAGIC_AT, "`urd-tree`"),
            (META_FORMAT_AT, "format: 1, 2 or 3"),
            (META_PAGE_BYTES_AT, "bytes of a page"),
            (META_NUMBER_AT, "number of the checkpoint, from 1 on"),
            (META_COMMIT_AT, "version (publication) of the tree"),
            (META_ROOT_AT, "root page"),
            (META_DEPTH_AT, "pages from the root to a leaf"),
            (META_RECORDS_AT, "records"),
            (META_END_AT, "pages up to the last one in use"),
            (META_FREE_AT, "first page of the set of free pages"),
            (META_INDEX_AT, "raft index of the last entry applied"),
            (META_TERM_AT, "its term"),
        ],
        META_TERM_AT + 8,
    );
}

#[test]
fn fields_of_a_stream() {
    assert_eq!((stream::MAGIC, stream::FORMAT), (*b"urd-copy", 1));
    assert_fields(
        &[
            (stream::MAGIC_AT, "`urd-copy`"),
            (stream::FORMAT_AT, "version of the stream: 1"),
            (stream::PAGE_FORMAT_AT, "format, as in a meta page"),
            (stream::PAGE_BYTES_AT, "bytes of a page"),
            (stream::PAGE_BYTES_AT + 4, "zero"),
            (stream::COMMIT_AT, "version (publication) of the tree"),
            (stream::ROOT_AT, "root page"),
            (stream::DEPTH_AT, "pages from the root to a leaf"),
            (stream::RECORDS_AT, "records"),
            (stream::PAGES_AT, "approximate number of pages that follow"),
            (stream::INDEX_AT, "raft index of the last entry applied"),
            (stream::TERM_AT, "its term"),
            (stream::CRC_AT, "CRC-32 (IEEE) of all bytes before"),
        ],
        stream::HEADER_BYTES,
    );
    assert_eq!(stream::END_MAGIC, *b"urd-done");
    assert_fields(
        &[
            (stream::END_MAGIC_AT, "`urd-done`"),
            (stream::END_PAGES_AT, "pages"),
            (stream::END_CRC_AT, "CRC-32 (IEEE) of the whole stream before this field"),
        ],
        stream::END_BYTES,
    );
    assert_documented(&format!("chunks of up to {} bytes", stream::CHUNK_BYTES));
    assert_documented(&format!("number, from 0 on, in {} bytes", stream::CHUNK_NUMBER_BYTES));
    assert_documented(&format!("up to {OVERFLOW_BYTES_MAX} bytes of data"));
}

#[test]
fn a_page_is_valid_only_in_its_place() {
    let mut page = vec![7; 2 * PAGE_BYTES];
    write_trailer(PageId(300), &mut page);
    assert_eq!(verify_trailer(PageId(300), &page), Ok(()));
    assert_eq!(verify_trailer(PageId(301), &page).unwrap_err().found, "page 300");
    for at in 0..page.len() {
        page[at] ^= 0x10;
        assert!(verify_trailer(PageId(300), &page).is_err(), "a flipped bit at {at}");
        page[at] ^= 0x10;
    }
}

/// A branch whose children are the pages 5 and 6.
fn branch_of_two() -> TreeNode {
    let mut branch = TreeNode::new(PageKind::Branch, 9);
    branch.push_child(&BranchCell { key: CellKey::EMPTY, child: PageId(5), live_keys: 10 });
    branch.push_child(&BranchCell {
        key: CellKey::Inline(b"kv/m"),
        child: PageId(6),
        live_keys: 7,
    });
    branch
}

#[test]
fn a_separator_ends_within_its_page() {
    let branch = branch_of_two();
    let mut body = *branch.body();
    assert!(untrusted::validate_node(FIRST_PAGE, &body).is_ok());
    // The first cell is at the end of the page.
    body[branch.cell_offset(0) + KEY_LEN_AT] = 1;
    let damage = untrusted::validate_node(FIRST_PAGE, &body).err().expect("one byte too long");
    assert_eq!(damage.expected, "a child within the page");
}

#[test]
fn only_the_root_may_be_an_empty_leaf() {
    let receive = |pages: &[(PageId, &TreeNode)]| {
        let header = stream::Header {
            format: TreeFormat::V1,
            commit_number: 9,
            root: pages[0].0,
            depth: pages.len() as u64,
            records: 0,
            pages: 0,
            stamp: Stamp::default(),
        };
        let mut chunk = vec![0; stream::CHUNK_NUMBER_BYTES];
        chunk.extend(header.encode());
        for (id, node) in pages {
            node.write(*id, &mut chunk);
        }
        Assembly::default().add_chunk(&chunk)
    };
    let empty = TreeNode::new(PageKind::Leaf, 9);
    receive(&[(PageId(5), &empty)]).unwrap();
    let error = receive(&[(PageId(7), &branch_of_two()), (PageId(5), &empty)]).unwrap_err();
    assert!(error.to_string().contains("page 5: expected 1 cells or more"), "{error}");
}

#[test]
fn a_branch_without_cells_is_damage() {
    let mut file = vec![0; FIRST_PAGE.0 as usize * PAGE_BYTES];
    TreeNode::new(PageKind::Branch, 9).write(FIRST_PAGE, &mut file);
    let map = Map::loaded("tree".to_owned(), file);
    let meta = MetaPage {
        format: TreeFormat::V1,
        checkpoint_number: 1,
        commit_number: 9,
        root: FIRST_PAGE,
        depth: 2,
        records: 0,
        end_page: map.end(),
        free_bitmap: map.end(),
        stamp: Stamp::default(),
    };
    let tree = Tree { map, meta };
    assert_eq!(tree.verify().unwrap_err().expected, "a branch with cells");
}

fn file_of(pieces: impl IntoIterator<Item = Piece>) -> Vec<u8> {
    let mut file = Vec::new();
    for (offset, bytes) in pieces {
        let range = offset as usize..offset as usize + bytes.len();
        file.resize(file.len().max(range.end), 0);
        file[range].copy_from_slice(&bytes);
    }
    file
}

#[test]
fn a_deep_tree_is_built_sent_and_received() {
    // Separators that fill a branch soon, separators in overflow pages, and keys in overflow pages.
    for (key_bytes, depth) in [(250, 4), (300, 3), (1100, 3)] {
        let key = |number: usize| format!("{number:0key_bytes$}").into_bytes();
        let value = |number: usize| vec![7; if number.is_multiple_of(50) { 5000 } else { 1700 }];
        let records: Vec<_> = (0..1000).map(|number| (key(number), value(number))).collect();
        let mut build = Build::default();
        for (key, value) in &records {
            build.add(key, value, value.len() < 5000);
        }
        let file = file_of(build.finish(Stamp::default(), TreeFormat::V2));
        let map = Map::loaded("tree".to_owned(), file.clone());
        let meta = MetaPage::decode(PageId(1), map.meta_page(PageId(1)).unwrap()).unwrap();
        let tree = Tree { map, meta };
        assert_eq!((tree.verify(), meta.depth), (Ok(()), depth), "keys of {key_bytes} bytes");
        assert!(
            tree.records_from(&[]).eq(records.iter().map(|(key, value)| (&key[..], &value[..])))
        );

        let mut export = Export::new(tree).in_chunks_of(3000);
        let mut assembly = Assembly::default();
        let mut pieces = Vec::new();
        while let Some(chunk) = export.next_chunk().unwrap() {
            pieces.push(assembly.add_chunk(&chunk).unwrap());
        }
        pieces.extend(assembly.finish().unwrap());
        assert!(file_of(pieces) == file, "keys of {key_bytes} bytes");
    }
}

/// The parts of a page that are not zero, as offset and hexadecimal bytes.
fn dump(bytes: &[u8], parts: &[(usize, usize)]) -> String {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!(" {byte:02x}")).collect::<String>();
    parts.iter().map(|&(from, to)| format!("{from:>5} {}\n", hex(&bytes[from..to]))).collect()
}

#[test]
fn example_leaf() {
    let mut leaf = TreeNode::new(PageKind::Leaf, 9);
    let run = OverflowRef { page: PageId(77), len: 5000 };
    let records = [
        ("kv/a", true, CellValue::Inline(b"1")),
        ("kv/bcdef", false, CellValue::Inline(b"22")),
        ("kv/c", true, CellValue::Overflow(run)),
    ];
    for (key, is_live_key, value) in records {
        let key = CellKey::Inline(key.as_bytes());
        leaf.push_record(&LeafCell { is_live_key, key, value });
    }
    let start = leaf.heap_start();
    let parts = [(0, 8), (8, 26), (26, 32), (32, 38), (38, 44), (start, start + 21)];
    let parts = [&parts[..], &[(start + 21, start + 36), (start + 36, BODY_BYTES)]].concat();
    assert_documented(&dump(leaf.body(), &parts));
}

#[test]
fn example_branch() {
    let branch = branch_of_two();
    let start = branch.heap_start();
    let parts =
        [(0, 8), (8, 26), (26, 32), (32, 38), (start, start + 23), (start + 23, BODY_BYTES)];
    assert_documented(&dump(branch.body(), &parts));
}

#[test]
fn example_run() {
    let mut bytes = Vec::new();
    write_overflow_pages(b"long", 9, FIRST_PAGE, &mut bytes);
    assert_documented(&dump(&bytes, &[(0, 8), (8, 16), (16, 20)]));
}
