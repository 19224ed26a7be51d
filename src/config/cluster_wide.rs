//! The flags that `urdctl doctor` compares between members.

use std::collections::BTreeMap;

use urd_base::go::GoDuration;

use crate::archive::Destination;
use crate::auth::TokenOptions;
use crate::{AutoCompaction, Config};

impl Config {
    /// The flags with which the cluster would behave differently after a failover, or at another
    /// endpoint. None is secret.
    pub fn cluster_wide_flags(&self) -> BTreeMap<String, String> {
        let retention = match self.auto_compaction {
            AutoCompaction::Off => "0".to_owned(),
            AutoCompaction::Periodic(time) => GoDuration(time).to_string(),
            AutoCompaction::Revision(count) => {
                format!("{count} with --auto-compaction-mode=revision")
            }
        };
        let tokens = match self.auth.tokens {
            TokenOptions::None => "none",
            TokenOptions::Simple { .. } => "simple",
            TokenOptions::Jwt(_) => "jwt",
        };
        // Members may reach the same bucket or source at different endpoints.
        let bucket = match self.archive.as_ref().map(|it| &it.destination) {
            Some(Destination::Bucket(address, _)) => {
                address.to_string().split('?').take(1).collect()
            }
            _ => "not set".to_owned(),
        };
        let source = if self.migrate_from.is_some() { "set" } else { "not set" };
        let flags = [
            ("archive-url", bucket),
            ("auth-token", tokens.to_owned()),
            ("auto-compaction-retention", retention),
            ("election-timeout", self.election_timeout.as_millis().to_string()),
            ("enable-v2", self.enable_v2.to_string()),
            ("heartbeat-interval", self.heartbeat_interval.as_millis().to_string()),
            ("max-request-bytes", self.max_request_bytes.to_string()),
            ("max-txn-ops", self.max_txn_ops.to_string()),
            ("migrate-from", source.to_owned()),
            ("pre-vote", self.pre_vote.to_string()),
            ("quota-backend-bytes", self.quota_bytes.to_string()),
            ("strict-reconfig-check", self.strict_reconfig_check.to_string()),
        ];
        flags.into_iter().map(|(flag, value)| (flag.to_owned(), value)).collect()
    }
}
