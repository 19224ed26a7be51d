//! Begins or resumes receiving a snapshot on a new connection.

use std::rc::Rc;

use bytes::Bytes;
use tokio::sync::mpsc;
use urd_base::limits;

use super::{SnapshotConnection, SnapshotReader};
use crate::connection::{BrokenConnection, PeerFrameReader, PeerFrameWriter};
use crate::frame::{MalformedFrame, PeerFrameKind};
use crate::remote::RemotePeer;
use crate::shared::TransportState;
use crate::snapshot_metrics::CountedTransfer;

const PEER_SNAPSHOT_HEADER_BYTES_MAX: usize = 1 << 20;

pub(crate) async fn accept_snapshot(
    shared: &TransportState,
    peer: &RemotePeer,
    mut reader: PeerFrameReader,
    writer: PeerFrameWriter,
) -> Result<(), BrokenConnection> {
    reader.body_bytes_max = PEER_SNAPSHOT_HEADER_BYTES_MAX;
    let (kind, body) = reader.read_frame(shared.options.handshake_timeout()).await?;
    reader.body_bytes_max = limits::PEER_SNAPSHOT_CHUNK_BYTES;
    let mut connection = SnapshotConnection { reader, writer, next_chunk_index: 0, owed_ack: None };
    match (kind, body.split_first_chunk()) {
        (PeerFrameKind::Header, _) => begin_transfer(shared, peer, body, connection),
        (PeerFrameKind::Resume, Some((acknowledged_chunks, header))) => {
            connection.next_chunk_index = u64::from_le_bytes(*acknowledged_chunks);
            resume_transfer(shared, peer, header, connection).await?;
        }
        _ => return Err(MalformedFrame::Body("a snapshot without a header").into()),
    }
    Ok(())
}

/// Gives the handler a reader of the snapshot that `header` announces, and aborts the transfer
/// under way, if any.
fn begin_transfer(
    shared: &TransportState,
    peer: &RemotePeer,
    header: Bytes,
    connection: SnapshotConnection,
) {
    let (connection_sender, new_connections) = mpsc::channel(1);
    // Remember this transfer, so that it can be resumed. Replacing the former one closes its
    // channel, which aborts it.
    shared.resumable_snapshot.newest.replace(Some((peer.id, header.clone(), connection_sender)));
    let reader = SnapshotReader {
        host: Rc::clone(&shared.host),
        connection,
        new_connections,
        traffic: Rc::clone(&peer.traffic),
        transfer: CountedTransfer::begin(
            &peer.traffic,
            |traffic| &mut traffic.snapshots_received,
            shared.host.now(),
        ),
        chunks_received: 0,
        is_complete: false,
    };
    shared.handler.snapshot(peer.id, header, reader);
}

/// Passes `connection` to the reader of the newest snapshot, if that has the same sender and
/// `header`, and still runs. Otherwise rejects the transfer.
async fn resume_transfer(
    shared: &TransportState,
    peer: &RemotePeer,
    header: &[u8],
    mut connection: SnapshotConnection,
) -> Result<(), BrokenConnection> {
    let newest = shared.resumable_snapshot.newest.borrow().clone();
    if let Some((from, known_header, connection_sender)) = newest
        && from == peer.id
        && known_header == header
        && let Ok(permit) = connection_sender.reserve().await
    {
        permit.send(connection);
        return Ok(());
    }
    connection.close_with_outcome(&Err("it has no transfer to continue".to_owned())).await?;
    // The sender repeats one frame before it reads. If that met a closed socket, the reset could
    // destroy the outcome, and the sender would keep trying to resume.
    connection.reader.read_frame(limits::PEER_STALL_MAX).await.map(drop)
}
