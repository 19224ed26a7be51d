//! An archive for reading: a directory, or a bucket.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::bucket::{Address, Listing, PrivateKey, read_identities};
use super::catalogue::{Catalogue, Piece};
use super::file::Error;
use super::input::Input;
use super::last;

/// An archive that is open for reading, with the files that it had when it was opened.
pub struct Source {
    backend: Backend,
    /// The archive's newest file, as recorded at shutdown. `None` while the member runs, after a crash, and for object storage.
    pub(super) last: Option<Piece>,
}

enum Backend {
    Directory(PathBuf, Catalogue),
    Bucket(Box<Listing>, Vec<PrivateKey>),
}

impl Source {
    /// Whether `text` is meant as a URL, and not as a path.
    pub fn is_url(text: &str) -> bool {
        text.split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/'))
    }

    /// Opens the archive at `place`, a directory or a bucket's URL. `identity` is a file with the private keys to decrypt it.
    pub fn open(place: &Path, identity: Option<&Path>) -> Result<Self, Error> {
        let identities = identity.map(read_identities).transpose()?.unwrap_or_default();
        if let Some(url) = place.to_str().filter(|text| Self::is_url(text)) {
            let invalid =
                |reason| Error::io("use", Path::new("the URL"))(std::io::Error::other(reason));
            let listing = Listing::of(&Address::parse(url).map_err(invalid)?)?;
            return Ok(Self {
                backend: Backend::Bucket(Box::new(listing), identities),
                last: None,
            });
        }
        // A stopping member writes the name of its newest archive file to the file `last`. Read that before listing the
        // directory: otherwise it could name a file that is newer than the listing, and so seems to be missing.
        let last = last::read(place);
        let catalogue = Catalogue::read(place).map_err(Error::io("read the archive", place))?;
        Ok(Self { backend: Backend::Directory(place.to_owned(), catalogue), last })
    }

    pub fn catalogue(&self) -> &Catalogue {
        match &self.backend {
            Backend::Directory(_, catalogue) => catalogue,
            Backend::Bucket(listing, _) => &listing.catalogue,
        }
    }

    pub(super) fn directory(&self) -> Option<&Path> {
        match &self.backend {
            Backend::Directory(path, _) => Some(path),
            Backend::Bucket(..) => None,
        }
    }

    pub(super) fn read(&self, piece: &Piece) -> Result<(PathBuf, Box<dyn Input>), Error> {
        match &self.backend {
            Backend::Directory(directory, _) => read_file(directory, piece),
            Backend::Bucket(listing, identities) => listing.open(piece, identities),
        }
    }
}

/// Opens the archive file `piece` in `directory`. Returns its path and its content.
pub(super) fn read_file(
    directory: &Path,
    piece: &Piece,
) -> Result<(PathBuf, Box<dyn Input>), Error> {
    let path = directory.join(piece.name());
    let file = File::open(&path).map_err(Error::io("open", &path))?;
    Ok((path, Box::new(file)))
}
