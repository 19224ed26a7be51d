//! `urdutl import`: creates a member of Urd from the data directory of an etcd member.

use std::io::Write;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use urd_formats::etcd::buckets::Member;
use urd_formats::etcd::import::{Error, EtcdFiles, ReplayReport};
use urd_formats::etcd::{history, restore};
use urd_server::start::new_member::{self, NewMember};

use crate::failure::{Failure, complain};
use crate::target::NewMemberArgs;

/// Create a member's data directory from that of a stopped etcd member
///
/// Reads the database, the log and the v2 keys of etcd 3.4 to 3.7, and changes nothing there. Revisions, leases, users
/// and roles are kept, and v2 keys keep their indexes.
///
/// The only member of a cluster keeps its name and peer URLs. For a larger cluster, list the new cluster's members in
/// --initial-cluster, and run this command once for each of them, with a copy of the same etcd data directory.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// etcd's --data-dir
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// etcd's --wal-dir, if it has one
    #[arg(long, value_name = "DIR")]
    from_wal_dir: Option<PathBuf>,
    /// The data directory to create. It must be new or empty
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The directory for the new log [default: in the data directory]
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// The new member's name [default: the etcd member's name, if it was the only member]
    #[arg(long)]
    name: Option<String>,
    /// All members of the new cluster, as name=peer URL, separated by commas [default: only this member]
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,
    /// The new cluster's token
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// The new member's peer URLs, as in --initial-cluster [default: the etcd member's URLs, if it was the only member]
    #[arg(long, value_name = "URLS")]
    initial_advertise_peer_urls: Option<String>,
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    new_member::check_place(&args.data_dir, args.wal_dir.as_deref())?;
    let source = EtcdFiles::open(&args.from, args.from_wal_dir.as_deref())?;
    if let Some(torn) = &source.log.torn {
        complain(&format!(
            "warning: {}: the record at offset {} is not whole, as after a crash, and is left out",
            torn.file, torn.offset
        ));
    }
    let store = restore::read(&source.database, 0);
    let mut store = store.map_err(|error| Error::database(&source.path, error))?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = i64::try_from(now.as_nanos()).unwrap_or(i64::MAX);
    let report = source.complete(&mut store, now)?;
    history::restore(&source.database, &mut store)
        .map_err(|error| Error::database(&source.path, error))?;
    let member = NewMember::begin(target(args, source.log.owner.member, &report)?.resolve()?)?;
    let view = store.view();
    let revision = view.revision();
    let keys = view.live_keys();
    let index = view.v2_index();
    let mut v2_nodes = 0_u64;
    view.v2_for_each_node(|_| v2_nodes += 1)?;
    drop(view);
    member.finish(store)?;
    let place = args.data_dir.display();
    writeln!(out, "imported revision {revision} with {keys} keys to {place}")?;
    if v2_nodes > 0 {
        writeln!(out, "imported {v2_nodes} nodes of v2's API, at index {index}")?;
    }
    Ok(())
}

/// The new member's settings. Its name and URLs default to those of the etcd member with the id `own`, if that was the only one.
fn target(args: &Args, own: u64, report: &ReplayReport) -> Result<NewMemberArgs, Failure> {
    let Args { name, initial_cluster, initial_advertise_peer_urls: urls, .. } = args;
    let members = &report.members;
    let own = members.get(&own);
    let is_given = name.is_some() && initial_cluster.is_some() && urls.is_some();
    let is_alone = members.len() == 1 && own.is_some_and(|own| !own.peer_urls.is_empty());
    if !is_given && !is_alone {
        return Err(Failure::Unusable(flags_needed(own, report)));
    }
    let own = own.cloned().unwrap_or_default();
    let own_name = if own.name.is_empty() { "default" } else { &own.name };
    let name = name.clone().unwrap_or_else(|| own_name.to_owned());
    let urls = urls.clone().unwrap_or_else(|| own.peer_urls.join(","));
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

fn flags_needed(own: Option<&Member>, report: &ReplayReport) -> String {
    let members = report.members.len();
    let last = report.last;
    let mut text = format!(
        "the member belonged to a cluster of {members}, and its data begin a new one: give --name, --initial-cluster and \
         --initial-advertise-peer-urls, as for a first start"
    );
    if let Some(own) = own.filter(|own| !own.peer_urls.is_empty()) {
        let urls = own.peer_urls.join(",");
        let cluster = cluster_of_one(&own.name, &urls);
        text += &format!(
            ". For a cluster that begins with this member alone: --name={} --initial-cluster={cluster} \
             --initial-advertise-peer-urls={urls}",
            own.name
        );
    }
    if members > 1 {
        text += &format!(
            ". Its log ends with entry {} of term {}: of all members, the one with the highest term, and then the highest \
             entry, has all acknowledged writes",
            last.index, last.term
        );
    }
    text
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error.is_damage() {
            true => Failure::damaged(error),
            false => Failure::unusable(error),
        }
    }
}
