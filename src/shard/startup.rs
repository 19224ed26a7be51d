//! Values that a member chooses at startup and keeps until it exits.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use urd_base::ids::MemberId;
use urd_base::{random, url};
use urd_config::Config;
use urd_proto::etcdserverpb::Member;
use urd_system::clock::unix_nanoseconds;

pub struct Startup {
    /// The id, the name and the client URLs of this member, which it publishes in the table of
    /// members.
    pub advertised: Member,
    /// A random number, from which the shards derive the ids of new leases.
    pub lease_id_seed: u64,
    pub started_unix_nanoseconds: i64,
    pub cluster_wide_flags: BTreeMap<String, String>,
    pub archive_interval: Option<Duration>,
    pub forces_new_cluster: bool,
}

impl Startup {
    /// Fails if the kernel provides no random number.
    pub fn begin(config: &Config, own_id: MemberId, has_force_flag: bool) -> io::Result<Self> {
        let advertised = Member {
            id: own_id.0,
            name: config.name.clone(),
            client_urls: url::texts(&config.advertise_client_urls),
            ..Member::default()
        };
        let lease_id_seed = random::unpredictable()?;
        Ok(Self {
            advertised,
            lease_id_seed,
            started_unix_nanoseconds: unix_nanoseconds(),
            cluster_wide_flags: config.cluster_wide_flags(),
            archive_interval: config.archive.as_ref().map(|it| it.interval),
            forces_new_cluster: has_force_flag,
        })
    }
}
