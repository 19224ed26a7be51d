//! `urdutl archive verify`: restores the newest state of an archive, and compares it with the
//! running cluster.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use futures_lite::future::block_on;
use urd_base::ids::Revision;
use urd_base::url::Url;
use urd_client::tls;
use urd_client::{CALL_TIMEOUT, Client, SourceCluster, UNREACHABLE};
use urd_formats::archive::catalogue::RestoreTarget;
use urd_formats::archive::restore::restore;
use urd_proto::etcdserverpb::{CompactionRequest, HashKvRequest, HashKvResponse};
use urd_store::command::{Batch, BatchBuilder, Command};
use urd_store::{Checked, Store};
use urd_tools::login::{ClientCredentials, Secret, ask_password};
use urd_wal::disk::plain::PlainDisk;

use crate::archive_location::{ArchiveArgs, warn_of_skipped};
use crate::archive_log::{create_scratch, scratch_failure};
use crate::failure::Failure;
use crate::member::check_store;

/// Timeout of HashKV, for which the cluster reads its whole history.
const HASH_TIMEOUT: Duration = Duration::from_secs(600);

/// Restore the newest state of an archive in a temporary directory, check it, and compare HashKV
/// with the cluster
///
/// The directory needs space for a copy of the data; set TMPDIR to choose its location. The exit
/// code is 1 if a file is damaged or missing, or if the hashes differ. It is 2 if the cluster
/// cannot be queried.
///
/// As for urdctl, ETCDCTL_USER, ETCDCTL_PASSWORD, ETCDCTL_CACERT, ETCDCTL_CERT and ETCDCTL_KEY can
/// be used instead of the flags.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    location: ArchiveArgs,
    /// Client URLs of the cluster to compare the archive with [default: no comparison]
    #[arg(long, value_name = "URLS", value_delimiter = ',', value_parser = parse_endpoint)]
    endpoints: Vec<Url>,
    /// A file with the CA certificates to trust for the cluster at --endpoints
    #[arg(long, value_name = "FILE", requires = "endpoints")]
    cacert: Option<PathBuf>,
    /// A client certificate for the cluster at --endpoints
    #[arg(long, value_name = "FILE", requires_all = ["endpoints", "key"])]
    cert: Option<PathBuf>,
    /// Private key for --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// The user to log in as at --endpoints. It needs the root role
    #[arg(long, value_name = "NAME[:PASSWORD]", requires = "endpoints")]
    user: Option<Secret>,
    /// The password of --user. Without one, it is read from standard input
    #[arg(long, requires = "endpoints", conflicts_with = "password_file")]
    password: Option<Secret>,
    /// A file with the password of --user
    #[arg(long, value_name = "FILE", requires = "endpoints")]
    password_file: Option<PathBuf>,
}

fn parse_endpoint(text: &str) -> Result<Url, String> {
    let whole = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    Url::parse(&whole)
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let archive = args.location.open()?;
    let client = args.connect()?;
    warn_of_skipped(&archive);
    // Request the cluster's hash first, since the cluster may compact the archive's newest revision
    // during the restore.
    let newest_revision = archive.newest_span().map(|span| span.end().revision.0);
    let cluster_hash = client
        .as_ref()
        .zip(newest_revision)
        .map(|(client, revision)| request_hash(client, revision));
    let scratch = create_scratch().map_err(scratch_failure)?;
    let disk = PlainDisk::open(scratch.path()).map_err(scratch_failure)?;
    let mut restored = block_on(restore(&archive, RestoreTarget::Newest, disk))?;
    check_store(&restored.store)?;
    let revision = restored.moment.revision.0;
    let time = restored.moment.time;
    let keys = restored.store.view().live_keys();
    writeln!(out, "restored revision {revision} of {time} with {keys} keys")?;
    let Some((client, cluster_hash)) = client.zip(cluster_hash.transpose()?) else {
        // There is no cluster to compare with. Revision 0 means the newest.
        let hash = restored.store.view().hash_kv(Revision(0))??.hash;
        return Ok(writeln!(out, "HashKV is {hash}; --endpoints compares it with the cluster")?);
    };
    let hash = compare_with_cluster(&mut restored.store, revision, &client, cluster_hash)?;
    Ok(writeln!(out, "HashKV is {hash}, as in the cluster")?)
}

