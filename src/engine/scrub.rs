//! Verifies a file as the disk has it, without a mapping.

use std::io;

use urd_base::coverage::RarePath;

use crate::blob::{PAGE_BYTES, Sealer, trailer};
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
    /// The manifest. Nothing lists it, so it has no fingerprint.
    pub fn manifest() -> Self {
        Self { name: CHECKPOINT_FILE.to_owned(), fingerprint: 0 }
    }

    /// Verifies all bytes of the file, and that it is the listed one. `path` names it in the description of its damage. `last` is
    /// the file's last page. `read` appends the file's next bytes to a buffer, and returns 0 at the end.
    pub fn verify(
        &self,
        path: &str,
        last: &[u8],
        read: impl FnMut(&mut Vec<u8>) -> io::Result<usize>,
    ) -> Result<(), String> {
        let found = verify_file(path, last, read);
        RarePath::ScrubFindsDamage.mark_if(found.is_err());
        match found.map_err(|damage| damage.to_string())? {
            found if self.name == CHECKPOINT_FILE || found == self.fingerprint => Ok(()),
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

/// Verifies all bytes of an index, history or manifest file, and returns the checksum of its page checksums.
pub(crate) fn verify_file(
    file: &str,
    last: &[u8],
    mut read: impl FnMut(&mut Vec<u8>) -> io::Result<usize>,
) -> Result<u32, Box<Damage>> {
    let damage = |offset: usize, what: &str| Damage::at(file, offset, what);
    let (body_bytes, _) =
        trailer(last).ok_or_else(|| damage(0, "it does not end with a valid trailer"))?;
    let mut sealer = Sealer::default();
    let mut rest = Vec::new();
    let whole = body_bytes / PAGE_BYTES * PAGE_BYTES;
    loop {
        let offset = sealer.offset as usize;
        if read(&mut rest).map_err(|error| damage(offset, &error.to_string()))? == 0 {
            break;
        }
        let pages = rest.len().min(whole - offset) / PAGE_BYTES * PAGE_BYTES;
        sealer.add(&rest[..pages]);
        rest.drain(..pages);
    }
    let tail_bytes = body_bytes - whole;
    if sealer.offset != whole as u64 || rest.len() < tail_bytes {
        return Err(damage(0, "it is shorter than its trailer says"));
    }
    let expected = sealer.finish(rest[..tail_bytes].to_vec());
    if expected == rest {
        return Ok(sealer.fingerprint);
    }
    // The file's end has a checksum of 4 bytes for each page, so the first byte that differs identifies the damaged page.
    let same = expected.iter().zip(&rest).take_while(|(one, other)| one == other).count();
    let page = (same - tail_bytes) / 4;
    Err(damage(body_bytes.min(page * PAGE_BYTES), "the checksum of the page is wrong"))
}
