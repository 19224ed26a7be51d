//! The names of an archive's files. Every decision about an archive follows from them, so a listing needs no private key.
//!
//! ```text
//! log     SERIES-END-first-KEYS-STANDING-previous.log
//! base    SERIES-END-first-KEYS-STANDING-previous-parent-branch-followed-began.base
//! SERIES  origin-timeline-number                     hexadecimal
//! END     index-revision-time-term-link              after the last entry
//! ```
//!
//! The fields of [`ArchiveFile`] explain each part. Releases up to 0.2.0 wrote *numbered* names, which are still read:
//!
//! ```text
//! 0001-000000012346-000000012399-000000005054-20260301T120010.000Z.log
//! number   first        index       revision     time
//! ```
//!
//! A file gets its name once it is complete and durable.

use std::fmt;
use std::str::Split;

use urd_base::history::{ClusterHistory, Origin, Timeline};
use urd_base::ids::{Index, Revision, Term};
use urd_base::limits::NUMBER_MAX;

use super::link::EntryLink;
use super::time::UtcTime;

const BASE: &str = "base";
const LOG: &str = "log";

/// The timeline of data that have no history, because an earlier release or etcd has formed their cluster.
pub const UNNAMED: Timeline = Timeline(1);

/// The value of [`ArchiveFile::public_keys_checksum`] for a file that is not encrypted.
pub(super) const NOT_ENCRYPTED: u32 = 0;

/// The kind of an archive file: a log of entries, or a base (a snapshot).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ArchiveFileKind {
    #[default]
    Log,
    /// A snapshot of the whole store after a raft entry.
    Base,
}

/// A point in the store's history: just after the raft entry `index` was applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    pub index: Index,
    pub revision: Revision,
    /// When the member that wrote the archive applied the raft entry `index`.
    pub time: UtcTime,
}

/// Names a series: files of one timeline, each added by a member that had applied the entries of the files before it.
///
/// A timeline has several series if a member could not prove that, for example after a rollback to a copy of its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeriesId {
    pub origin: Origin,
    pub timeline: Timeline,
    /// A random number. It is 0 only in [`SeriesId::NUMBERED`].
    pub number: u32,
}

impl SeriesId {
    /// All files with numbered names.
    pub const NUMBERED: Self = Self { origin: Origin(0), timeline: Timeline(0), number: 0 };

    /// The id of the series `number` for data with the origin and the timeline in `history`. Data without a history, or whose
    /// timeline is still pending, get the timeline `UNNAMED`.
    pub fn of(history: Option<&ClusterHistory>, number: u32) -> Self {
        match history {
            Some(ClusterHistory { origin, timeline, .. }) if *timeline != Timeline::PENDING => {
                Self { origin: *origin, timeline: *timeline, number }
            }
            _ => Self { origin: Origin(0), timeline: UNNAMED, number },
        }
    }

    /// Whether both series have the same origin and timeline. Their numbers may differ.
    pub fn has_timeline_of(self, other: Self) -> bool {
        self.origin == other.origin && self.timeline == other.timeline
    }

    /// Whether the series has the origin and the timeline of data with this `history`.
    pub(super) fn belongs_to(self, history: Option<&ClusterHistory>) -> bool {
        self == Self::of(history, self.number)
    }

    /// The prefix of the names of this series' files.
    pub fn name_prefix(self) -> String {
        format!("{}-{}-{:08x}-", self.origin, self.timeline, self.number)
    }

    /// A text that sorts before the names of its files that end at `index` or later, and after the names of its other files.
    pub fn name_bound(self, index: Index) -> String {
        format!("{}{:012}", self.name_prefix(), index.0)
    }
}

impl Default for SeriesId {
    fn default() -> Self {
        Self::NUMBERED
    }
}

/// Writes the name by which a user chooses the series.
impl fmt::Display for SeriesId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The files of releases up to 0.2.0 have no timeline, so their series has a fixed name.
        if *self == Self::NUMBERED {
            return f.write_str("earlier");
        }
        write!(f, "{}-{:08x}", self.timeline, self.number)
    }
}

/// How much speaks for a series as the default of a restore. Only the series with the highest standing are candidates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// The cluster has no data of clients.
    Empty,
    /// The cluster has brought its data into an archive with other data, and no client has written since.
    Unused,
    /// Clients have written, or the series carries on the data that the archive had.
    #[default]
    Used,
}

impl Standing {
    const ALL: [Self; 3] = [Self::Empty, Self::Unused, Self::Used];

    /// The letter for this standing in a file's name.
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
    pub branch: Index,
    /// The number of another series whose last entry the first member of this series had applied, or 0.
    pub followed_number: u32,
    /// When the series began.
    pub began_at: UtcTime,
}

impl SeriesDescent {
    /// Whether the member that began this series had applied the last entry of the series `other`.
    pub(super) fn follows(&self, other: SeriesId) -> bool {
        self.followed_number != 0 && self.followed_number == other.number
    }
}

/// A file of an archive, as its name describes it. A numbered name has only `number`, `kind`, `first_index` and `end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveFile {
    pub series: SeriesId,
    /// In a numbered name, the file's branch of history, from 1. Otherwise 0.
    pub number: u64,
    pub kind: ArchiveFileKind,
    /// Index of a log's first entry. For a base after a gap, the first entry that is missing; for other bases, `end.index`.
    pub first_index: Index,
    /// Index, revision and time of the file's last entry.
    pub end: Moment,
    /// The term of the last entry.
    pub term: Term,
    /// The link of the last entry.
    pub link: EntryLink,
    /// The link of the file that this one continues. A base has one only after a gap; otherwise it is 0.
    pub previous_link: EntryLink,
    /// A checksum of the public keys for which the file is encrypted, or 0 if it is not encrypted.
    pub public_keys_checksum: u32,
    pub standing: Standing,
    /// Only a base has one.
    pub descent: SeriesDescent,
}

