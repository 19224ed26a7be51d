//! A member's identity and data at its first start.
//!
//! - In a new cluster, all initial members compute the same identity from the flags. The store
//!   begins with the initial members, as if after a snapshot at index 1.
//! - A member that joins a running cluster gets its identity from the other members, and has no
//!   data until the leader sends a snapshot.
//! - Later starts read `identity.json` and the newest checkpoint. Without a checkpoint, the store
//!   begins as it did at the first start.

use urd_base::identity::InitialMember;
use urd_base::ids::{Index, MemberId};
use urd_base::url;
use urd_config::Config;
use urd_proto::etcdserverpb::Member;
use urd_store::{Checked, Store};
use urd_wal::LogEntries;
use urd_wal::disk::ReadDisk;

use crate::data_dir::StoredIdentity;
use crate::error::RunError;
use crate::member_list::{MemberList, peer_urls};
use crate::resolver::CachingResolver;

/// Adds the initial members to a store that has none: a new cluster's, or one written by a release
/// that did not store members. `entries`, the log that will be applied to the store, distinguishes
/// the two cases.
pub fn add_initial_members<D: ReadDisk>(
    store: &mut Store,
    identity: &StoredIdentity,
    entries: &LogEntries<'_, D>,
) -> Checked<()> {
    let initial_members: Vec<Member> =
        identity.initial_members.iter().map(to_member_message).collect();
    if initial_members.is_empty() || !store.members().is_empty() {
        return Ok(());
    }
    // Only an earlier release's log has an entry 1. Bootstrapping would put the store at index 1,
    // and so skip that entry.
    let is_log_of_earlier_release = entries.first() == 1 && entries.last() > 0;
    if store.applied() == Index(0) && !is_log_of_earlier_release {
        store.bootstrap(&initial_members)
    } else {
        store.set_members(&initial_members)
    }
}

pub fn to_member_message(initial_member: &InitialMember) -> Member {
    Member {
        id: initial_member.id,
        name: initial_member.name.clone(),
        peer_urls: initial_member.peer_urls.clone(),
        ..Member::default()
    }
}

/// The identity of this member in the new cluster that its flags describe.
#[must_use]
pub fn of_new_cluster(config: &Config) -> StoredIdentity {
    let identity = config.identity();
    StoredIdentity::new(identity.cluster.0, identity.member.0, config.initial_members())
}

/// The id of a member that joins a running cluster. Its peer URLs in `--initial-cluster` identify
/// it.
///
/// # Errors
/// `--initial-cluster` has other members than the cluster. The error texts are etcd's.
pub(crate) fn find_own_id(
    running: &MemberList,
    config: &Config,
    resolver: &CachingResolver,
) -> Result<MemberId, RunError> {
    let invalid = |reason: String| RunError::Join { cluster: running.to_string(), reason };
    if running.members.len() != config.initial_cluster.members.len() {
        return Err(invalid("member count is unequal".to_owned()));
    }
    let mut own_member = None;
    for member in &running.members {
        if name_in_flags(member, config, resolver).map_err(invalid)? == config.name {
            own_member = Some(member);
        }
    }
    let Some(own_member) = own_member else {
        return Err(invalid(format!("no member has the peer URLs of {:?}", config.name)));
    };
    let learner_count = running.members.iter().filter(|member| member.is_learner).count() as u64;
    if learner_count > config.max_learners {
        return Err(invalid("too many learner members in cluster".to_owned()));
    }
    Ok(MemberId(own_member.id))
}

/// The name under which `--initial-cluster` lists the peer URLs of `member`. The error has etcd's
/// text, and the last failure of DNS.
fn name_in_flags<'a>(
    member: &Member,
    config: &'a Config,
    resolver: &CachingResolver,
) -> Result<&'a str, String> {
    let flag_members = &config.initial_cluster.members;
    let member_urls = peer_urls(member);
    // Compare peer URLs as text first, and use DNS only if none match: a stopped member's host name
    // may not resolve.
    if let Some((name, _)) =
        flag_members.iter().find(|(_, urls)| url::are_equivalent(&member_urls, urls))
    {
        return Ok(name);
    }
    let mut dns_failure = String::new();
    for (name, urls) in flag_members {
        match resolver.are_same(&member_urls, urls) {
            Ok(true) => return Ok(name),
            Ok(false) => {}
            Err(unresolved) => dns_failure = format!("; {unresolved}"),
        }
    }
    Err(format!(
        "unmatched member while checking PeerURLs: no match found for existing member ({:x}, {:?}){dns_failure}",
        member.id, member.peer_urls
    ))
}
