//! Which timeline a restore takes, judged by the names of the files.

use urd_archive_settings::UtcTime;
use urd_base::history::{Origin, Timeline};
use urd_base::ids::{ClusterId, Index, MemberId, Revision};

use crate::archive::catalogue::{
    ArchiveFile, ArchiveFileKind, Catalogue, EntryHash, Moment, NotArchived, RestorePriority,
    RestoreTarget, SeriesDescent, SeriesId, UNNAMED,
};
use crate::archive::choice::choose;
use crate::archive::file::{ArchiveOwner, decode_head, encode_head};
use crate::archive::times::ClockEvidence;

/// A base at `since`, and a log up to `until`. Both numbers are indexes, revisions and times.
fn series(
    timeline: u64,
    parent: u64,
    since: u64,
    until: u64,
    restore_priority: RestorePriority,
) -> Vec<ArchiveFile> {
    let series = SeriesId { origin: Origin(1), timeline: Timeline(timeline), number: since as u32 };
    let end = |at: u64| Moment {
        index: Index(at),
        revision: Revision(at.cast_signed()),
        time: UtcTime(at),
    };
    let common = ArchiveFile { series, restore_priority, ..ArchiveFile::default() };
    let descent = SeriesDescent {
        parent: Timeline::unless_zero(parent),
        began_at: UtcTime(since),
        ..SeriesDescent::default()
    };
    let base = ArchiveFile {
        kind: ArchiveFileKind::Base,
        first_index: Index(since),
        end: end(since),
        end_hash: EntryHash(2),
        descent,
        ..common
    };
    vec![
        base,
        ArchiveFile {
            first_index: Index(since + 1),
            end: end(until),
            previous_hash: EntryHash(2),
            end_hash: EntryHash(4),
            ..common
        },
    ]
}

fn used(timeline: u64, parent: u64, since: u64, until: u64) -> Vec<ArchiveFile> {
    series(timeline, parent, since, until, RestorePriority::Used)
}

