//! The names of an archive's files. Every decision about an archive follows from them, so a listing
//! needs no private key.
//!
//! ```text
//! log     SERIES-END-first-KEYS-PRIORITY-previous.log
//! base    SERIES-END-first-KEYS-PRIORITY-previous-parent-branch-continued-began[-predecessor].base
//! SERIES  origin-timeline-number                     hexadecimal
//! END     index-revision-time-term-hash              after the last entry
//! ```
//!
//! The fields of [`ArchiveFile`] explain each part. A base with a `predecessor` has
//! [format](super::file) 4. [`legacy`](super::legacy) has the names of formats 1 and 2.
//!
//! A file gets its name once it is complete and durable.

use std::fmt;
use std::str::Split;

pub(super) use urd_archive_settings::NOT_ENCRYPTED;
use urd_archive_settings::UtcTime;
use urd_base::history::{ClusterHistory, Origin, Timeline};
use urd_base::ids::{Index, Revision, Term};
use urd_base::limits::NUMBER_MAX;

use super::entry_hash::EntryHash;

const BASE: &str = "base";
const LOG: &str = "log";

/// The timeline of data that have no history, because an earlier release or etcd has formed their
/// cluster.
pub const UNNAMED: Timeline = Timeline(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ArchiveFileKind {
    #[default]
    Log,
    /// A snapshot of the whole store after a raft entry.
    Base,
}

impl ArchiveFileKind {
    pub(super) fn extension(self) -> &'static str {
        match self {
            Self::Log => LOG,
            Self::Base => BASE,
        }
    }
}

/// A point in the store's history: just after the raft entry `index` was applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    pub index: Index,
    pub revision: Revision,
    /// When the member that wrote the archive applied the raft entry `index`.
    pub time: UtcTime,
}

/// Names a series: files of one timeline, each added by a member that had applied the entries of
/// the files before it.
///
/// A timeline has several series if a member could not prove that, for example after a rollback to
/// a copy of its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeriesId {
    pub origin: Origin,
    pub timeline: Timeline,
    /// A random number. It is 0 only in [`SeriesId::LEGACY`].
    pub number: u32,
}

impl SeriesId {
    /// The timeline is [`UNNAMED`] if the data has no history, or if the members have not yet
    /// agreed on a timeline after a restore.
    pub fn of(history: Option<&ClusterHistory>, number: u32) -> Self {
        match history {
            Some(ClusterHistory { origin, timeline, .. }) if *timeline != Timeline::PENDING => {
                Self { origin: *origin, timeline: *timeline, number }
            }
            _ => Self { origin: Origin(0), timeline: UNNAMED, number },
        }
    }

    pub fn has_timeline_of(self, other: Self) -> bool {
        self.origin == other.origin && self.timeline == other.timeline
    }

    /// Whether this series has the origin and the timeline of `history`.
    pub(super) fn belongs_to(self, history: Option<&ClusterHistory>) -> bool {
        self == Self::of(history, self.number)
    }

    pub fn name_prefix(self) -> String {
        format!("{}-{}-{:08x}-", self.origin, self.timeline, self.number)
    }

    /// The start of the name of a file that ends at the raft index `index`. It sorts before the
    /// files that end there or later, and after the others. The stored names limit this order to
    /// indexes below 10^12.
    pub fn name_up_to_index(self, index: Index) -> String {
        format!("{}{:012}", self.name_prefix(), index.0)
    }
}

impl Default for SeriesId {
    fn default() -> Self {
        Self::LEGACY
    }
}

/// The value of `--timeline` that selects this series.
impl fmt::Display for SeriesId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(name) = self.legacy_name() {
            return f.write_str(name);
        }
        write!(f, "{}-{:08x}", self.timeline, self.number)
    }
}

/// Ranks a series as the default for a restore. Only those with the highest priority are
/// candidates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RestorePriority {
    /// The cluster has no data of clients.
    Empty,
    /// The cluster has brought its data into an archive with other data, and no client has written
    /// since.
    Unused,
    /// Clients have written, or the series carries on the data that the archive had.
    #[default]
    Used,
}

impl RestorePriority {
    const ALL: [Self; 3] = [Self::Empty, Self::Unused, Self::Used];

    fn letter(self) -> &'static str {
        match self {
            Self::Empty => "e",
            Self::Unused => "n",
            Self::Used => "u",
        }
    }
}

/// Where a series comes from. Each of its bases repeats it, because older files expire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeriesDescent {
    /// The timeline that the series' timeline has left.
    pub parent: Option<Timeline>,
    /// The parent's last entry that the series' timeline has too.
    pub branch_index: Index,
    /// The number of another series whose last entry the first member of this series had applied,
    /// or 0.
    pub continued_series_number: u32,
    /// Later than all times of the series' ancestors, even if their clocks were ahead.
    pub began_at: UtcTime,
    /// The hash that the parent series that it replaces ended with when this series began.
    pub predecessor_end: Option<EntryHash>,
}

impl SeriesDescent {
    /// Whether the member that began this series had applied the last entry of `other`.
    pub(super) fn continues(&self, other: SeriesId) -> bool {
        self.continued_series_number != 0 && self.continued_series_number == other.number
    }
}

