//! A directory tree in memory, and its transfer from and to a real directory.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// An index into [`Tree::nodes`].
pub type Inode = usize;
pub const ROOT: Inode = 0;

/// A directory, and a name in it.
pub type Name = (Inode, OsString);

#[derive(Clone, Debug, Hash, PartialEq)]
pub enum Node {
    Directory,
    Symlink(PathBuf),
    File(Contents),
}

/// A file's bytes. Trailing zeros take no memory, because logs consist mostly of them.
#[derive(Clone, Debug, Default, Hash, PartialEq)]
pub struct Contents {
    head: Vec<u8>,
    len: usize,
}

impl Contents {
    pub fn new(head: Vec<u8>, len: usize) -> Self {
        let mut contents = Self { head, len };
        contents.resize(len);
        contents
    }

    pub fn resize(&mut self, len: usize) {
        self.len = len;
        self.head.truncate(len);
        for zeros in [&[0; 4096][..], &[0]] {
            while self.head.ends_with(zeros) {
                self.head.truncate(self.head.len() - zeros.len());
            }
        }
    }

    pub fn write(&mut self, offset: usize, bytes: &Self) {
        let end = offset + bytes.len;
        let stored = self.head.len();
        self.head[offset.min(stored)..end.min(stored)].fill(0);
        if !bytes.head.is_empty() {
            self.head.resize(stored.max(offset + bytes.head.len()), 0);
            self.head[offset..][..bytes.head.len()].copy_from_slice(&bytes.head);
        }
        self.resize(self.len.max(end));
    }
}

#[derive(Clone, Debug)]
pub struct Tree {
    pub nodes: Vec<Node>,
    pub names: BTreeMap<Name, Inode>,
}

impl Tree {
    pub fn empty() -> Self {
        Self { nodes: vec![Node::Directory], names: BTreeMap::new() }
    }

    pub fn read(root: &Path) -> io::Result<Self> {
        let mut tree = Self::empty();
        let mut unread = vec![(ROOT, root.to_owned())];
        while let Some((directory, path)) = unread.pop() {
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                let inode = tree.nodes.len();
                tree.names.insert((directory, entry.file_name()), inode);
                tree.nodes.push(if entry.file_type()?.is_dir() {
                    unread.push((inode, entry.path()));
                    Node::Directory
                } else if entry.file_type()?.is_symlink() {
                    Node::Symlink(fs::read_link(entry.path())?)
                } else {
                    let bytes = fs::read(entry.path())?;
                    let len = bytes.len();
                    Node::File(Contents::new(bytes, len))
                });
            }
        }
        Ok(tree)
    }

    /// Looks up a relative path without symbolic links.
    pub fn find(&self, path: &Path) -> Option<Inode> {
        path.iter().try_fold(ROOT, |parent, name| self.names.get(&(parent, name.into())).copied())
    }

    /// The relative paths of all reachable nodes. A directory sorts before its entries.
    pub fn paths(&self) -> BTreeMap<PathBuf, Inode> {
        let mut paths = BTreeMap::new();
        let mut unlisted = vec![(ROOT, PathBuf::new())];
        while let Some((parent, path)) = unlisted.pop() {
            let entries = (parent, OsString::new())..(parent + 1, OsString::new());
            for ((_, name), &inode) in self.names.range(entries) {
                paths.insert(path.join(name), inode);
                unlisted.push((inode, path.join(name)));
            }
        }
        paths
    }

    pub fn len(&self, inode: Inode) -> usize {
        match &self.nodes[inode] {
            Node::File(contents) => contents.len,
            Node::Directory | Node::Symlink(_) => 0,
        }
    }

    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (path, inode) in self.paths() {
            (path, &self.nodes[inode]).hash(&mut hasher);
        }
        hasher.finish()
    }

    pub fn first_difference(&self, other: &Self) -> Option<PathBuf> {
        self.paths().into_keys().chain(other.paths().into_keys()).find(|path| {
            self.find(path).map(|it| &self.nodes[it]) != other.find(path).map(|it| &other.nodes[it])
        })
    }
}

/// The real directory. Its files keep their inodes, by which Urd tells a crash from a copy.
pub struct RealFiles {
    root: PathBuf,
    links: TempDir,
}

impl RealFiles {
    /// `tree` must be what `root` holds now.
    pub fn keep(root: &Path, tree: &Tree) -> io::Result<Self> {
        let files = Self { root: root.to_owned(), links: TempDir::new_in(root.join(".."))? };
        for (path, inode) in tree.paths() {
            if matches!(tree.nodes[inode], Node::File(_)) && !files.link(inode).exists() {
                fs::hard_link(root.join(path), files.link(inode))?;
            }
        }
        Ok(files)
    }

    fn link(&self, inode: Inode) -> PathBuf {
        self.links.path().join(inode.to_string())
    }

    pub fn replace_with(&self, tree: &Tree) -> io::Result<()> {
        fs::remove_dir_all(&self.root)?;
        fs::create_dir(&self.root)?;
        for (path, inode) in tree.paths() {
            let path = self.root.join(path);
            match &tree.nodes[inode] {
                Node::Directory => DirBuilder::new().mode(0o700).create(path)?,
                Node::Symlink(target) => symlink(target, path)?,
                Node::File(contents) => {
                    let mut file = File::create(self.link(inode))?;
                    file.write_all(&contents.head)?;
                    file.set_len(contents.len as u64)?;
                    fs::hard_link(self.link(inode), path)?;
                }
            }
        }
        Ok(())
    }
}
