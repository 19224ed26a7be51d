//! Checks that the bytes of a page can be read safely, if another process may have written them.
//!
//! All other code trusts a page's offsets and lengths; wrong ones would end the process. A checksum does not help against a
//! sender that computes one. So pages of a stream pass [`node`] first, and so do pages of a file that is searched for
//! damage (`verify`).
//!
//! This module checks each page alone. `assemble` checks how keys and pages fit together.

use super::cell::{
    BRANCH_HEAD_BYTES, FLAG_COUNTED, FLAG_KEY_IN_RUN, FLAG_VALUE_IN_RUN, KEY_LEN_AT,
    KEY_PREFIX_BYTES, LEAF_HEAD_BYTES, RUN_REF_BYTES, VALUE_LEN_AT,
};
use super::damage::{Damage, ensure, show};
use super::layout::u16_at;
use super::page::{
    BODY_BYTES, CELL_BYTES_MAX, CELLS_AT, COMMON_AT, COMMON_BYTES_MAX, HEADER_BYTES, HEAP_START_AT,
    HOLES_AT, Head, KIND_AT, KIND_BRANCH, KIND_LEAF, Kind, Node, SLOT_BYTES, SLOT_OFFSET_AT,
    USABLE_BYTES,
};
use super::page_id::PageId;

/// Validates the leaf or branch in `body`, without looking at other pages. `page` is its id, for error messages.
pub(super) fn node(page: PageId, body: &[u8; BODY_BYTES]) -> Result<Box<Node>, Damage> {
    let kind = body[KIND_AT];
    ensure!([KIND_LEAF, KIND_BRANCH].contains(&kind), page, "a leaf or a branch", kind);
    let common = usize::from(body[COMMON_AT]);
    ensure!(
        common <= COMMON_BYTES_MAX,
        page,
        format!("a common prefix up to {COMMON_BYTES_MAX}"),
        common
    );
    let cells = u16_at(body, CELLS_AT);
    let start = u16_at(body, HEAP_START_AT);
    let slots_end = HEADER_BYTES + cells * SLOT_BYTES;
    ensure!(slots_end <= BODY_BYTES, page, "slots within the page", format!("{cells} cells"));
    ensure!(
        (slots_end..=BODY_BYTES).contains(&start),
        page,
        format!("cells from {slots_end} on, up to {BODY_BYTES}"),
        start
    );
    let gap = start - slots_end;
    let holes = u16_at(body, HOLES_AT);
    ensure!(gap + holes <= USABLE_BYTES, page, "holes within the page", holes);
    for cell in 0..cells {
        let at = u16_at(body, HEADER_BYTES + cell * SLOT_BYTES + SLOT_OFFSET_AT);
        let bytes = match body.get(at..) {
            Some(bytes) if at >= start => bytes,
            _ => {
                let expected = format!("a cell from {start} on, up to {BODY_BYTES}");
                return Err(Damage::new(page, expected, at));
            }
        };
        if kind == KIND_LEAF { leaf_cell(page, bytes)? } else { branch_cell(page, bytes)? }
    }
    let node = Box::new(Node::from_body(*body));
    check_layout(page, &node)?;
    check_heads(page, &node)?;
    Ok(node)
}

/// Validates the flags and lengths of a leaf page's record. `bytes` runs from the record to the end of the page.
fn leaf_cell(page: PageId, bytes: &[u8]) -> Result<(), Damage> {
    ensure!(bytes.len() >= LEAF_HEAD_BYTES, page, "a record", "the end of the page");
    let flags = bytes[0];
    let value_len = u16_at(bytes, VALUE_LEN_AT);
    let known = FLAG_COUNTED | FLAG_KEY_IN_RUN | FLAG_VALUE_IN_RUN;
    ensure!(flags & !known == 0, page, "a record's flags", flags);
    let is_run = flags & FLAG_VALUE_IN_RUN != 0;
    ensure!(!is_run || value_len == RUN_REF_BYTES, page, "a run reference", value_len);
    let key_len = key_len(page, bytes)?;
    let end = LEAF_HEAD_BYTES + key_len + value_len;
    ensure!(end <= bytes.len(), page, "a record within the page", end);
    Ok(())
}

/// Validates the flags and length of a branch page's pointer to a child. `bytes` runs from that cell to the end of the page.
fn branch_cell(page: PageId, bytes: &[u8]) -> Result<(), Damage> {
    ensure!(bytes.len() >= BRANCH_HEAD_BYTES, page, "a child", "the end of the page");
    ensure!(bytes[0] & !FLAG_KEY_IN_RUN == 0, page, "a child's flags", bytes[0]);
    let end = BRANCH_HEAD_BYTES + key_len(page, bytes)?;
    ensure!(end <= bytes.len(), page, "a child within the page", end);
    Ok(())
}

/// Length of the key in a page's record (`cell`). Fails if a key that is stored in overflow pages has any other length there than
/// its inline prefix plus the reference to those pages.
fn key_len(page: PageId, cell: &[u8]) -> Result<usize, Damage> {
    const IN_RUN: usize = KEY_PREFIX_BYTES + RUN_REF_BYTES;
    let is_run = cell[0] & FLAG_KEY_IN_RUN != 0;
    let len = u16_at(cell, KEY_LEN_AT);
    ensure!(!is_run || len == IN_RUN, page, format!("a key part of {IN_RUN} bytes"), len);
    Ok(len)
}

/// Checks that each key begins with the page's common prefix, and that the page's slot array has a correct copy of the four key
/// bytes after that prefix.
fn check_heads(id: PageId, node: &Node) -> Result<(), Damage> {
    let common = node.common_len();
    let first = usize::from(node.kind() == Kind::Branch);
    for index in first..node.count() {
        let key = node.key(index).part();
        let other = node.key(first).part();
        let shares = key.len() >= common && key[..common] == other[..common];
        ensure!(shares, id, format!("{common} first bytes as {}", show(other)), show(key));
        let expected = Head::new(key, common);
        let found = node.head(index);
        ensure!(found == expected, id, format!("{expected:?}"), format!("{found:?}"));
    }
    Ok(())
}

/// Checks that the records (cells) of a page do not overlap, and that the page header's count of used bytes matches them.
fn check_layout(id: PageId, node: &Node) -> Result<(), Damage> {
    let mut cells: Vec<(usize, usize)> =
        (0..node.count()).map(|at| (node.slot(at), node.cell_len(at))).collect();
    let used: usize = cells.iter().map(|(_, len)| len + SLOT_BYTES).sum();
    ensure!(used == node.used_bytes(), id, format!("{used} bytes in use"), node.used_bytes());
    ensure!(used <= USABLE_BYTES, id, format!("up to {USABLE_BYTES} bytes in use"), used);
    cells.sort_unstable();
    let mut end = node.heap_start();
    for (at, len) in cells {
        ensure!(at >= end, id, format!("a cell at {end} or later"), at);
        ensure!(len <= CELL_BYTES_MAX, id, format!("a cell up to {CELL_BYTES_MAX} bytes"), len);
        end = at + len;
    }
    ensure!(end <= node.body().len(), id, "cells within the page", format!("one up to {end}"));
    Ok(())
}
