//! Values that a member chooses at startup and keeps until it exits.

use std::io;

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
}

impl Startup {
    /// Fails if the kernel provides no random number.
    pub fn begin(config: &Config, own_id: MemberId) -> io::Result<Self> {
        let advertised = Member {
            id: own_id.0,
            name: config.name.clone(),
            client_urls: url::texts(&config.advertise_client_urls),
            ..Member::default()
        };
        let lease_id_seed = random::unpredictable()?;
        Ok(Self { advertised, lease_id_seed, started_unix_nanoseconds: unix_nanoseconds() })
    }
}
