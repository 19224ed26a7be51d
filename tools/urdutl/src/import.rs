//! `urdutl import`: creates a member of Urd from the data directory of an etcd member.

use std::io::Write;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use urd_base::etcd_release::EtcdRelease;
use urd_formats::etcd::buckets::EtcdMember;
use urd_formats::etcd::import::{EtcdFiles, ImportError, ReplayReport, ReplaySettings};
use urd_formats::etcd::{history, restore};
use urd_start::new_member::{self, NewMember};
use urd_tools::columns::printable;

use crate::failure::{Failure, complain};
use crate::target::NewMemberArgs;

/// Create a member's data directory from that of a stopped etcd member
///
/// Reads the database, the log and the v2 keys of etcd 3.4 to 3.7, and changes nothing there.
/// Revisions, leases, users and roles are kept, and v2 keys keep their indexes.
///
/// A single-member cluster keeps its name and peer URLs. For a larger cluster, list the new
/// cluster's members in --initial-cluster, and run this command once for each of them, with a copy
/// of the same etcd data directory.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// etcd's --data-dir
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// etcd's --wal-dir, if it has one
    #[arg(long, value_name = "DIR")]
    from_wal_dir: Option<PathBuf>,
    /// The release of etcd that last ran on that directory, such as 3.5.16
    #[arg(long, value_name = "VERSION")]
    from_etcd_version: Option<EtcdRelease>,
    /// The data directory to create. It must be new or empty
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The directory for the new log [default: in the data directory]
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// The new member's name [default: the etcd member's name, if it was the only member]
    #[arg(long)]
    name: Option<String>,
    /// All members of the new cluster, as name=peer URL, separated by commas [default: only this
    /// member]
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,
    /// The new cluster's token
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// The new member's peer URLs, as in --initial-cluster [default: the etcd member's URLs, if it
    /// was the only member]
    #[arg(long, value_name = "URLS")]
    initial_advertise_peer_urls: Option<String>,
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    new_member::check_place(&args.data_dir, args.wal_dir.as_deref())?;
    let source = EtcdFiles::open(&args.from, args.from_wal_dir.as_deref())?;
    if let Some(torn) = &source.log.torn {
        complain(&format!(
            "warning: {}: the record at offset {} is incomplete, as after a crash, and is skipped",
            torn.file, torn.offset
        ));
    }
    let store = restore::read(&source.database);
    let mut store = store.map_err(|error| ImportError::database(&source.path, error))?;
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let settings = ReplaySettings {
        now_unix_nanos: i64::try_from(since_epoch.as_nanos()).unwrap_or(i64::MAX),
        release: args.from_etcd_version,
        ..ReplaySettings::default()
    };
    // Apply etcd's `.snap` file and its log on top of the database.
    let report = source.replay_log_into(&mut store, &settings)?;
    history::restore(&source.database, &mut store)
        .map_err(|error| ImportError::database(&source.path, error))?;
    let member =
        NewMember::begin(new_member_args(args, source.log.owner.member, &report)?.resolve()?)?;
    let view = store.view();
    let revision = view.revision();
    let keys = view.live_keys();
    let v2_index = view.v2_index();
    let mut v2_nodes = 0_u64;
    view.v2_for_each_node(|_| v2_nodes += 1)?;
    drop(view);
    member.finish_without_gap(store)?;
    let data_dir = args.data_dir.display();
    writeln!(out, "imported revision {revision} with {keys} keys to {data_dir}")?;
    if v2_nodes > 0 {
        writeln!(out, "imported {v2_nodes} nodes of v2's API, at index {v2_index}")?;
    }
    Ok(())
}

/// The new member's settings. Its name and URLs default to those of the etcd member
/// `etcd_member_id`, if that was the only one.
fn new_member_args(
    args: &Args,
    etcd_member_id: u64,
    report: &ReplayReport,
) -> Result<NewMemberArgs, Failure> {
    let Args { name, initial_cluster, initial_advertise_peer_urls: urls, .. } = args;
    let members = &report.members;
    let etcd_member = members.get(&etcd_member_id);
    let has_cluster_flags = name.is_some() && initial_cluster.is_some() && urls.is_some();
    let is_only_member = members.len() == 1
        && etcd_member.is_some_and(|etcd_member| !etcd_member.peer_urls.is_empty());
    if !has_cluster_flags && !is_only_member {
        return Err(Failure::Unusable(missing_flags_message(etcd_member, report)));
    }
    let etcd_member = etcd_member.cloned().unwrap_or_default();
    let default_name = if etcd_member.name.is_empty() { "default" } else { &etcd_member.name };
    let name = name.clone().unwrap_or_else(|| default_name.to_owned());
    let urls = urls.clone().unwrap_or_else(|| etcd_member.peer_urls.join(","));
    let cluster = initial_cluster.clone().unwrap_or_else(|| cluster_of_one(&name, &urls));
    Ok(NewMemberArgs {
        // Rebuild the path from its components, to drop a trailing slash.
        data_dir: Some(args.data_dir.components().collect()),
        wal_dir: args.wal_dir.clone(),
        name,
        initial_cluster: cluster,
        initial_cluster_token: args.initial_cluster_token.clone(),
        initial_advertise_peer_urls: urls,
    })
}

/// `--initial-cluster` of a single member.
pub(crate) fn cluster_of_one(name: &str, urls: &str) -> String {
    let members: Vec<String> = urls.split(',').map(|url| format!("{name}={url}")).collect();
    members.join(",")
}

fn missing_flags_message(etcd_member: Option<&EtcdMember>, report: &ReplayReport) -> String {
    let member_count = report.members.len();
    let last_entry = report.last;
    let mut text = format!(
        "the member belonged to a cluster of {member_count}, and its data bootstraps a new one: give --name, --initial-cluster and \
         --initial-advertise-peer-urls, as for any new cluster"
    );
    if let Some(etcd_member) = etcd_member.filter(|etcd_member| !etcd_member.peer_urls.is_empty()) {
        let urls = etcd_member.peer_urls.join(",");
        let name = printable(&etcd_member.name);
        let cluster = cluster_of_one(&name, &urls);
        text += &format!(
            ". For a cluster that begins with this member alone: --name={name} --initial-cluster={cluster} \
             --initial-advertise-peer-urls={urls}"
        );
    }
    if member_count > 1 {
        text += &format!(
            ". Its log ends with entry {} of term {}: of all members, the one with the highest term, and then the highest \
             entry, has all acknowledged writes",
            last_entry.index, last_entry.term
        );
    }
    text
}

impl From<ImportError> for Failure {
    fn from(error: ImportError) -> Failure {
        if error.is_damage() { Failure::damaged(error) } else { Failure::unusable(error) }
    }
}
