//! Opens the newest checkpoint of a file, and checks its meta page.

use urd_base::limits::NUMBER_MAX;
use urd_engine::EngineError;
use urd_wal::disk::ReadDisk;

use super::damage::TreeDamage;
use super::file::{META_PAGES, MetaPage, newer_format};
use super::layout::{DEPTH_MAX, FIRST_PAGE, PAGE_BYTES};
use super::map::Map;
use super::page_id::PageId;

/// An opened B+tree, from a file or a stream. Call [`Tree::verify`] before
/// any record is read.
pub(crate) struct Tree {
    pub(super) map: Map,
    pub(super) meta: MetaPage,
}

impl Tree {
    pub(super) fn failure(&self, damage: &TreeDamage) -> EngineError {
        damage_error(&self.map, damage.page.0, damage.to_string())
    }

    /// Reports an invalid record, described by `what`, as damage of the tree's file.
    pub(super) fn invalid(&self, what: String) -> EngineError {
        // The record's page is not known here, so the error names page 0.
        damage_error(&self.map, 0, what)
    }

    /// The tree file's size in bytes, up to the end of its last page in use.
    pub(super) fn bytes(&self) -> u64 {
        self.meta.end_page.0 * PAGE_BYTES as u64
    }
}

fn damage_error(map: &Map, page: u64, what: String) -> EngineError {
    let file = map.name().to_owned();
    let offset = page.saturating_mul(PAGE_BYTES as u64);
    EngineError::Damaged(Box::new(urd_engine::Damage { file, offset, what }))
}

/// Opens the newest checkpoint in the B+tree file `name`, if it has one. The file must not be
/// written while the `Tree` exists.
pub(crate) async fn open<D: ReadDisk>(
    disk: &D,
    name: &str,
    warnings: &mut Vec<String>,
) -> Result<Option<Tree>, EngineError> {
    let map = Map::of_file(disk, name).await?;
    let Some(meta) = newest_meta(&map, warnings)? else { return Ok(None) };
    check_meta(&meta, map.end()).map_err(|what| damage_error(&map, meta.page_id().0, what))?;
    Ok(Some(Tree { map: map.refusing_commits_after(meta.commit_number), meta }))
}

/// The newest valid meta page in the file. `None` if no checkpoint was completed.
fn newest_meta(map: &Map, warnings: &mut Vec<String>) -> Result<Option<MetaPage>, EngineError> {
    let mut valid_pages = Vec::new();
    let mut invalid_pages = Vec::new();
    for page_id in (0..META_PAGES).map(PageId) {
        // A meta page of zeros was never written.
        let Some(page) = map.meta_page(page_id).filter(|page| page.iter().any(|&byte| byte != 0))
        else {
            continue;
        };
        if let Some(found) = newer_format(page_id, page) {
            return Err(EngineError::Newer { file: map.name().to_owned(), found });
        }
        match MetaPage::decode(page_id, page) {
            Ok(meta) => valid_pages.push(meta),
            Err(mismatch) => invalid_pages.push(mismatch.at(page_id).to_string()),
        }
    }
    let newest_valid = valid_pages.into_iter().max_by_key(|meta| meta.checkpoint_number);
    match (&newest_valid, &invalid_pages[..]) {
        // The file is damaged if both its meta pages are invalid. One invalid page counts as an
        // interrupted checkpoint, which loses nothing: the log still has the entries since the
        // checkpoint before.
        (None, [_, _]) => return Err(damage_error(map, 0, invalid_pages.join("; "))),
        (None, _) | (Some(_), []) => {}
        (Some(meta), _) => warnings.push(format!(
            "{}: {}; assuming an interrupted checkpoint and continuing from checkpoint {}",
            map.name(),
            invalid_pages.join("; "),
            meta.checkpoint_number
        )),
    }
    Ok(newest_valid)
}

/// Checks that a meta page's numbers are in range for a file of `file_pages` pages: even a forged
/// page can have a valid checksum.
fn check_meta(meta: &MetaPage, file_pages: PageId) -> Result<(), String> {
    let checkpoint = format!("checkpoint {} of {} pages", meta.checkpoint_number, meta.end_page);
    if meta.end_page > file_pages {
        return Err(format!("{checkpoint} in a file of {file_pages} pages"));
    }
    for (what, page) in [("root", meta.root), ("free pages", meta.free_bitmap)] {
        if !(FIRST_PAGE..meta.end_page).contains(&page) {
            return Err(format!("{checkpoint} with its {what} at page {page}"));
        }
    }
    for (what, number) in [
        ("number", meta.checkpoint_number),
        ("version", meta.commit_number),
        ("count of records", meta.records),
        ("index", meta.stamp.index.0),
        ("term", meta.stamp.term.0),
    ] {
        if number > NUMBER_MAX {
            return Err(format!("{checkpoint} of {what} {number}, which is out of range"));
        }
    }
    if !(1..=DEPTH_MAX as u64).contains(&meta.depth) {
        return Err(format!("{checkpoint} of depth {}", meta.depth));
    }
    Ok(())
}
