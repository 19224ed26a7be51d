//! Checks a snapshot of another member before it replaces this member's store, which cannot be
//! undone.
//!
//! A member cannot start with a store whose numbers or members are invalid, or whose log position
//! differs from the announced one. It also ends when it reads a damaged record, so each is read
//! here. The engine has checked the files on receipt.

use raft::eraftpb::Message;
use urd_base::ids::{Index, Term};
use urd_base::limits::RECEIVED_NUMBER_MAX;
use urd_engine::StagedStore;
use urd_store::Stamp;
use urd_store::{self as store, Store};
use urd_wal::disk::Disk;

use super::conf_state;

/// Checks a completely received snapshot, also against the message that announced it.
///
/// # Errors
/// The reason why the snapshot must not be installed.
pub(crate) async fn verify<D: Disk>(
    staged: &StagedStore<D>,
    announcement: &Message,
) -> Result<(), String> {
    let metadata = announcement.get_snapshot().get_metadata();
    let announced = Stamp { index: Index(metadata.index), term: Term(metadata.term) };
    let engine = staged.open_staged().await.map_err(|error| error.to_string())?;
    let store = Store::open(engine).map_err(|fault| fault.to_string())?;
    let view = store.view();
    if view.stamp() != announced {
        return Err(format!("{announced:?} was announced, but {:?} received", view.stamp()));
    }
    if view.revision().0.cast_unsigned().max(view.v2_index()) > RECEIVED_NUMBER_MAX {
        return Err("revision out of range".to_owned());
    }
    if conf_state::of_members(store.members()) != *metadata.get_conf_state() {
        return Err("its members differ from the announced ones".to_owned());
    }
    let checked = staged.disk().compute(move || store::check_records(&view)).await;
    checked.map_err(|fault| fault.to_string())
}
