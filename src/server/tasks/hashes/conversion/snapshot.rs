//! Compares a member's converted data with the snapshot that is about to replace them.

use urd_config::Config;
use urd_member::snapshots::ArrivedSnapshot;
use urd_runtime as runtime;
use urd_start::comparison::contents;
use urd_start::repair::kept_files;
use urd_store::{Store, View};
use urd_wal::disk::ReadDisk as _;

use super::state::ConversionState;

/// Records that the member is no witness anymore, and saves its files if they contradict the
/// snapshot. It still installs the snapshot then, since the cluster may need its vote to raise the
/// alarm.
///
/// # Errors
/// The snapshot must not be installed, for this reason.
pub async fn before_install(
    state: &ConversionState,
    config: &Config,
    own: View,
    arrived: &ArrivedSnapshot<runtime::Disk>,
) -> Result<(), String> {
    if !state.is_unconfirmed() {
        return Ok(());
    }
    let engine = arrived.incoming.open_staged().await.map_err(|error| error.to_string())?;
    let later = Store::open(engine).map_err(|fault| fault.to_string())?.view();
    // raft ignores such a snapshot.
    if later.applied() <= own.applied() {
        return Ok(());
    }
    let ttl_min = config.lease_ttl_min();
    let disk = arrived.incoming.disk();
    // The snapshot is verified, so a failed read means that our own files have nothing to prove.
    let differs =
        disk.compute(move || contents::contradicts(&own, &later, ttl_min) == Ok(true)).await;
    if differs {
        let path = kept_files::save_before_snapshot(config, disk).await?;
        tracing::error!(
            "the data that this member has converted from etcd contradict the leader's snapshot, \
             and were saved in {}",
            path.display()
        );
    }
    let recorded = state.update(|facts| {
        facts.has_own_data = false;
        facts.had_other_data |= differs;
    });
    recorded.await.map_err(|error| error.to_string())
}
