//! The part of a handshake identity from which two sides of a cluster decide which one serves.
//!
//! ```text
//! standing   member | flags | advertised address | verified address | generation | timeline
//!            | index and term of the last etcd entry | ancestors | removed ids | seats
//! flags      1 has a leader, 2 has caught up, 4 is superseded, 8 has a host name,
//!            16 knows of a revert
//! seat       id | address | flags (1 voter, 2 started) | sighted generation
//! ```
//!
//! Each number has 8 bytes, little-endian, and 0 means none. Each of the three lists begins with
//! its length.

use serde::{Deserialize, Serialize};
use urd_base::history::Timeline;
use urd_base::ids::MemberId;
use urd_base::numbers::{ByteReader, put_numbers};
use urd_base::random::SplitMix64;

use super::nonces::LastEtcdEntry;

/// The maximum length of each encoded list.
const ITEMS_MAX: usize = 512;

/// A hash of a member's peer URLs, in any order. It is stored and sent, so the function must not
/// change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressHash(u64);

impl AddressHash {
    #[must_use]
    pub fn of(peer_urls: &[String]) -> Self {
        let mix = |hash: u64, byte: u8| SplitMix64::new(hash ^ u64::from(byte)).draw();
        let hashes = peer_urls.iter().map(|url| url.bytes().fold(0, mix));
        Self(hashes.fold(0, u64::wrapping_add).max(1))
    }
}

/// What a process knows about its own peer address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Whereabouts {
    /// From `--initial-advertise-peer-urls`. The member list of an old copy may still have an
    /// earlier address.
    pub advertised: Option<AddressHash>,
    /// The listed address of the member, once the process has dialled it and reached itself. Never
    /// set for a host name, which the machine of a restore drill may resolve to itself.
    pub verified: Option<AddressHash>,
    /// Whether the listed address has a host name, which may mean another machine to a peer.
    pub has_host_name: bool,
}

/// An entry of the member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seat {
    pub(super) id: MemberId,
    pub(super) address: AddressHash,
    pub(super) is_voter: bool,
    pub(super) is_started: bool,
    /// The highest generation that this member has shown to the list's owner while it ran at
    /// `address`.
    pub(super) sighted: Option<u64>,
}

/// A member's view of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    pub(super) member: MemberId,
    pub(super) has_leader: bool,
    pub(super) has_caught_up: bool,
    pub(super) whereabouts: Whereabouts,
    /// See [`Members::generation`](urd_store::members::Members::generation).
    pub(super) generation: u64,
    pub(super) timeline: Option<Timeline>,
    /// Only until the log has an id.
    pub(super) last_etcd_entry: Option<LastEtcdEntry>,
    pub(super) knows_of_revert: bool,
    pub(super) is_superseded: bool,
    /// The timelines from which this one descends, and those that an operator has overruled by
    /// forcing it.
    pub(super) ancestors: Vec<Timeline>,
    pub(super) removed: Vec<MemberId>,
    pub(super) seats: Vec<Seat>,
}

impl Standing {
    pub(super) const BYTES_MAX: usize = 8 * (11 + 6 * ITEMS_MAX);

    pub(super) fn seat(&self, id: MemberId) -> Option<&Seat> {
        self.seats.iter().find(|seat| seat.id == id)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &Seat> {
        self.seats.iter().filter(|seat| seat.is_voter)
    }

    /// Whether these voters are a majority in the list of `other` too, and any quorum of theirs
    /// leaves that side without one.
    pub(super) fn outvotes(&self, other: &Self) -> bool {
        let quorum = |side: &Self| side.voters().count() / 2 + 1;
        let common = self.voters().filter(|own| other.voters().any(|it| it.id == own.id)).count();
        let all = self.voters().count() + other.voters().count() - common;
        common >= quorum(other) && quorum(self) + quorum(other) > all
    }

    /// The address that the member's own list has for it.
    pub(super) fn address(&self) -> Option<AddressHash> {
        Some(self.seat(self.member)?.address)
    }

    pub(super) fn lists_address_of(&self, other: &Self) -> bool {
        self.seats.iter().any(|seat| Some(seat.address) == other.address())
    }

    pub(super) fn has_removed(&self, other: &Self) -> bool {
        self.removed.contains(&other.member)
    }

    /// Whether `id` is a current or a removed member.
    pub(super) fn knows(&self, id: MemberId) -> bool {
        self.seat(id).is_some() || self.removed.contains(&id)
    }

    pub(super) fn descends_from(&self, other: &Self) -> bool {
        other.timeline.is_some_and(|timeline| self.ancestors.contains(&timeline))
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let flags = |first: bool, second: bool| u64::from(first) | (u64::from(second) << 1);
        let Whereabouts { advertised, verified, has_host_name } = self.whereabouts;
        let own_flags = flags(self.has_leader, self.has_caught_up)
            | (flags(self.is_superseded, has_host_name) << 2)
            | (u64::from(self.knows_of_revert) << 4);
        put_numbers(out, &[self.member.0, own_flags]);
        put_numbers(out, &[advertised, verified].map(|address| address.map_or(0, |it| it.0)));
        put_numbers(out, &[self.generation, self.timeline.map_or(0, |it| it.0)]);
        put_numbers(out, &self.last_etcd_entry.map_or([0, 0], |it| [it.index, it.term]));
        put_list(out, &self.ancestors, |timeline| [timeline.0]);
        put_list(out, &self.removed, |id| [id.0]);
        put_list(out, &self.seats, |it| {
            [it.id.0, it.address.0, flags(it.is_voter, it.is_started), it.sighted.unwrap_or(0)]
        });
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Option<Self> {
        let unless_zero = |number: u64| (number != 0).then_some(number);
        let [member, flags, advertised, verified, generation, timeline] = reader.numbers()?;
        let [index, term] = reader.numbers()?;
        let [advertised, verified] =
            [advertised, verified].map(|address| unless_zero(address).map(AddressHash));
        Some(Self {
            member: MemberId(member),
            has_leader: flags & 1 != 0,
            has_caught_up: flags & 2 != 0,
            is_superseded: flags & 4 != 0,
            knows_of_revert: flags & 16 != 0,
            whereabouts: Whereabouts { advertised, verified, has_host_name: flags & 8 != 0 },
            generation,
            timeline: Timeline::unless_zero(timeline),
            last_etcd_entry: unless_zero(index).map(|index| LastEtcdEntry { index, term }),
            ancestors: read_list(reader, |[timeline]| Timeline(timeline))?,
            removed: read_list(reader, |[id]| MemberId(id))?,
            seats: read_list(reader, |[id, address, flags, sighted]| Seat {
                id: MemberId(id),
                address: AddressHash(address),
                is_voter: flags & 1 != 0,
                is_started: flags & 2 != 0,
                sighted: unless_zero(sighted),
            })?,
        })
    }
}

fn put_list<T, const N: usize>(out: &mut Vec<u8>, items: &[T], encode: impl Fn(&T) -> [u64; N]) {
    put_numbers(out, &[items.len().min(ITEMS_MAX) as u64]);
    for item in items.iter().take(ITEMS_MAX) {
        put_numbers(out, &encode(item));
    }
}

fn read_list<T, const N: usize>(
    reader: &mut ByteReader<'_>,
    decode: impl Fn([u64; N]) -> T,
) -> Option<Vec<T>> {
    (0..reader.u64()?).map(|_| reader.numbers().map(&decode)).collect()
}
