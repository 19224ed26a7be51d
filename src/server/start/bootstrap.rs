//! A member's identity and data at its first start.
//!
//! | start | identity | data |
//! |---|---|---|
//! | in a new cluster | from the flags: all initial members compute the same | the initial members, as after a snapshot at index 1 |
//! | in a running cluster | from its members, at their peer URLs | none: the leader sends a snapshot |
//! | later ones | `identity.json` | the newest checkpoint; without one, as at the first start |

use urd_base::identity::InitialMember;
use urd_base::ids::{Index, MemberId};
use urd_base::url;
use urd_config::Config;
use urd_proto::etcdserverpb::Member;
use urd_store::{Checked, Store};
use urd_wal::LogEntries;
use urd_wal::disk::ReadDisk;

use super::member_list::{MemberList, peer_urls};
use super::resolver::Resolver;
use crate::data_dir::StoredIdentity;
use crate::error::RunError;

/// Adds the initial members to a store that has none: a new cluster's, or one written by a release that did not store members.
/// `entries`, the log that will be applied to the store, distinguishes the two cases.
pub fn begin<D: ReadDisk>(
    store: &mut Store,
    stored: &StoredIdentity,
    entries: &LogEntries<'_, D>,
) -> Checked<()> {
    let first: Vec<Member> = stored.initial_members.iter().map(record).collect();
    if first.is_empty() || !store.members().is_empty() {
        return Ok(());
    }
    // Only an earlier release's log has an entry 1. Bootstrapping would put the store at index 1, and so skip that entry.
    let is_older = entries.first() == 1 && entries.last() > 0;
    if store.applied() == Index(0) && !is_older {
        store.bootstrap(&first)?;
    } else {
        store.set_members(&first)?;
    }
    Ok(())
}

/// Converts an initial member from `identity.json` to etcd's `Member` message.
pub fn record(first: &InitialMember) -> Member {
    Member {
        id: first.id,
        name: first.name.clone(),
        peer_ur_ls: first.peer_urls.clone(),
        ..Member::default()
    }
}

#[must_use]
pub fn of_new_cluster(config: &Config) -> StoredIdentity {
    let identity = config.identity();
    StoredIdentity::new(identity.cluster.0, identity.member.0, config.initial_members())
}

/// The id of a member that joins a running cluster. Its peer URLs in `--initial-cluster` identify it.
///
/// # Errors
/// `--initial-cluster` has other members than the cluster. The error texts are etcd's.
pub fn find_own(
    running: &MemberList,
    config: &Config,
    resolver: &Resolver,
) -> Result<MemberId, RunError> {
    let local = &config.initial_cluster.members;
    let invalid = |reason: String| RunError::Join { cluster: running.to_string(), reason };
    if running.members.len() != local.len() {
        return Err(invalid("member count is unequal".to_owned()));
    }
    let mut own = None;
    for member in &running.members {
        let known = peer_urls(member);
        let mut reason = String::new();
        // Compare peer URLs as text first, and use DNS only if none match: a stopped member's host name may not resolve.
        let equal = local.iter().find(|(_, urls)| url::are_equivalent(&known, urls));
        let found = equal.or_else(|| {
            local.iter().find(|(_, urls)| match resolver.are_same(&known, urls) {
                Ok(is_same) => is_same,
                Err(unresolved) => {
                    reason = format!("; {unresolved}");
                    false
                }
            })
        });
        let Some((name, _)) = found else {
            return Err(invalid(format!(
                "unmatched member while checking PeerURLs: no match found for existing member \
                     ({:x}, {:?}){reason}",
                member.id, member.peer_ur_ls
            )));
        };
        if *name == config.name {
            own = Some(member);
        }
    }
    let Some(own) = own else {
        return Err(invalid(format!("no member has the peer URLs of {:?}", config.name)));
    };
    let learners = running.members.iter().filter(|member| member.is_learner).count() as u64;
    if learners > config.max_learners {
        return Err(invalid("too many learner members in cluster".to_owned()));
    }
    Ok(MemberId(own.id))
}