/// The last index that a restore reaches, or the number of timelines that it offers.
fn newest(all: &[Vec<ArchiveFile>], name: Option<&str>) -> Result<u64, usize> {
    let catalogue: Catalogue = all.concat().into_iter().collect();
    match choose(&catalogue, name)
        .and_then(|choice| choice.plan(RestoreTarget::Newest, None, &ClockEvidence::none()))
    {
        Ok(files) => Ok(files.logs.last().unwrap_or(&files.base).end.index.0),
        Err(NotArchived::NeedsName { timelines, .. }) => Err(timelines.len()),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn a_restore_takes_the_newest_descendant_or_asks() {
    let first = || used(10, 0, 1, 9);
    let unused = |timeline, parent| series(timeline, parent, 11, 19, RestorePriority::Unused);
    let empty = |timeline, since| series(timeline, 0, since, since + 8, RestorePriority::Empty);
    let mut later = unused(20, 10);
    later[0].descent.branch_index = Index(10);
    for (case, all, expected) in [
        ("a child with later entries of its parent", vec![first(), later], Ok(19)),
        ("a child", vec![first(), used(20, 10, 11, 19)], Ok(19)),
        ("a grandchild", vec![first(), unused(20, 10), used(30, 20, 21, 29)], Ok(29)),
        ("a rollback", vec![first(), used(10, 0, 11, 19)], Ok(19)),
        ("a child without writes", vec![first(), unused(20, 10)], Ok(9)),
        ("another cluster without writes", vec![first(), unused(20, 0)], Ok(9)),
        ("an empty cluster", vec![first(), empty(20, 11)], Ok(9)),
        ("only empty clusters", vec![empty(10, 1), empty(20, 11)], Ok(19)),
        ("another cluster", vec![first(), used(20, 0, 11, 19)], Err(2)),
        ("two children", vec![first(), used(20, 10, 11, 19), used(30, 10, 21, 29)], Err(2)),
        ("the parent went on", vec![used(10, 0, 1, 15), used(20, 10, 11, 19)], Err(2)),
        ("a clone", vec![used(10, 0, 1, 15), used(10, 0, 11, 19)], Err(2)),
        ("a rollback without its base", vec![first(), used(10, 0, 11, 19).split_off(1)], Err(1)),
    ] {
        assert_eq!(newest(&all, None), expected, "{case}");
    }
}

#[test]
fn no_clock_decides_whether_an_ancestor_went_on() {
    let with_times = |mut files: Vec<ArchiveFile>, times: [u64; 3], predecessor: Option<u64>| {
        files[0].descent.began_at = UtcTime(times[0]);
        files[0].descent.predecessor_end = predecessor.map(EntryHash);
        (files[0].end.time, files[1].end.time) = (UtcTime(times[1]), UtcTime(times[2]));
        files[1].end_hash = EntryHash(files[1].end.index.0 * 10);
        files
    };
    let gone_on = |mut files: Vec<ArchiveFile>, time| {
        let last = files[1];
        let end = Moment { index: last.end.index.next(), time: UtcTime(time), ..last.end };
        let (previous_hash, end_hash) = (last.end_hash, EntryHash(last.end_hash.0 + 2));
        files.push(ArchiveFile { first_index: end.index, end, previous_hash, end_hash, ..last });
        files
    };
    let times = || [1, 50, 9000].into_iter();
    for (first, (second, third)) in
        times().flat_map(|a| times().flat_map(move |b| times().map(move |c| (a, (b, c)))))
    {
        let began_at = first.max(second) + 1;
        let parent = with_times(used(10, 0, 1, 9), [0, 0, first], None);
        let child = with_times(used(20, 10, 11, 19), [began_at, second, second], Some(90));
        let grandchild =
            with_times(used(30, 20, 21, 29), [third.max(began_at + 1), third, third], Some(190));
        assert_eq!(newest(&[parent.clone(), child.clone(), grandchild.clone()], None), Ok(29));
        for time in times() {
            let all = [parent.clone(), gone_on(child.clone(), time), grandchild.clone()];
            assert_eq!(newest(&all, None), Err(2));
            let all = [gone_on(parent.clone(), time), child.clone(), grandchild.clone()];
            assert_eq!(newest(&all, None), Err(2));
        }
    }
}

#[test]
fn a_base_has_a_name_with_and_without_a_predecessor() {
    let mut base = used(20, 10, 11, 19)[0];
    let of_earlier_releases = "0000000000000001-0000000000000014-0000000b-000000000011-11-\
        19700101T000000.011Z-0-0000000000000002-11-0-u-0000000000000000-a-0-0-19700101T000000.011Z";
    assert_eq!(ArchiveFile::parse(&format!("{of_earlier_releases}.base")), Some(base));
    base.descent.predecessor_end = Some(EntryHash(4));
    let name = format!("{of_earlier_releases}-0000000000000004.base");
    assert_eq!(ArchiveFile::parse(&name), Some(base));
}

#[test]
fn only_a_base_with_a_predecessor_has_format_4() {
    let owner = ArchiveOwner { cluster: ClusterId(1), member: MemberId(0) };
    let mut base = used(20, 10, 11, 19)[0];
    for (predecessor, format) in [(None, 3), (Some(EntryHash(4)), 4)] {
        base.descent.predecessor_end = predecessor;
        let head = encode_head(owner, &base).try_into().unwrap();
        assert_eq!(decode_head(&head, &base, "base".as_ref()).unwrap(), owner);
        assert_eq!(head[8..12], [format, 0, 0, 0]);
    }
}

#[test]
fn a_name_chooses_a_timeline() {
    let all =
        [used(10, 0, 1, 9), used(10, 0, 11, 19), series(20, 0, 21, 29, RestorePriority::Empty)];
    assert_eq!(newest(&all, Some("0000000000000014")), Ok(29));
    assert_eq!(newest(&all, Some("000000000000000a")), Ok(19));
    assert_eq!(newest(&all, Some("000000000000000a-00000001")), Ok(9));
    assert_eq!(newest(&all, Some("000000000000000a-00000001-0000000000000002")), Ok(1));
    assert_eq!(newest(&all, Some("other")), Err(3));
}

#[test]
fn a_moment_before_the_branch_comes_from_the_parent() {
    let catalogue: Catalogue =
        [used(10, 0, 1, 9), used(20, 10, 11, 19)].concat().into_iter().collect();
    let choice = choose(&catalogue, None).unwrap();
    let timeline = |target| {
        choice
            .plan(target, None, &ClockEvidence::none())
            .ok()
            .map(|files| files.base.series.timeline.0)
    };
    assert_eq!(
        [5, 10, 15].map(|at| timeline(RestoreTarget::Time(UtcTime(at)))),
        [Some(10), None, Some(20)]
    );
    assert_eq!(
        [5, 10, 15].map(|at| timeline(RestoreTarget::Revision(Revision(at)))),
        [Some(10), None, Some(20)]
    );
}

#[test]
fn a_child_whose_clock_was_behind_does_not_hide_the_times_of_its_parent() {
    let mut parent = used(10, 0, 1, 9);
    parent[1].end.time = UtcTime(9000);
    let mut child = used(20, 10, 11, 19);
    child[0].descent.began_at = UtcTime(9001);
    child[1].end.time = UtcTime(19_000);
    let catalogue: Catalogue = [parent, child].concat().into_iter().collect();
    let target = RestoreTarget::Time(UtcTime(5000));
    let planned = choose(&catalogue, None).unwrap().plan(target, None, &ClockEvidence::none());
    assert!(matches!(planned, Err(NotArchived::AmbiguousTime { .. })), "{planned:?}");
}

#[test]
fn during_an_upgrade_the_release_with_the_later_entry_counts() {
    let rename = |files: Vec<ArchiveFile>, series, legacy_timeline| -> Vec<ArchiveFile> {
        files.into_iter().map(|file| ArchiveFile { series, legacy_timeline, ..file }).collect()
    };
    let legacy = |until| rename(used(10, 0, 1, until), SeriesId::LEGACY, 1);
    let unnamed = || rename(used(10, UNNAMED.0, 11, 19), SeriesId::of(None, 5), 0);
    assert_eq!(newest(&[legacy(15), unnamed()], None), Ok(19));
    assert_eq!(newest(&[legacy(25), unnamed()], None), Ok(25));
    assert_eq!(newest(&[legacy(25), unnamed(), used(20, UNNAMED.0, 31, 39)], None), Ok(39));
    assert_eq!(newest(&[legacy(25), used(20, 0, 31, 39)], None), Err(2));
}
