//! Why the members of a cluster were not found, with the remedy.

use thiserror::Error;
use urd_client::StartError;

/// Errors of `--discovery-srv`.
#[derive(Debug, Error)]
pub enum DnsError {
    #[error(
        "--discovery-srv={domain} finds no members ({reasons}): create an SRV record for each member's peer URL, or name the \
         members with --initial-cluster"
    )]
    NoRecords { domain: String, reasons: String },
    #[error("an SRV record of {domain} cannot be used: {reason}")]
    Malformed { domain: String, reason: String },
    #[error(
        "cannot find local etcd member {name:?} in SRV records: those of {domain} name {listed}, and \
         --initial-advertise-peer-urls is {advertised}{reason}; both must have the same address and scheme"
    )]
    NotListed { name: String, domain: String, listed: String, advertised: String, reason: String },
}

/// Errors of `--discovery-token`.
#[derive(Debug, Error)]
pub enum TokenError {
    /// `--discovery-token` is combined with `--initial-cluster-state=existing`.
    #[error(
        "discovery URL should not be set when joining existing initial cluster: --discovery-token \
         bootstraps a new cluster, so name the running members with --initial-cluster instead"
    )]
    Existing,
    #[error("the discovery cluster: {0}")]
    Client(#[from] StartError),
    #[error(
        "the discovery cluster refuses a request: {0}; the user of --discovery-user must have permission \
         to read and write the keys below /_etcd/registry/"
    )]
    Refused(String),
    #[error(
        "discovery: size key not found: the discovery cluster does not know the token {token:?}. Correct --discovery-token, or \
         write the number of members there first: etcdctl put {key} 3"
    )]
    NoSize { token: String, key: String },
    #[error("discovery: size key is bad: {key} has to be the number of members, and is {value:?}")]
    BadSize { key: String, value: String },
    #[error(
        "discovery: cluster is full: {size} members have used the token {token:?} already ({members}). A new cluster needs a new \
         token; to join a running one, add this member there and start it with --initial-cluster-state=existing"
    )]
    Full { token: String, size: usize, members: String },
    #[error(
        "discovery: invalid peer URL: {key} is {value:?}: {reason}; delete it, and start that member again"
    )]
    Record { key: String, value: String, reason: String },
    #[error(
        "discovery: two members have the name {0:?}: give each its own --name, and start all with a new token and empty data \
         directories"
    )]
    SameName(String),
    #[error(
        "discovery: another member has registered with the URLs of this one, as {0}: give each its own \
         --initial-advertise-peer-urls"
    )]
    SameUrls(String),
}