/// A file of an archive, as its name describes it. A legacy name has only `legacy_timeline`,
/// `kind`, `first_index` and `end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveFile {
    pub series: SeriesId,
    /// In a legacy name, the timeline's number, from 1. Otherwise 0. Timelines may reuse indexes
    /// and revisions, so a higher number is newer even with lower indexes.
    pub legacy_timeline: u64,
    pub kind: ArchiveFileKind,
    /// Index of a log's first entry. For a base after a gap, the first entry that is missing; for
    /// other bases, `end.index`.
    pub first_index: Index,
    /// Index, revision and time of the file's last entry.
    pub end: Moment,
    /// The term of the last entry.
    pub term: Term,
    /// The hash of the last entry.
    pub end_hash: EntryHash,
    /// The hash of the file that this one continues. A base has one only after a gap; otherwise it
    /// is 0.
    pub previous_hash: EntryHash,
    /// A checksum of the public keys for which the file is encrypted, or 0 if it is not encrypted.
    pub public_keys_checksum: u32,
    pub restore_priority: RestorePriority,
    /// Only a base has one.
    pub descent: SeriesDescent,
}

impl ArchiveFile {
    pub fn name(&self) -> String {
        if let Some(name) = self.legacy_name() {
            return name;
        }
        let Self {
            series, first_index, term, end_hash, previous_hash, public_keys_checksum, ..
        } = self;
        let Moment { index, revision: Revision(revision), time } = self.end;
        let time = time.compact();
        let priority = self.restore_priority.letter();
        let series_and_index = series.name_up_to_index(index);
        let common = format!(
            "{series_and_index}-{revision}-{time}-{term}-{end_hash}-{first_index}-{public_keys_checksum:x}-{priority}"
        );
        match self.kind {
            ArchiveFileKind::Log => format!("{common}-{previous_hash}.{LOG}"),
            ArchiveFileKind::Base => {
                let SeriesDescent { parent, branch_index, continued_series_number, .. } =
                    self.descent;
                let began_at = self.descent.began_at.compact();
                let predecessor =
                    self.descent.predecessor_end.map(|hash| format!("-{hash}")).unwrap_or_default();
                let parent = parent.map_or(0, |parent| parent.0);
                format!(
                    "{common}-{previous_hash}-{parent:x}-{branch_index}-{continued_series_number:x}-{began_at}{predecessor}.{BASE}"
                )
            }
        }
    }

    /// Parses a file name. `None` if it is not one of an archive.
    pub fn parse(name: &str) -> Option<Self> {
        let (stem, extension) = name.rsplit_once('.')?;
        let kind = match extension {
            BASE => ArchiveFileKind::Base,
            LOG => ArchiveFileKind::Log,
            _ => return None,
        };
        let fields = || NameFields(stem.split('-'));
        let file = Self::parse_legacy(fields(), kind).or_else(|| fields().parse_current(kind))?;
        // A file is opened by the name that `name()` makes from its fields, so no other spelling is
        // accepted.
        if file.first_index > file.end.index || file.name() != name {
            return None;
        }
        Some(file)
    }
}

/// The parts of a name that are not read yet.
pub(super) struct NameFields<'a>(Split<'a, char>);

impl NameFields<'_> {
    pub(super) fn next_decimal(&mut self) -> Option<u64> {
        self.0.next()?.parse().ok().filter(|number| *number <= NUMBER_MAX)
    }

    fn next_hexadecimal(&mut self) -> Option<u64> {
        u64::from_str_radix(self.0.next()?, 16).ok()
    }

    fn next_hexadecimal_u32(&mut self) -> Option<u32> {
        self.next_hexadecimal()?.try_into().ok()
    }

    fn next_time(&mut self) -> Option<UtcTime> {
        UtcTime::parse_compact(self.0.next()?)
    }

    pub(super) fn next_moment(&mut self) -> Option<Moment> {
        let index = Index(self.next_decimal()?);
        let revision = Revision(self.next_decimal()?.cast_signed());
        Some(Moment { index, revision, time: self.next_time()? })
    }

    fn next_priority(&mut self) -> Option<RestorePriority> {
        let letter = self.0.next()?;
        RestorePriority::ALL.into_iter().find(|it| it.letter() == letter)
    }

    fn next_series(&mut self) -> Option<SeriesId> {
        Some(SeriesId {
            origin: Origin(self.next_hexadecimal()?),
            timeline: Timeline::unless_zero(self.next_hexadecimal()?)?,
            // 0 is reserved for legacy files.
            number: self.next_hexadecimal_u32().filter(|number| *number != 0)?,
        })
    }

    fn next_descent(&mut self) -> Option<SeriesDescent> {
        Some(SeriesDescent {
            parent: Timeline::unless_zero(self.next_hexadecimal()?),
            branch_index: Index(self.next_decimal()?),
            continued_series_number: self.next_hexadecimal_u32()?,
            began_at: self.next_time()?,
            predecessor_end: self.next_hexadecimal().map(EntryHash),
        })
    }

    fn parse_current(mut self, kind: ArchiveFileKind) -> Option<ArchiveFile> {
        // The fields must stay in the order of the name.
        Some(ArchiveFile {
            series: self.next_series()?,
            end: self.next_moment()?,
            term: Term(self.next_decimal()?),
            end_hash: EntryHash(self.next_hexadecimal()?),
            first_index: Index(self.next_decimal()?),
            public_keys_checksum: self.next_hexadecimal_u32()?,
            restore_priority: self.next_priority()?,
            previous_hash: EntryHash(self.next_hexadecimal()?),
            descent: match kind {
                ArchiveFileKind::Base => self.next_descent()?,
                ArchiveFileKind::Log => SeriesDescent::default(),
            },
            kind,
            ..ArchiveFile::default()
        })
    }
}
