//! Opens the newest checkpoint of a file, and checks its meta page.

use urd_base::limits::NUMBER_MAX;
use urd_engine::EngineError;
use urd_wal::disk::ReadDisk;

use super::damage::Damage;
use super::file::{META_PAGES, Meta, later_format};
use super::layout::{DEPTH_MAX, FIRST_PAGE, PAGE_BYTES};
use super::map::Map;
use super::page_id::PageId;

/// An opened B+tree file, the checkpoint format of earlier releases. Call [`Tree::verify`] before any record is read.
pub(super) struct Tree {
    pub(super) map: Map,
    pub(super) meta: Meta,
}

impl Tree {
    /// Builds the error for a damaged page of this tree, with the file's name and the page's offset.
    pub(super) fn failure(&self, damage: &Damage) -> EngineError {
        damaged(&self.map, damage.page.0, damage.to_string())
    }

    /// Reports an invalid record, described by `what`, as damage of the tree's file.
    pub(super) fn invalid(&self, what: String) -> EngineError {
        damaged(&self.map, 0, what)
    }

    /// The tree file's size in bytes, up to the end of its last page in use.
    pub(super) fn bytes(&self) -> u64 {
        self.meta.end.0 * PAGE_BYTES as u64
    }
}

fn damaged(map: &Map, page: u64, what: String) -> EngineError {
    let file = map.name().to_owned();
    let offset = page.saturating_mul(PAGE_BYTES as u64);
    EngineError::Damaged(Box::new(urd_engine::Damage { file, offset, what }))
}

/// Opens the newest checkpoint in the B+tree file `name`, if it has one. The file must not be written while the `Tree` exists.
pub(super) async fn open<D: ReadDisk>(
    disk: &D,
    name: &str,
    warnings: &mut Vec<String>,
) -> Result<Option<Tree>, EngineError> {
    let io = EngineError::of(disk, "map", name);
    let map = if let Some(path) = disk.file_path(name) {
        Map::of_file(disk.path(name), &path).map_err(io)?
    } else {
        let listed = disk.list().await.map_err(&io)?;
        let bytes = listed.iter().find(|file| file.name == name).map_or(0, |file| file.bytes);
        Map::loaded(disk.path(name), disk.map(name, 0..bytes).map_err(io)?.as_ref().to_vec())
    };
    let Some(meta) = newest(&map, warnings)? else { return Ok(None) };
    check_meta(&meta, map.end()).map_err(|what| damaged(&map, meta.place().0, what))?;
    Ok(Some(Tree { map: map.with_versions_up_to(meta.version), meta }))
}

/// The newest valid meta page in the file. `None` if no checkpoint was completed.
fn newest(map: &Map, warnings: &mut Vec<String>) -> Result<Option<Meta>, EngineError> {
    let mut whole: Option<Meta> = None;
    let mut broken = Vec::new();
    for place in (0..META_PAGES).map(PageId) {
        let Some(page) = map.meta_page(place).filter(|page| page.iter().any(|&byte| byte != 0))
        else {
            continue;
        };
        if let Some(found) = later_format(place, page) {
            return Err(EngineError::Newer { file: map.name().to_owned(), found });
        }
        match Meta::decode(place, page) {
            Ok(meta) if whole.is_none_or(|other| other.number < meta.number) => whole = Some(meta),
            Ok(_) => {}
            Err(mismatch) => broken.push(mismatch.at(place).to_string()),
        }
    }
    match (&whole, &broken[..]) {
        // The file is damaged if both its meta pages are invalid. One invalid page counts as an interrupted checkpoint, which
        // loses nothing: the log still has the entries since the checkpoint before.
        (None, [_, _]) => return Err(damaged(map, 0, broken.join("; "))),
        (None, _) | (Some(_), []) => {}
        (Some(meta), _) => warnings.push(format!(
            "{}: {}; taken for an interrupted checkpoint, going on from checkpoint {}",
            map.name(),
            broken.join("; "),
            meta.number
        )),
    }
    Ok(whole)
}

/// Checks that a meta page's numbers are in range for a file of `end` pages: even a forged page can have a valid checksum.
fn check_meta(meta: &Meta, end: PageId) -> Result<(), String> {
    let checkpoint = format!("checkpoint {} of {} pages", meta.number, meta.end);
    if meta.end > end {
        return Err(format!("{checkpoint} in a file of {end} pages"));
    }
    for (what, page) in [("root", meta.root), ("free pages", meta.free)] {
        if !(FIRST_PAGE..meta.end).contains(&page) {
            return Err(format!("{checkpoint} with its {what} at page {page}"));
        }
    }
    for (what, number) in [
        ("number", meta.number),
        ("version", meta.version),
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
