//! Verifies a file as the disk has it, without a mapping.

use std::io;

use urd_base::coverage::RarePath;

use crate::blob::{FileChecksummer, FileTrailer, PAGE_BYTES, PAGE_CHECKSUM_BYTES, parse_trailer};
use crate::damage::Damage;
use crate::directory::CHECKPOINT_FILE;
use crate::manifest::{ListedFile, Manifest};
use crate::reader::EngineReader;

/// Name and checksum of one of the engine's data files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredFile {
    pub name: String,
    /// The checksum of the file's page checksums.
    pub fingerprint: u32,
}

impl StoredFile {
    /// No file stores a fingerprint of the manifest, so `verify` ignores it.
    pub fn manifest() -> Self {
        Self { name: CHECKPOINT_FILE.to_owned(), fingerprint: 0 }
    }

    /// Verifies all bytes of the file, and that it is the listed one. `path` names it in the
    /// description of its damage. `last_page` is the file's last page. `read` appends the file's
    /// next bytes to a buffer, and returns 0 at the end.
    pub fn verify(
        &self,
        path: &str,
        last_page: &[u8],
        read: impl FnMut(&mut Vec<u8>) -> io::Result<usize>,
    ) -> Result<(), String> {
        let fingerprint = verify_file(path, last_page, read);
        RarePath::ScrubFindsDamage.mark_test_coverage_if(fingerprint.is_err());
        match fingerprint.map_err(|damage| damage.to_string())? {
            fingerprint if self.name == CHECKPOINT_FILE || fingerprint == self.fingerprint => {
                Ok(())
            }
            _ => Err(format!("{path}: it is not the file that the checkpoint lists")),
        }
    }

    /// Whether the file is a run of the key index, which can be rebuilt from the history.
    pub fn is_index(&self) -> bool {
        self.name.ends_with(".keys")
    }
}

impl EngineReader {
    /// The names and checksums of the engine's index and history files on disk.
    pub fn files(&self) -> Vec<StoredFile> {
        let stored = |ListedFile { role, id, .. }| StoredFile {
            name: role.file_name(id.number),
            fingerprint: id.fingerprint,
        };
        Manifest::of(self).files.into_iter().map(stored).collect()
    }
}

/// Recomputes the page checksums, the padding and the trailer from the body, and compares them with
/// the stored ones. Returns the fingerprint.
pub(crate) fn verify_file(
    file: &str,
    last_page: &[u8],
    mut read: impl FnMut(&mut Vec<u8>) -> io::Result<usize>,
) -> Result<u32, Box<Damage>> {
    let damage = |offset: usize, what: &str| Damage::at(file, offset, what);
    let FileTrailer { body_bytes, .. } = parse_trailer(last_page)
        .ok_or_else(|| damage(0, "it does not end with a valid trailer"))?;
    let mut checksummer = FileChecksummer::default();
    let mut unprocessed = Vec::new();
    let whole_pages_end = body_bytes / PAGE_BYTES * PAGE_BYTES;
    loop {
        let offset = checksummer.produced_bytes as usize;
        if read(&mut unprocessed).map_err(|error| damage(offset, &error.to_string()))? == 0 {
            break;
        }
        let page_bytes = unprocessed.len().min(whole_pages_end - offset) / PAGE_BYTES * PAGE_BYTES;
        checksummer.add_pages(&unprocessed[..page_bytes]);
        unprocessed.drain(..page_bytes);
    }
    let tail_bytes = body_bytes - whole_pages_end;
    if checksummer.produced_bytes != whole_pages_end as u64 || unprocessed.len() < tail_bytes {
        return Err(damage(0, "it is shorter than its trailer says"));
    }
    let expected = checksummer.finish(unprocessed[..tail_bytes].to_vec());
    if expected == unprocessed {
        return Ok(checksummer.fingerprint);
    }
    // The file's end has a checksum for each page, so the first byte that differs identifies the
    // damaged page.
    let equal_bytes =
        expected.iter().zip(&unprocessed).take_while(|(one, other)| one == other).count();
    let page = (equal_bytes - tail_bytes) / PAGE_CHECKSUM_BYTES;
    Err(damage(body_bytes.min(page * PAGE_BYTES), "the page checksum does not match"))
}
