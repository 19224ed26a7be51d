//! `urdutl export`: creates a data directory for etcd from that of a member of Urd.

use std::io::Write;
use std::path::PathBuf;

use urd_formats::etcd::new_member;
use urd_formats::etcd::wal::message::Owner;
use urd_store::members;

use crate::failure::Failure;
use crate::import::cluster_of_one;
use crate::member::{Directories, OfflineMember, check_store};
use crate::target::NewMemberArgs;

/// Create a data directory for etcd 3.4 to 3.7
///
/// Revisions, leases, users and roles are kept. v2 keys keep their indexes, for an etcd with the v2
/// API (3.4 and 3.5 with --enable-v2).
///
/// A single-member cluster keeps its name and URLs. For any other cluster, list the initial members
/// of the new one, and run this once for each of them, with the same --data-dir.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    directories: Directories,
    /// The data directory to create, for etcd's --data-dir
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Omit the v2 keys: etcd 3.6 does not start with them
    #[arg(long)]
    without_v2: bool,
    /// The etcd member's name [default: that of the exported member, if it was the only one]
    #[arg(long)]
    name: Option<String>,
    /// All members of the new cluster, as name=peer URL, separated by commas [default: this one]
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,
    /// The new cluster's token
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// The etcd member's peer URLs, as in --initial-cluster [default: those of the exported member,
    /// if it was the only one]
    #[arg(long, value_name = "URLS")]
    initial_advertise_peer_urls: Option<String>,
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let member = OfflineMember::open(&args.directories)?;
    let mut store = member.recovered_store()?;
    check_store(&store)?;
    let exported_id = member.identity()?.map_or(0, |identity| identity.member_id);
    let members = store.members().to_vec();
    let exported = members.iter().find(|member| member.id == exported_id);
    let exported = exported.cloned().unwrap_or_default();
    let new_identity = new_member_args(args, &exported, members.len())?.resolve()?.identity;
    let new_members = new_identity.initial_members.iter().map(|initial| members::Member {
        id: initial.id,
        name: initial.name.clone(),
        peer_urls: initial.peer_urls.clone(),
        ..members::Member::default()
    });
    let mut new_members: Vec<members::Member> = new_members.collect();
    // If the exported member keeps its id in the new cluster, it also keeps its client URLs.
    if let Some(same_member) = new_members.iter_mut().find(|member| member.id == exported.id) {
        same_member.client_urls.clone_from(&exported.client_urls);
    }
    // Replace the members in the store, in memory only.
    store.begin_cluster_without_gap(&new_members)?;
    store.compact_unwritten_gap()?;
    let owner = Owner { member: new_identity.member_id, cluster: new_identity.cluster_id };
    let view = store.view();
    new_member::write(&view, owner, !args.without_v2, &args.to).map_err(Failure::unusable)?;
    let revision = view.revision();
    let keys = view.live_keys();
    let target_dir = args.to.display();
    Ok(writeln!(out, "exported revision {revision} with {keys} keys to {target_dir}")?)
}

/// The etcd member's settings. Its name and URLs default to those of `exported`, if that is its
/// cluster's only member.
fn new_member_args(
    args: &Args,
    exported: &members::Member,
    member_count: usize,
) -> Result<NewMemberArgs, Failure> {
    let Args { name, initial_cluster, initial_advertise_peer_urls: urls, .. } = args;
    let has_cluster_flags = name.is_some() && initial_cluster.is_some() && urls.is_some();
    if !has_cluster_flags && member_count != 1 {
        return Err(Failure::Unusable(format!(
            "the member belongs to a cluster of {member_count}, and its data bootstraps a new one: give --name, --initial-cluster and \
             --initial-advertise-peer-urls, as when bootstrapping etcd"
        )));
    }
    let name = name.clone().unwrap_or_else(|| exported.name.clone());
    let urls = urls.clone().unwrap_or_else(|| exported.peer_urls.join(","));
    let cluster = initial_cluster.clone().unwrap_or_else(|| cluster_of_one(&name, &urls));
    Ok(NewMemberArgs {
        data_dir: Some(args.to.clone()),
        wal_dir: None,
        name,
        initial_cluster: cluster,
        initial_cluster_token: args.initial_cluster_token.clone(),
        initial_advertise_peer_urls: urls,
    })
}
