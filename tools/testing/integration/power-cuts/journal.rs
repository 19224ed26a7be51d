//! The changes of a run, and which of them a power cut can lose.
//!
//! A file's contents are durable once the file is synced, and a name once its directory is. Until
//! then any subset of the changes may survive, except that a rename is atomic, and the changes of one
//! name keep their order. Writes are not torn here: `simulate` does that to the log and the store.

use std::collections::{BTreeSet, HashSet};

use crate::tree::{Contents, Inode, Name, Node, Tree};

pub enum Change {
    /// Sets or removes each name, atomically.
    Names(Vec<(Name, Option<Inode>)>),
    Write {
        file: Inode,
        offset: usize,
        bytes: Contents,
    },
    Resize {
        file: Inode,
        len: usize,
    },
}

impl Change {
    fn is_synced_with(&self, inode: Inode) -> bool {
        match self {
            Self::Names(names) => names.iter().any(|((directory, _), _)| *directory == inode),
            Self::Write { file, .. } | Self::Resize { file, .. } => *file == inode,
        }
    }

    fn apply(&self, tree: &mut Tree) {
        fn contents(tree: &mut Tree, file: Inode) -> &mut Contents {
            match &mut tree.nodes[file] {
                Node::File(contents) => contents,
                other => panic!("invariant: only files are written, not {other:?}"),
            }
        }
        match self {
            Self::Names(names) => {
                for (name, inode) in names {
                    match inode {
                        Some(inode) => tree.names.insert(name.clone(), *inode),
                        None => tree.names.remove(name),
                    };
                }
            }
            Self::Write { file, offset, bytes } => contents(tree, *file).write(*offset, bytes),
            Self::Resize { file, len } => contents(tree, *file).resize(*len),
        }
    }
}

struct Entry {
    change: Change,
    description: String,
    /// The number of entries at the time when this one became durable.
    synced_at: Option<usize>,
}

/// For each change before a power cut, whether it has survived.
pub type Cut = Vec<bool>;

pub struct Journal {
    initial: Tree,
    current: Tree,
    entries: Vec<Entry>,
}

impl Journal {
    /// All of `initial` counts as durable.
    pub fn new(initial: Tree) -> Self {
        Self { current: initial.clone(), initial, entries: Vec::new() }
    }

    /// What running programs see.
    pub fn current(&self) -> &Tree {
        &self.current
    }

    /// Adds a node that has no name yet.
    pub fn allocate(&mut self, node: Node) -> Inode {
        self.initial.nodes.push(node.clone());
        self.current.nodes.push(node);
        self.current.nodes.len() - 1
    }

    pub fn push(&mut self, change: Change, description: String) {
        change.apply(&mut self.current);
        self.entries.push(Entry { change, description, synced_at: None });
    }

    pub fn sync(&mut self, inode: Inode) {
        let now = self.entries.len();
        for entry in self.entries.iter_mut().filter(|it| it.change.is_synced_with(inode)) {
            entry.synced_at.get_or_insert(now);
        }
    }

    /// Makes only the last change durable, as `O_DSYNC` does.
    pub fn sync_last(&mut self) {
        let now = self.entries.len();
        self.entries[now - 1].synced_at = Some(now);
    }

    /// Three cuts after each step: of the earlier unsynced changes, all, none or some survive.
    /// Cuts with the same result appear once.
    pub fn cuts(&self, random: &mut fastrand::Rng) -> Vec<Cut> {
        let mut seen = HashSet::new();
        let mut cuts = Vec::new();
        for len in (1..=self.entries.len()).filter(|&len| !self.is_within_bulk_write(len)) {
            for chance in [1.0, 0.0, 0.5] {
                let cut = self.cut(len, || random.f32() < chance);
                if seen.insert(self.after(&cut).fingerprint()) {
                    cuts.push(cut);
                }
            }
        }
        cuts
    }

    /// Whether the last change is a write that another one follows before the file is synced.
    fn is_within_bulk_write(&self, len: usize) -> bool {
        let entry = &self.entries[len - 1];
        let Change::Write { file, .. } = entry.change else { return false };
        let next = self.entries[len..].iter().find(|it| it.change.is_synced_with(file));
        next.is_some_and(|next| next.synced_at == entry.synced_at)
    }

    fn cut(&self, len: usize, mut survives: impl FnMut() -> bool) -> Cut {
        let mut cut = vec![false; len];
        let mut changed_later = BTreeSet::new();
        for (nth, entry) in self.entries[..len].iter().enumerate().rev() {
            cut[nth] = nth + 1 == len || entry.synced_at.is_some_and(|at| at < len) || survives();
            if let Change::Names(names) = &entry.change {
                cut[nth] |= names.iter().any(|(name, _)| changed_later.contains(name));
                if cut[nth] {
                    changed_later.extend(names.iter().map(|(name, _)| name));
                }
            }
        }
        cut
    }

    pub fn after(&self, cut: &Cut) -> Tree {
        let mut tree = self.initial.clone();
        for (entry, _) in self.entries.iter().zip(cut).filter(|(_, survives)| **survives) {
            entry.change.apply(&mut tree);
        }
        tree
    }

    /// Lists the lost changes, and the last few that have survived.
    pub fn describe(&self, cut: &Cut) -> String {
        let shown = (0..cut.len()).filter(|&nth| !cut[nth] || nth + 8 >= cut.len());
        let mut lines: Vec<String> = shown
            .map(|nth| {
                let fate = if cut[nth] { "kept" } else { "lost" };
                format!("{fate}: {}", self.entries[nth].description)
            })
            .collect();
        lines.dedup();
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::tree::ROOT;

    /// Writes a file, renames it, and then reports that by creating a directory. Returns the
    /// lengths that the file can have once it was reported.
    fn lengths(syncs_file: bool, syncs_directory: bool) -> BTreeSet<Option<usize>> {
        let mut journal = Journal::new(Tree::empty());
        let name = |name: &str, inode| ((ROOT, name.into()), inode);
        let file = journal.allocate(Node::File(Contents::default()));
        journal.push(Change::Names(vec![name("new", Some(file))]), String::new());
        let bytes = Contents::new(vec![1, 2], 2);
        journal.push(Change::Write { file, offset: 0, bytes }, String::new());
        if syncs_file {
            journal.sync(file);
        }
        journal.push(Change::Names(vec![name("new", None), name("it", Some(file))]), String::new());
        if syncs_directory {
            journal.sync(ROOT);
        }
        let report = journal.allocate(Node::Directory);
        journal.push(Change::Names(vec![name("done", Some(report))]), String::new());

        let cuts = journal.cuts(&mut fastrand::Rng::with_seed(0));
        let reported = cuts.iter().filter(|cut| cut.len() == 4).map(|cut| journal.after(cut));
        reported.map(|tree| tree.find(Path::new("it")).map(|it| tree.len(it))).collect()
    }

    #[test]
    fn only_synced_changes_are_safe() {
        assert_eq!(lengths(true, true), [Some(2)].into());
        assert_eq!(lengths(false, true), [Some(0), Some(2)].into());
        assert_eq!(lengths(true, false), [None, Some(2)].into());
    }
}