/// Compacts the restored `store` as far as the cluster, and returns its HashKV at `revision`. Fails
/// if the cluster's differs. `cluster_hash` is the cluster's response from before the restore.
fn compare_with_cluster(
    store: &mut Store,
    revision: i64,
    client: &Client,
    mut cluster_hash: HashKvResponse,
) -> Result<u32, Failure> {
    if cluster_hash.compact_revision < store.view().compacted().0 {
        // The archive has a later compaction than the cluster's HashKV response, so the hashes
        // would differ. Request a new one. Revision 0 means the cluster's newest, which must still
        // be the archive's.
        cluster_hash = request_hash(client, 0)?;
        if cluster_hash.hash_revision != revision {
            let reason = format!("the cluster has compacted revision {revision}: try again");
            return Err(Failure::Unusable(reason));
        }
    }
    compact(store, cluster_hash.compact_revision)?;
    let archive_hash = store.view().hash_kv(Revision(revision))??;
    if (archive_hash.hash, archive_hash.compact_revision.0)
        != (cluster_hash.hash, cluster_hash.compact_revision)
    {
        return Err(Failure::damaged(format!(
            "HashKV of revision {revision} is {} in the archive, and {} in the cluster",
            archive_hash.hash, cluster_hash.hash
        )));
    }
    Ok(archive_hash.hash)
}

/// Requests the cluster's HashKV up to `revision`; 0 means its newest.
fn request_hash(client: &Client, revision: i64) -> Result<HashKvResponse, Failure> {
    // The call itself would try to connect until its long timeout.
    block_on(client.reach(CALL_TIMEOUT)).map_err(|status| {
        let reason = status.message().trim_start_matches(UNREACHABLE);
        Failure::Unusable(format!("cannot connect to the cluster: {reason}"))
    })?;
    let path = "/etcdserverpb.Maintenance/HashKV";
    let request = HashKvRequest { revision };
    block_on(client.unary_within(HASH_TIMEOUT, path, request)).map_err(|status| {
        let reason = status.message();
        Failure::Unusable(format!("the cluster has no hash of revision {revision}: {reason}"))
    })
}

/// Compacts the restored `store` to the live cluster's compacted `revision`, so that their hashes
/// are comparable.
fn compact(store: &mut Store, revision: i64) -> Checked<()> {
    if revision > store.view().compacted().0 {
        // Apply the compaction as a raft entry after the store's last one.
        let mut batch = BatchBuilder::default();
        batch.append_command(&Command::Compaction(CompactionRequest { revision, physical: false }));
        let batch = Batch::decode(batch.finish()).expect("invariant: it was built here");
        store.apply(store.applied().next(), store.term(), &batch)?;
        store.publish();
    }
    Ok(())
}

impl Args {
    fn connect(&self) -> Result<Option<Client>, Failure> {
        if self.endpoints.is_empty() {
            return Ok(None);
        }
        let tls = tls::Settings {
            trusted_ca_file: flag_or_etcdctl_env(self.cacert.as_ref(), "CACERT"),
            cert_file: flag_or_etcdctl_env(self.cert.as_ref(), "CERT"),
            key_file: flag_or_etcdctl_env(self.key.as_ref(), "KEY"),
            ..tls::Settings::default()
        };
        let login = self.credentials()?;
        let cluster =
            SourceCluster { endpoints: self.endpoints.clone(), tls, login, ca_flag: "--cacert" };
        Client::start(&cluster).map(Some).map_err(Failure::unusable)
    }

    /// Prompts for a missing password.
    fn credentials(&self) -> Result<ClientCredentials, Failure> {
        let user = flag_or_etcdctl_env(self.user.as_ref(), "USER").unwrap_or_default();
        if user.is_empty() && (self.password.is_some() || self.password_file.is_some()) {
            return Err(Failure::Arguments("a password needs --user".to_owned()));
        }
        if let Some(file) = &self.password_file {
            return Ok(ClientCredentials::PasswordFile {
                user: user.reveal().to_owned(),
                path: file.clone(),
            });
        }
        let password = flag_or_etcdctl_env(self.password.as_ref(), "PASSWORD").unwrap_or_default();
        ClientCredentials::of_user(&user, &password, || ask_password("Password: "))
            .map_err(Failure::unusable)
    }
}

/// The value of a flag, or else that of urdctl's variable for it.
fn flag_or_etcdctl_env<T: Clone + From<String>>(flag: Option<&T>, name: &str) -> Option<T> {
    let variable = std::env::var(format!("ETCDCTL_{name}")).ok().filter(|value| !value.is_empty());
    flag.cloned().or(variable.map(T::from))
}
