//! Checks that the bytes of a page can be read safely, if another process may have written them.
//!
//! All other code trusts a page's offsets and lengths; wrong ones would end the process. A checksum
//! does not help against a forger who computes one. So each page passes [`validate_node`] first.
//!
//! This module checks each page alone. `verify` checks how the pages fit together.

use super::cell::{
    BRANCH_CELL_HEADER_BYTES, FLAG_KEY_OVERFLOWS, FLAG_LIVE_KEY, FLAG_VALUE_OVERFLOWS, KEY_LEN_AT,
    KEY_PREFIX_BYTES, LEAF_CELL_HEADER_BYTES, OVERFLOW_REF_BYTES, VALUE_LEN_AT,
};
use super::damage::{TreeDamage, ensure, quote_key};
use super::layout::u16_at;
use super::page::{
    BODY_BYTES, CELL_BYTES_MAX, CELL_COUNT_AT, COMMON_BYTES_MAX, HEADER_BYTES, HEAP_START_AT,
    HOLES_AT, Head, KIND_AT, KIND_BRANCH, KIND_LEAF, PREFIX_LEN_AT, SLOT_BYTES, SLOT_OFFSET_AT,
    TreeNode, USABLE_BYTES,
};
use super::page_id::PageId;

/// Validates the leaf or branch in `body`, without looking at other pages. `page` is its id, for
/// error messages.
pub(super) fn validate_node(
    page: PageId,
    body: &[u8; BODY_BYTES],
) -> Result<Box<TreeNode>, TreeDamage> {
    let kind = body[KIND_AT];
    ensure!(
        [KIND_LEAF, KIND_BRANCH].contains(&kind),
        page,
        expected = "a leaf or a branch",
        found = kind
    );
    let prefix_len = usize::from(body[PREFIX_LEN_AT]);
    ensure!(
        prefix_len <= COMMON_BYTES_MAX,
        page,
        expected = format!("a common prefix up to {COMMON_BYTES_MAX}"),
        found = prefix_len
    );
    let cell_count = u16_at(body, CELL_COUNT_AT);
    let heap_start = u16_at(body, HEAP_START_AT);
    let slots_end = HEADER_BYTES + cell_count * SLOT_BYTES;
    ensure!(
        slots_end <= BODY_BYTES,
        page,
        expected = "slots within the page",
        found = format!("{cell_count} cells")
    );
    ensure!(
        (slots_end..=BODY_BYTES).contains(&heap_start),
        page,
        expected = format!("cells from {slots_end} on, up to {BODY_BYTES}"),
        found = heap_start
    );
    let gap_bytes = heap_start - slots_end;
    let hole_bytes = u16_at(body, HOLES_AT);
    ensure!(
        gap_bytes + hole_bytes <= USABLE_BYTES,
        page,
        expected = "holes within the page",
        found = hole_bytes
    );
    for cell in 0..cell_count {
        let offset = u16_at(body, HEADER_BYTES + cell * SLOT_BYTES + SLOT_OFFSET_AT);
        ensure!(
            (heap_start..=BODY_BYTES).contains(&offset),
            page,
            expected = format!("a cell from {heap_start} on, up to {BODY_BYTES}"),
            found = offset
        );
        let bytes = &body[offset..];
        if kind == KIND_LEAF {
            check_leaf_cell(page, bytes)?
        } else {
            check_branch_cell(page, bytes)?
        }
    }
    let node = Box::new(TreeNode::from_body(*body));
    check_layout(page, &node)?;
    check_key_prefix_and_slots(page, &node)?;
    Ok(node)
}

/// `bytes` runs from the cell to the end of the page.
fn check_leaf_cell(page: PageId, bytes: &[u8]) -> Result<(), TreeDamage> {
    ensure!(
        bytes.len() >= LEAF_CELL_HEADER_BYTES,
        page,
        expected = "a record",
        found = "the end of the page"
    );
    let flags = bytes[0];
    let value_len = u16_at(bytes, VALUE_LEN_AT);
    let known_flags = FLAG_LIVE_KEY | FLAG_KEY_OVERFLOWS | FLAG_VALUE_OVERFLOWS;
    ensure!(flags & !known_flags == 0, page, expected = "a record's flags", found = flags);
    let value_overflows = flags & FLAG_VALUE_OVERFLOWS != 0;
    ensure!(
        !value_overflows || value_len == OVERFLOW_REF_BYTES,
        page,
        expected = "a run reference",
        found = value_len
    );
    let key_len = checked_key_len(page, bytes)?;
    let end = LEAF_CELL_HEADER_BYTES + key_len + value_len;
    ensure!(end <= bytes.len(), page, expected = "a record within the page", found = end);
    Ok(())
}

