//! The files that releases up to 0.2.0 have left in an archive. They are restored, but never added
//! to, and never expire.
//!
//! ```text
//! 0001-000000012346-000000012399-000000005054-20260301T120010.000Z.log
//! timeline first        index       revision     time
//! ```
//!
//! Such a name has no origin, hash or writer, so all of them form one series, [`SeriesId::LEGACY`].
//! Its timelines are numbered from 1, and may reuse indexes and revisions. A member that is upgraded
//! begins a new series, and records [`UNNAMED`] as its parent.

mod spans;

use urd_base::history::{Origin, Timeline};
use urd_base::ids::{Index, Revision};
use urd_store::View;

use super::entry_hash::EntryHash;
use super::file_name::{
    ArchiveFile, ArchiveFileKind, Moment, NameFields, SeriesDescent, SeriesId, UNNAMED,
};

impl SeriesId {
    pub const LEGACY: Self = Self { origin: Origin(0), timeline: Timeline(0), number: 0 };

    /// The value of `--timeline` for the legacy series.
    pub(super) fn legacy_name(self) -> Option<&'static str> {
        (self == Self::LEGACY).then_some("earlier")
    }

    /// The timeline that a series records as its parent if it branches off this one.
    pub(super) fn timeline_as_parent(self) -> Timeline {
        if self == Self::LEGACY { UNNAMED } else { self.timeline }
    }

    /// Whether its names begin with [`SeriesId::name_up_to_index`].
    pub(super) fn has_names_by_index(self) -> bool {
        self != Self::LEGACY
    }

    /// Whether it is older than any other series, whatever the clocks said.
    pub(super) fn predates_all(self) -> bool {
        self == Self::LEGACY
    }

    /// A rolling upgrade from 0.2.0 has archived one raft log to two series: old leaders to the
    /// legacy one, and new leaders to the timeline [`UNNAMED`].
    pub(super) fn shares_raft_log_with(self, descendant: Self) -> bool {
        self == Self::LEGACY && descendant.timeline == UNNAMED
    }
}

/// How `urdutl archive list` shows the parent of a series.
pub fn parent_name(parent: Timeline) -> String {
    if parent == UNNAMED { SeriesId::LEGACY.to_string() } else { parent.to_string() }
}

impl ArchiveFile {
    fn is_legacy(&self) -> bool {
        self.series == SeriesId::LEGACY
    }

    /// The hash of the last entry, if the name has one.
    pub(super) fn known_end_hash(&self) -> Option<EntryHash> {
        (!self.is_legacy()).then_some(self.end_hash)
    }

    /// The descent of the series, if the name has one.
    pub(super) fn known_descent(&self) -> Option<SeriesDescent> {
        (self.kind == ArchiveFileKind::Base && !self.is_legacy()).then_some(self.descent)
    }

    /// The identifier that ties the file's head to its name.
    pub(super) fn head_id(&self) -> u64 {
        if self.is_legacy() { self.legacy_timeline } else { self.end_hash.0 }
    }

    /// The number of its timeline within its series, from 1. Only the legacy series has several.
    pub fn timeline_number(&self) -> u64 {
        self.legacy_timeline.max(1)
    }

    pub(super) fn legacy_name(&self) -> Option<String> {
        let Moment { index: Index(index), revision: Revision(revision), time } = self.end;
        let (timeline, Index(first)) = (self.legacy_timeline, self.first_index);
        self.is_legacy().then(|| {
            let (time, extension) = (time.compact(), self.kind.extension());
            format!("{timeline:04}-{first:012}-{index:012}-{revision:012}-{time}.{extension}")
        })
    }

    pub(super) fn parse_legacy(mut fields: NameFields<'_>, kind: ArchiveFileKind) -> Option<Self> {
        let legacy_timeline = fields.next_decimal()?;
        let first_index = Index(fields.next_decimal()?);
        let end = fields.next_moment()?;
        // A base covers exactly one index.
        if kind != ArchiveFileKind::Log && first_index != end.index {
            return None;
        }
        Some(Self { legacy_timeline, kind, first_index, end, ..Self::default() })
    }
}

/// Whether a member's saved `progress` is a legacy file. Only that shows that it has written them,
/// so it must stay until the member has archived a newer one.
pub(super) fn is_progress(progress: Option<ArchiveFile>) -> bool {
    progress.is_some_and(|file| file.is_legacy())
}

/// Whether the member with the saved `progress` has archived the data of `view` to legacy files.
pub(super) fn has_archived(progress: Option<ArchiveFile>, view: &View) -> bool {
    let members = view.members();
    // Those releases gave a log no id. If the history has a parent, a backup has replaced the data
    // since.
    is_progress(progress)
        && members.log().is_none_or(|log| log.assigned_by_upgrade)
        && members.history().is_none_or(|history| history.parent().is_none())
}
