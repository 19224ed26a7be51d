//! Tells a directory with a tree from one with the engine's files. The tree and the engine's
//! manifest have the same name, and begin with the same magic bytes and a format number.

use urd_engine::{CHECKPOINT_FILE, EngineError};
use urd_wal::disk::ReadDisk;

use super::file::{MAGIC, META_PAGES, NEWEST_FORMAT};
use super::layout::PAGE_BYTES;

/// The last bytes of a file, in which the engine's trailer is.
const END_BYTES: u64 = 64;

/// Whether the store's directory has the format of release 0.1.0: its checkpoint file is a tree,
/// which the engine does not read.
pub async fn has_tree_format<D: ReadDisk>(disk: &D) -> Result<bool, EngineError> {
    let io_error = EngineError::of(disk, "read", CHECKPOINT_FILE);
    let listed = disk.list().await.map_err(&io_error)?;
    let Some(file) = listed.iter().find(|file| file.name == CHECKPOINT_FILE && file.bytes > 0)
    else {
        return Ok(false);
    };
    let file_start = disk
        .map(CHECKPOINT_FILE, 0..file.bytes.min(META_PAGES * PAGE_BYTES as u64))
        .map_err(&io_error)?;
    // A tree begins with two meta pages. Check both, since one may be empty or torn.
    let pages: Vec<&[u8]> = file_start.as_ref().chunks(PAGE_BYTES).collect();
    let is_tree_meta_page =
        |page: &&[u8]| format_number(page).is_some_and(|it| it <= NEWEST_FORMAT);
    let has_data_files = listed.iter().any(|file| urd_engine::is_data_file(&file.name));
    // A file that ends with the engine's trailer is a manifest, even if damage makes its format
    // number look like a tree's. Mistaking it for a tree would delete the data files that it lists.
    let file_end = disk
        .map(CHECKPOINT_FILE, file.bytes.saturating_sub(END_BYTES)..file.bytes)
        .map_err(&io_error)?;
    if has_data_files && urd_engine::has_trailer(file_end.as_ref()) {
        return Ok(false);
    }
    let has_newer_format = pages.first().and_then(|page| format_number(page)) > Some(NEWEST_FORMAT);
    // Without a tree's format number, a file that has no later one and no data files beside it
    // still counts as a tree.
    Ok(pages.iter().any(is_tree_meta_page) || !has_newer_format && !has_data_files)
}

/// The format number at the beginning of `page`. `None` without the magic bytes.
fn format_number(page: &[u8]) -> Option<u32> {
    let number = page.strip_prefix(&MAGIC)?.first_chunk()?;
    Some(u32::from_le_bytes(*number))
}
