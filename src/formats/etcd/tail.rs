//! Translates uncommitted entries of Urd's log into entries of etcd's, with the same indexes and
//! terms.
//!
//! An entry of etcd has one request, and one of Urd may have many. So an entry is translated only
//! if at most one of its requests changes data. Names of members and remaining TTLs of leases are
//! left out: etcd publishes the names again, and a lease without a checkpoint gets its whole TTL.

use urd_base::ids::{Index, Term};
use urd_proto::etcdserverpb::LeaseRevokeRequest;
use urd_store::auth::AuthRequest;
use urd_store::command::{Batch, Command};
use urd_store::lease::LeaseChange;
use urd_store::{Checked, Store};

use super::import::request;
use super::wal::message::{Position, WalEntry};

/// Applies the entry at `position` to the store, and returns an entry of etcd with the same effect.
/// `None` if that would take more than one request of etcd, or would change users, members or v2's
/// keys. Also if it closes a [gap](urd_store::gaps), because a member that has committed the entry
/// gives etcd a higher revision.
///
/// # Panics
/// If the entry does not follow the store's last one.
pub fn translate(
    store: &mut Store,
    position: Position,
    batch: &Batch,
) -> Checked<Option<WalEntry>> {
    let Position { index, term } = position;
    let revision_before = store.revision();
    let had_open_gap = store.gaps().is_open();
    let outcomes = store.apply(Index(index), Term(term), batch)?;
    if had_open_gap && !store.gaps().is_open() {
        return Ok(None);
    }
    let has_changed_keys = store.revision() != revision_before;
    let mut writes = Vec::new();
    for (command, outcome) in batch.commands().iter().zip(&outcomes) {
        if outcome.is_ok() && is_needed_in_etcd(command, has_changed_keys) {
            writes.push(command.decompressed().unwrap_or_else(|| command.clone()));
        }
    }
    // etcd's log has a revocation for each expired lease.
    for change in store.lease_changes() {
        if let LeaseChange::Revoked { id, expired: true } = change {
            writes.push(Command::LeaseRevoke(LeaseRevokeRequest { id: id.0 }));
        }
    }
    // An entry that came from etcd's log and changes the members or the cluster version
    // (`v2_changes`) is not translated.
    if batch.etcd_marker().is_some_and(|marker| marker.v2_changes > 0) {
        return Ok(None);
    }
    // With authentication, the translated entry runs as `root` in etcd: Urd's store has already
    // checked the real caller.
    let root_caller = store.auth().root_caller();
    let data = match &writes[..] {
        [] => Vec::new(),
        [write] => match request::encode(write, root_caller.as_ref()) {
            Some(data) => data,
            None => return Ok(None),
        },
        _ => return Ok(None),
    };
    Ok(Some(WalEntry { kind: WalEntry::REQUEST, term, index, data: data.into() }))
}

/// Whether an accepted request must be in etcd's log. `has_changed_keys` says whether its entry
/// created a revision.
///
/// The caller writes revocations in place of an expiry. etcd agrees on its own cluster version, so
/// Urd's version and downgrade do not apply. `Identify` records ids that only Urd has, and a login
/// changes no data.
fn is_needed_in_etcd(command: &Command, has_changed_keys: bool) -> bool {
    match command {
        Command::DeleteRange(_) | Command::Txn(_) | Command::CompressedTxn(_) => has_changed_keys,
        Command::LeaseExpiry(_)
        | Command::LeaseCheckpoints(_)
        | Command::MemberPublish(_)
        | Command::ClusterVersion(_)
        | Command::Identify(_)
        | Command::Downgrade(_)
        | Command::Auth(AuthRequest::Authenticate(_)) => false,
        Command::Put(_)
        | Command::Compaction(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::Alarm(_)
        | Command::MemberAdd(_)
        | Command::MemberRemove(_)
        | Command::MemberPromote(_)
        | Command::MemberUpdate(_)
        | Command::V2(_)
        | Command::V2Expiry(_)
        | Command::Auth(_)
        | Command::Migration(_)
        | Command::CompressedPut(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use urd_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
    use urd_store::command::{BatchBuilder, LeaseExpiry};

    use super::*;
    use crate::etcd::import::request::{EntryContent, Hashing};

    #[test]
    fn the_entry_that_closes_a_gap_is_not_translated() {
        let mut store = Store::new();
        store.begin_cluster(&[]).unwrap();
        let closing = urd_store::history::Identify::default().with_time(std::time::Duration::ZERO);
        let batch = BatchBuilder::of_command(&Command::Identify(closing)).finish();
        let batch = Batch::decode(batch).unwrap();
        let mut is_translated =
            |index| translate(&mut store, Position { index, term: 1 }, &batch).unwrap().is_some();
        assert_eq!([is_translated(1), is_translated(2)], [false, true]);
    }

    #[test]
    fn an_entry_is_translated_if_one_request_at_most_changes_data() {
        let mut store = Store::new();
        // The outer `None`: not translated. The inner one: an empty entry.
        let mut translated = |commands: &[&Command]| {
            let mut batch = BatchBuilder::default();
            for command in commands {
                batch.append_command(command);
            }
            let position = Position { index: store.applied().0 + 1, term: 3 };
            let entry = translate(&mut store, position, &Batch::decode(batch.finish()).unwrap())
                .unwrap()?;
            assert_eq!((entry.index, entry.term), (position.index, 3));
            let hashing = Hashing { salt: &[], is_before_3_5: false };
            Some(match EntryContent::decode(entry.data, Some(&hashing)).unwrap() {
                EntryContent::V3(command, _) => Some(command),
                _ => None,
            })
        };
        let value = (0..200).map(|line| format!("this is line {line}\n"));
        let value = value.collect::<String>().into();
        let request = PutRequest { key: "a".into(), value, ..PutRequest::default() };
        let put = request.clone();
        let leased = PutRequest { lease: 7, ..request };
        let put = Command::Put(put);
        let leased = Command::Put(leased);
        assert_eq!(translated(&[]), Some(None));
        assert_eq!(translated(&[&put.compressed().unwrap()]), Some(Some(put.clone())));
        assert_eq!(translated(&[&leased, &put]), Some(Some(put.clone())), "there is no lease");
        assert_eq!(translated(&[&put, &put]), None);
        let grant = Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 });
        assert_eq!(translated(&[&grant]), Some(Some(grant.clone())));
        let expiry = Command::LeaseExpiry(LeaseExpiry { as_of: 99, leases: vec![7, 8] });
        let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id: 7 });
        assert_eq!(translated(&[&expiry]), Some(Some(revoke)));
    }
}