/// `bytes` runs from the cell to the end of the page.
fn check_branch_cell(page: PageId, bytes: &[u8]) -> Result<(), TreeDamage> {
    ensure!(
        bytes.len() >= BRANCH_CELL_HEADER_BYTES,
        page,
        expected = "a child",
        found = "the end of the page"
    );
    ensure!(
        bytes[0] & !FLAG_KEY_OVERFLOWS == 0,
        page,
        expected = "a child's flags",
        found = bytes[0]
    );
    let end = BRANCH_CELL_HEADER_BYTES + checked_key_len(page, bytes)?;
    ensure!(end <= bytes.len(), page, expected = "a child within the page", found = end);
    Ok(())
}

/// The length of the cell's key part, which is fixed for a key that overflows.
fn checked_key_len(page: PageId, cell: &[u8]) -> Result<usize, TreeDamage> {
    const LONG_KEY_CELL_BYTES: usize = KEY_PREFIX_BYTES + OVERFLOW_REF_BYTES;
    let key_overflows = cell[0] & FLAG_KEY_OVERFLOWS != 0;
    let len = u16_at(cell, KEY_LEN_AT);
    ensure!(
        !key_overflows || len == LONG_KEY_CELL_BYTES,
        page,
        expected = format!("a key part of {LONG_KEY_CELL_BYTES} bytes"),
        found = len
    );
    Ok(len)
}

/// Checks that each key begins with the page's common prefix, and that its slot has the right head.
fn check_key_prefix_and_slots(id: PageId, node: &TreeNode) -> Result<(), TreeDamage> {
    let prefix_len = node.common_prefix_len();
    let first_index = node.first_keyed_cell();
    for index in first_index..node.cell_count() {
        let key = node.key(index).inline_bytes();
        let first_key = node.key(first_index).inline_bytes();
        let has_prefix = key.len() >= prefix_len && key[..prefix_len] == first_key[..prefix_len];
        ensure!(
            has_prefix,
            id,
            expected = format!("{prefix_len} first bytes as {}", quote_key(first_key)),
            found = quote_key(key)
        );
        let expected = Head::new(key, prefix_len);
        let found = node.head(index);
        ensure!(
            found == expected,
            id,
            expected = format!("{expected:?}"),
            found = format!("{found:?}")
        );
    }
    Ok(())
}

/// Checks that the cells do not overlap, and add up to the header's count of used bytes.
fn check_layout(id: PageId, node: &TreeNode) -> Result<(), TreeDamage> {
    let mut cells: Vec<(usize, usize)> = (0..node.cell_count())
        .map(|index| (node.cell_offset(index), node.cell_len(index)))
        .collect();
    let used_bytes: usize = cells.iter().map(|(_, len)| len + SLOT_BYTES).sum();
    ensure!(
        used_bytes == node.used_bytes(),
        id,
        expected = format!("{used_bytes} bytes in use"),
        found = node.used_bytes()
    );
    ensure!(
        used_bytes <= USABLE_BYTES,
        id,
        expected = format!("up to {USABLE_BYTES} bytes in use"),
        found = used_bytes
    );
    cells.sort_unstable();
    let mut previous_end = node.heap_start();
    for (offset, len) in cells {
        ensure!(
            offset >= previous_end,
            id,
            expected = format!("a cell at {previous_end} or later"),
            found = offset
        );
        ensure!(
            len <= CELL_BYTES_MAX,
            id,
            expected = format!("a cell up to {CELL_BYTES_MAX} bytes"),
            found = len
        );
        previous_end = offset + len;
    }
    ensure!(
        previous_end <= node.body().len(),
        id,
        expected = "cells within the page",
        found = format!("one up to {previous_end}")
    );
    Ok(())
}
