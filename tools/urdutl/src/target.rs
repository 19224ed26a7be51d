//! Flags of commands that create a data directory: its path, and the first members of its cluster.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser};
use urd_base::url;
use urd_config::{Config, LoadedCommand};
use urd_start::bootstrap;
use urd_start::new_member;

use crate::failure::{Failure, is_etcdutl};

// Flags for the member to create, as in etcdutl. Not a doc comment: clap would show that as the
// help of each command with them.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NewMemberArgs {
    /// The data directory to create. It must be new or empty [default: --name plus `.urd`, or
    /// `.etcd` when run as etcdutl]
    #[arg(long, value_name = "DIR", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub(crate) data_dir: Option<PathBuf>,
    /// The directory for the write-ahead log [default: in the data directory]
    #[arg(long, value_name = "DIR", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub(crate) wal_dir: Option<PathBuf>,
    /// The member's name
    #[arg(long, default_value = "default")]
    pub(crate) name: String,
    /// All members of the new cluster, as name=peer URL, separated by commas
    #[arg(long, value_name = "MEMBERS", default_value = "default=http://localhost:2380")]
    pub(crate) initial_cluster: String,
    /// The new cluster's token. If it differs from that of the old cluster, members of the two
    /// never connect
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    pub(crate) initial_cluster_token: String,
    /// This member's peer URLs, as in --initial-cluster
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    pub(crate) initial_advertise_peer_urls: String,
}

impl NewMemberArgs {
    /// Checks the flags, and computes the ids of the member and the cluster, as a server does at
    /// its first start.
    pub(crate) fn resolve(&self) -> Result<new_member::NewMemberTarget, Failure> {
        // Build a server's command line from the flags, so that the server's own code checks them.
        let flag = |name: &str, value: &dyn AsRef<std::ffi::OsStr>| {
            let mut flag = OsString::from(format!("--{name}="));
            flag.push(value.as_ref());
            flag
        };
        let mut arguments = vec![
            flag("name", &self.name),
            flag("initial-cluster", &self.initial_cluster),
            flag("initial-cluster-token", &self.initial_cluster_token),
            flag("initial-advertise-peer-urls", &self.initial_advertise_peer_urls),
        ];
        let given_data_dir =
            self.data_dir.clone().filter(|directory| !directory.as_os_str().is_empty());
        if let Some(directory) = given_data_dir {
            arguments.push(flag("data-dir", &directory));
        } else if is_etcdutl() {
            arguments.push(flag("data-dir", &format!("{}.etcd", self.name)));
        }
        if let Some(directory) = &self.wal_dir {
            arguments.push(flag("wal-dir", directory));
        }
        let LoadedCommand::Run { config, .. } =
            Config::load(arguments, []).map_err(Failure::unusable)?
        else {
            unreachable!("invariant: no flag asks for help");
        };
        let are_same_urls = |urls: &[_], others: &[_]| Ok(url::are_equivalent(urls, others));
        config.validate_first_start(are_same_urls).map_err(Failure::unusable)?;
        Ok(new_member::NewMemberTarget {
            data_dir: config.data_dir.clone(),
            wal_dir: config.wal_dir.clone(),
            identity: bootstrap::of_new_cluster(&config),
        })
    }
}