impl ArchiveFile {
    /// Whether a release up to 0.2.0 has written the file. Its name then has a number in place of a timeline and of links.
    pub fn is_numbered(&self) -> bool {
        self.series == SeriesId::NUMBERED
    }

    /// The file's name, which has all its fields, so that a listing alone describes an archive. A link is a hash that identifies
    /// an entry. A numbered file has the shorter form of releases up to 0.2.0.
    pub fn name(&self) -> String {
        let Self {
            series,
            number,
            first_index,
            term,
            link,
            previous_link,
            public_keys_checksum,
            ..
        } = self;
        let index = self.end.index;
        let revision = self.end.revision.0;
        let time = self.end.time.compact();
        if self.is_numbered() {
            let kind = if self.kind == ArchiveFileKind::Base { BASE } else { LOG };
            return format!(
                "{number:04}-{:012}-{:012}-{revision:012}-{time}.{kind}",
                first_index.0, index.0
            );
        }
        let standing = self.standing.letter();
        let series_and_index = series.name_bound(index);
        let common = format!(
            "{series_and_index}-{revision}-{time}-{term}-{link}-{first_index}-{public_keys_checksum:x}-{standing}"
        );
        match self.kind {
            ArchiveFileKind::Log => format!("{common}-{previous_link}.{LOG}"),
            ArchiveFileKind::Base => {
                let SeriesDescent { parent, branch, followed_number, began_at } = self.descent;
                let parent = parent.map_or(0, |parent| parent.0);
                format!(
                    "{common}-{previous_link}-{parent:x}-{branch}-{followed_number:x}-{}.{BASE}",
                    began_at.compact()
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
        // Try the numbered form of releases up to 0.2.0, and then the current form.
        let file = fields().parse_numbered(kind).or_else(|| fields().parse_linked(kind))?;
        // A file is opened by the name that `name()` makes from its fields, so no other spelling is accepted.
        if file.first_index > file.end.index || file.name() != name {
            return None;
        }
        Some(file)
    }
}

/// The parts of a name that are not read yet.
struct NameFields<'a>(Split<'a, char>);

impl NameFields<'_> {
    fn next_decimal(&mut self) -> Option<u64> {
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

    /// Parses the next three fields of a file's name: index, revision and time.
    fn next_moment(&mut self) -> Option<Moment> {
        let index = Index(self.next_decimal()?);
        let revision = Revision(self.next_decimal()?.cast_signed());
        Some(Moment { index, revision, time: self.next_time()? })
    }

    fn next_standing(&mut self) -> Option<Standing> {
        let letter = self.0.next()?;
        Standing::ALL.into_iter().find(|it| it.letter() == letter)
    }

    /// Parses the fields `origin-timeline-number`.
    fn next_series(&mut self) -> Option<SeriesId> {
        Some(SeriesId {
            origin: Origin(self.next_hexadecimal()?),
            timeline: Timeline::unless_zero(self.next_hexadecimal()?)?,
            // The number 0 is reserved for the files of releases up to 0.2.0.
            number: self.next_hexadecimal_u32().filter(|number| *number != 0)?,
        })
    }

    /// Parses the fields `parent-branch-followed-began`, which say where a series comes from.
    fn next_descent(&mut self) -> Option<SeriesDescent> {
        Some(SeriesDescent {
            parent: Timeline::unless_zero(self.next_hexadecimal()?),
            branch: Index(self.next_decimal()?),
            followed_number: self.next_hexadecimal_u32()?,
            began_at: self.next_time()?,
        })
    }

    /// Parses a name of releases up to 0.2.0: `number-first-index-revision-time`. A base's first entry must be its last.
    fn parse_numbered(mut self, kind: ArchiveFileKind) -> Option<ArchiveFile> {
        let number = self.next_decimal()?;
        let first_index = Index(self.next_decimal()?);
        let end = self.next_moment()?;
        if kind != ArchiveFileKind::Log && first_index != end.index {
            return None;
        }
        Some(ArchiveFile { number, kind, first_index, end, ..ArchiveFile::default() })
    }

    /// Parses a name in the current form of `ArchiveFile::name`. It has links: hashes of the file's last entry and of the entry
    /// that the file continues. The descent, which only a base (a snapshot) has, says where its series comes from.
    fn parse_linked(mut self, kind: ArchiveFileKind) -> Option<ArchiveFile> {
        // The fields are in the order of the name.
        Some(ArchiveFile {
            series: self.next_series()?,
            end: self.next_moment()?,
            term: Term(self.next_decimal()?),
            link: EntryLink(self.next_hexadecimal()?),
            first_index: Index(self.next_decimal()?),
            public_keys_checksum: self.next_hexadecimal_u32()?,
            standing: self.next_standing()?,
            previous_link: EntryLink(self.next_hexadecimal()?),
            descent: match kind {
                ArchiveFileKind::Base => self.next_descent()?,
                ArchiveFileKind::Log => SeriesDescent::default(),
            },
            kind,
            ..ArchiveFile::default()
        })
    }
}
