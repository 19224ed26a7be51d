//! Saves a member's data before a snapshot replaces them, unless it provably continues them.

use urd_config::Config;
use urd_engine::StagedStore;
use urd_runtime as runtime;
use urd_start::repair::kept_files;
use urd_store::{Store, View};
use urd_wal::disk::ReadDisk;

/// The error is the reason for refusing the snapshot.
pub async fn save_if_in_doubt(
    own: View,
    incoming: &StagedStore<runtime::Disk>,
    config: Config,
) -> Result<(), String> {
    let engine = incoming.open_staged().await.map_err(|error| error.to_string())?;
    let later = Store::open(engine).map_err(|fault| fault.to_string())?;
    if !own.members().recorded().is_forgotten_by(later.members().recorded()) {
        return Ok(());
    }
    let path = config.state_dir().join(format!("replaced-{}", own.revision()));
    let name = path.display().to_string();
    incoming.disk().compute(move || kept_files::keep(&config, &path, /* is_running */ true)).await.map_err(|error| {
        format!(
            "cannot save this member's data in {name} first: {error}. Free some disk space, or move the data directory \
             away and replace the member"
        )
    })?;
    tracing::warn!(
        "the cluster has run etcd since this member last took part, so its former data were saved in {name}. \
         Delete that directory after a regular revert. If other members were started on older copies, it may have the only \
         copy of some writes. See docs/histories.md"
    );
    Ok(())
}
