//! `urdutl revert`: replaces a member's files by those of etcd, in the same data directory.

use std::io::Write;

use urd_start::data_dir::DataDir;
use urd_start::in_place::revert::{self, Revert, RevertError, RevertOptions};

use crate::failure::{Failure, complain};
use crate::member::{Directories, OfflineMember};

const REMOVING_V2: &str =
    "To remove such keys, start Urd once, stop it, and revert with --without-v2";

/// Turn a stopped member's data directory into one for etcd 3.4 to 3.7
///
/// Run this on each member, and start etcd with the same flags. The cluster keeps its identity and
/// all writes that Urd has acknowledged. Urd's files are kept in member/urd.reverted.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    directories: Directories,
    /// Omit the v2 keys: etcd 3.6 does not start with them
    #[arg(long)]
    without_v2: bool,
    /// Drop uncommitted entries that etcd's log cannot represent. Safe only while etcd serves on a
    /// majority of the members
    #[arg(long)]
    drop_uncommitted: bool,
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let path = &args.directories.data_dir;
    let wal_dir = args.directories.wal_dir.as_deref();
    let data_dir = DataDir::open_existing(path)?;
    let shown_dir = path.display();
    if data_dir.old_layout().is_some() {
        let text = format!("{shown_dir} is from an earlier release: start this release on it once");
        return Err(Failure::Unusable(text));
    }
    let revert = Revert::new(path, wal_dir);
    // This also completes a conversion that was interrupted.
    if revert.recover_and_check_reverted()? {
        if args.without_v2 {
            complain(&format!("warning: --without-v2 changes nothing now. {REMOVING_V2}"));
        }
        return Ok(writeln!(out, "{shown_dir} is a data directory of etcd")?);
    }
    let member = OfflineMember::from_locked_dir(data_dir, wal_dir);
    let member_data = read_member_data(&member)?;
    let revision = member_data.store.revision();
    let options =
        RevertOptions { has_v2: !args.without_v2, drops_uncommitted: args.drop_uncommitted };
    let keeps_v2 = options.has_v2 && member_data.store.view().v2_has_nodes()?;
    let kept_dir = revert.run(member_data, options)?;
    if keeps_v2 {
        complain(&format!(
            "warning: there are v2 keys, with which etcd 3.6 does not start. {REMOVING_V2}"
        ));
    }
    // "Or later", as etcd's log also gets the entries that were not known to be committed.
    writeln!(out, "{shown_dir} is a data directory of etcd, at revision {revision} or later")?;
    let kept_log = wal_dir.map(|wal_dir| format!(" and {}", wal_dir.join(".replaced-*").display()));
    Ok(writeln!(
        out,
        "Urd's files are kept in {}{}",
        kept_dir.display(),
        kept_log.unwrap_or_default()
    )?)
}

fn read_member_data(member: &OfflineMember) -> Result<revert::RevertedMember, Failure> {
    let missing = || Failure::Unusable("the data directory has no member".to_owned());
    let identity = member.identity()?.ok_or_else(missing)?;
    let log = member.open_log()?;
    let mut store = member.checkpoint_store()?;
    member.replay(&log, &mut store)?;
    crate::member::check_store(&store)?;
    Ok(revert::RevertedMember::new(identity, &log, store)?)
}

impl From<RevertError> for Failure {
    fn from(error: RevertError) -> Failure {
        match error {
            RevertError::DataDir(error) => error.into(),
            RevertError::Log(error) => error.into(),
            error => Failure::unusable(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use urd_base::ids::{Index, Revision};

    use super::*;
    use crate::member::tests::new_cluster_with_a_rejected_txn;

    #[test]
    fn etcd_gets_no_write_that_a_new_cluster_has_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let directories = new_cluster_with_a_rejected_txn(directory.path());
        let member = OfflineMember::open(&directories).unwrap();
        let store = read_member_data(&member).unwrap().store;
        assert_eq!(store.applied(), Index(3));
        assert_eq!(store.revision(), Revision(2));
    }
}
