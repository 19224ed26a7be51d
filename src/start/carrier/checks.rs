//! The checks of a member's report. Their texts change rarely, because each change is a write to
//! the cluster.

use urd_base::etcd_release::EtcdRelease;
use urd_base::identity::MemberIdentity;
use urd_config::Config;
use urd_documents::takeover::TakeoverCheck;
use urd_proto::etcdserverpb::Member;
use urd_store::View;
use urd_system::memory_limit;

use super::peers;
use crate::data_dir::free_bytes;
use crate::listeners::certificates::Certificates;
use crate::{member_list, steps};

const MEGABYTE: u64 = 1_000_000;
/// The memory that a conversion takes at most, whatever the size of the data.
const CONVERSION_BYTES_MAX: u64 = 200 * MEGABYTE;
const CONVERSION_BYTES_MIN: u64 = 30 * MEGABYTE;
/// Free space that etcd needs for its log.
const ETCD_LOG_BYTES: u64 = 200 * MEGABYTE;

/// Whether Urd would start with the member's flags on this machine. `refusal` is Urd's error about
/// these flags, if any.
pub(super) fn flags(config: &Config, refusal: Option<&str>) -> TakeoverCheck {
    let outcome = match refusal {
        Some(refusal) => Err(refusal.to_owned()),
        None if config.force_new_cluster => Err("remove --force-new-cluster".to_owned()),
        None => match steps::prepare_system(config) {
            Ok(_) => Ok(format!("Urd accepts them, and will run on {}", urd_runtime::choice().io)),
            Err(error) => Err(error.to_string()),
        },
    };
    TakeoverCheck::new("flags", outcome)
}

/// Whether Urd loads the member's certificates, and accepts the one at its peer URLs as its peers
/// will.
pub(super) fn certificates(
    config: &Config,
    identity: MemberIdentity,
    members: &[Member],
) -> TakeoverCheck {
    let own_member = members.iter().find(|member| member.id == identity.member.0);
    let own_peer_urls = own_member
        .map_or_else(|| config.initial_advertise_peer_urls.clone(), member_list::peer_urls);
    let is_encrypted =
        config.has_encrypted_clients() || own_peer_urls.iter().any(|url| url.is_encrypted());
    let outcome = || {
        Certificates::check(config).map_err(|error| error.to_string())?;
        // Ask this member's running etcd for its version, with the TLS settings that Urd uses for
        // peers. Only the success counts.
        peers::ask_own_program(config, own_peer_urls)
            .map_err(|it| format!("Urd cannot connect to the peer URL {it}"))?;
        Ok(if is_encrypted { "Urd accepts them" } else { "none are used" }.to_owned())
    };
    TakeoverCheck::new("certificates", outcome())
}

/// Whether converting etcd's database to Urd's files fits into the memory beside an etcd that uses
/// `etcd_bytes`.
pub(super) fn memory(config: &Config, etcd_bytes: u64, database_bytes: u64) -> Result<(), String> {
    let needed_bytes = (CONVERSION_BYTES_MIN + 2 * database_bytes).min(CONVERSION_BYTES_MAX);
    let limit_bytes = memory_limit::of(config.memory_limit);
    if etcd_bytes + needed_bytes <= limit_bytes {
        return Ok(());
    }
    Err(format!(
        "the limit is {} MB, and the conversion needs {} MB in addition to etcd's: raise the \
         limit",
        limit_bytes / MEGABYTE,
        needed_bytes.next_multiple_of(10 * MEGABYTE) / MEGABYTE
    ))
}

/// Whether etcd's database fits into the quota and onto the disk. Sizes are rounded up, so that the
/// text rarely changes.
pub(super) fn space_for_etcd(config: &Config, database_bytes: Option<u64>) -> TakeoverCheck {
    let outcome = || {
        let database_bytes = database_bytes.ok_or("the data is damaged: run `urdctl scrub`")?;
        // The new database has no free pages, so etcd's first writes enlarge it.
        let quota_needed = database_bytes + database_bytes / 10;
        if u64::try_from(config.quota_bytes).is_ok_and(|quota| quota < quota_needed) {
            return Err(format!(
                "etcd does not compress values, and needs a quota of about {} MB: raise --quota-backend-bytes, or delete keys \
                 and compact",
                quota_needed.next_multiple_of(10 * MEGABYTE) / MEGABYTE
            ));
        }
        let needed_bytes = (quota_needed + ETCD_LOG_BYTES).next_multiple_of(100 * MEGABYTE);
        if free_bytes(&config.data_dir) < needed_bytes {
            return Err(format!(
                "etcd's files need about {} MB: free some space",
                needed_bytes / MEGABYTE
            ));
        }
        Ok("enough for etcd's files".to_owned())
    };
    TakeoverCheck::new("space", outcome())
}

/// Whether etcd `version` starts with the data in `view`.
pub(super) fn data_for_etcd(view: &View, version: &str) -> TakeoverCheck {
    let has_v2_keys = if version.parse().is_ok_and(|it: EtcdRelease| it.minor >= 6) {
        view.v2_has_nodes()
    } else {
        Ok(false)
    };
    let outcome = match has_v2_keys {
        _ if !view.is_self_contained() => {
            Err("the cluster follows another one: finish that migration".to_owned())
        }
        Err(damage) => Err(format!("{damage}: run `urdctl scrub`")),
        Ok(true) => Err(format!("etcd {version} cannot keep keys of the v2 API: delete them")),
        Ok(false) => Ok("etcd can read them".to_owned()),
    };
    TakeoverCheck::new("data", outcome)
}

/// If the last switch failed, a failed check that keeps the member from trying again.
pub(super) fn last_switch(failure: Option<&str>) -> Option<TakeoverCheck> {
    let text = format!("{}; restart the member to try again", failure?);
    Some(TakeoverCheck::new("last switch", Err(text)))
}
