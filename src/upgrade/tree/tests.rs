//! Compares the tables and examples of `FORMAT.md` with the code.

use futures_lite::future::block_on;
use urd_wal::disk::memory::MemoryDisk;

use crate::tree::cell::{
    BRANCH_CELL_HEADER_BYTES, CHILD_AT, CellKey, CellValue, FLAG_KEY_OVERFLOWS, FLAG_LIVE_KEY,
    FLAG_VALUE_OVERFLOWS, KEY_LEN_AT, KEY_PREFIX_BYTES, LEAF_CELL_HEADER_BYTES, OVERFLOW_REF_BYTES,
    OverflowRef, VALUE_LEN_AT,
};
use crate::tree::file::{
    MAGIC, META_COMMIT_AT, META_DEPTH_AT, META_END_AT, META_FORMAT_AT, META_FREE_AT, META_INDEX_AT,
    META_MAGIC_AT, META_NUMBER_AT, META_PAGE_BYTES_AT, META_PAGES, META_RECORDS_AT, META_ROOT_AT,
    META_TERM_AT, NEWEST_FORMAT,
};
use crate::tree::layout::{
    FIRST_PAGE, PAGE_BYTES, TRAILER_BYTES, TRAILER_CRC_AT, TRAILER_PAGE_AT, verify_trailer,
};
use crate::tree::map::{OVERFLOW_COMMIT_AT, OVERFLOW_HEADER_BYTES, OVERFLOW_LEN_AT};
use crate::tree::open::open;
use crate::tree::page::{
    BODY_BYTES, CELL_BYTES_MAX, CELL_COUNT_AT, COMMIT_AT, COMMON_BYTES_MAX, HEADER_BYTES,
    HEAP_START_AT, HOLES_AT, KIND_AT, KIND_BRANCH, KIND_LEAF, KIND_OVERFLOW, PREFIX_LEN_AT,
    SLOT_BYTES, SLOT_HEAD_AT, SLOT_OFFSET_AT, TreeNode, USABLE_BYTES,
};
use crate::tree::page_id::PageId;
use crate::tree::{stream, untrusted};

const FORMAT: &str = include_str!("../FORMAT.md");
const SAMPLE: &[u8] = include_bytes!("../samples/long-keys.tree");
/// The root of [`SAMPLE`], a branch.
const ROOT: usize = 42;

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
            (HOLES_AT + 2, "counted records in the page, or beneath it"),
            (COMMIT_AT, "version that wrote the page"),
            (COMMIT_AT + 8, "where cells were inserted recently"),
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
            (CHILD_AT + 8, "counted records beneath the child"),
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
            (TRAILER_PAGE_AT + 8, "zero"),
            (TRAILER_CRC_AT, "CRC-32 (IEEE) of all bytes of the page, or run, before this field"),
        ],
        TRAILER_BYTES,
    );
    assert_eq!((MAGIC, NEWEST_FORMAT, META_PAGES), (*b"urd-tree", 3, 2));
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
            (stream::RECORDS_AT + 8, "approximate number of pages that follow"),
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
    assert_documented(&format!("number, from 0 on, in {} bytes", stream::CHUNK_NUMBER_BYTES));
}

#[test]
fn a_page_is_valid_only_in_its_place() {
    let mut page = SAMPLE[ROOT * PAGE_BYTES..][..PAGE_BYTES].to_vec();
    let id = PageId(ROOT as u64);
    assert_eq!(verify_trailer(id, &page), Ok(()));
    assert_eq!(verify_trailer(PageId(43), &page).unwrap_err().found, "page 42");
    for at in 0..page.len() {
        page[at] ^= 0x10;
        assert!(verify_trailer(id, &page).is_err(), "a flipped bit at {at}");
        page[at] ^= 0x10;
    }
}

#[test]
fn a_branch_without_cells_is_damage() {
    let mut file = SAMPLE.to_vec();
    let page = &mut file[ROOT * PAGE_BYTES..][..PAGE_BYTES];
    page[CELL_COUNT_AT..][..2].fill(0);
    page[HEAP_START_AT..][..2].copy_from_slice(&(BODY_BYTES as u16).to_le_bytes());
    let (covered, checksum) = page.split_at_mut(BODY_BYTES + TRAILER_CRC_AT);
    checksum.copy_from_slice(&crc32fast::hash(covered).to_le_bytes());
    let disk = MemoryDisk::new(512);
    disk.put("tree", file);
    let tree = block_on(open(&disk, "tree", &mut Vec::new())).unwrap().unwrap();
    assert_eq!(tree.verify().unwrap_err().expected, "a branch with cells");
}

/// The page that the example `number` shows, by lines with an offset and hexadecimal bytes.
fn example(number: usize) -> Box<TreeNode> {
    let mut body = [0; BODY_BYTES];
    for line in FORMAT.split("```\n").nth(2 * number + 1).unwrap().lines() {
        let (offset, bytes) = line.trim().split_once("  ").unwrap();
        for (at, byte) in (offset.parse::<usize>().unwrap()..).zip(bytes.split(' ')) {
            body[at] = u8::from_str_radix(byte, 16).unwrap();
        }
    }
    untrusted::validate_node(FIRST_PAGE, &body).unwrap()
}

#[test]
fn example_leaf() {
    let leaf = example(0);
    let records = (0..leaf.cell_count()).map(|index| leaf.record(index));
    assert!(records.map(|cell| (cell.key, cell.value)).eq([
        (CellKey::Inline(b"kv/a"), CellValue::Inline(b"1")),
        (CellKey::Inline(b"kv/bcdef"), CellValue::Inline(b"22")),
        (CellKey::Inline(b"kv/c"), CellValue::Overflow(OverflowRef { page: PageId(77) })),
    ]));
}

#[test]
fn example_branch() {
    let branch = example(1);
    let children = (0..branch.cell_count()).map(|index| (branch.key(index), branch.child(index)));
    assert!(
        children.eq([(CellKey::Inline(b""), PageId(5)), (CellKey::Inline(b"kv/m"), PageId(6))])
    );
}

#[test]
fn a_separator_ends_within_its_page() {
    let branch = example(1);
    let mut body = *branch.body();
    // The first cell is at the end of the page.
    body[branch.cell_offset(0) + KEY_LEN_AT] = 1;
    let damage = untrusted::validate_node(FIRST_PAGE, &body).err().expect("one byte too long");
    assert_eq!(damage.expected, "a child within the page");
}
