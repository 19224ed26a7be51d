//! Begins or resumes receiving a snapshot on a new connection.

use std::rc::Rc;

use tokio::sync::mpsc;
use urd_base::limits;

use super::{SnapshotConnection, SnapshotReader};
use crate::connection::{BrokenConnection, PeerFrameReader, PeerFrameWriter};
use crate::frame::{MalformedFrame, PeerFrameKind};
use crate::remote::RemotePeer;
use crate::shared::TransportState;
use crate::transfer::CountedTransfer;

/// Most bytes in the body of a snapshot transfer's first frame, which describes the snapshot.
const PEER_SNAPSHOT_HEADER_BYTES_MAX: usize = 1 << 20;

/// Serves a peer's incoming snapshot connection: begins to receive a snapshot, or resumes the newest one after a lost connection.
pub(crate) async fn accept_snapshot(
    shared: &TransportState,
    peer: &RemotePeer,
    mut reader: PeerFrameReader,
    writer: PeerFrameWriter,
) -> Result<(), BrokenConnection> {
    reader.body_bytes_max = PEER_SNAPSHOT_HEADER_BYTES_MAX;
    let (kind, body) = reader.read_frame_within(limits::PEER_HANDSHAKE_TIMEOUT).await?;
    reader.body_bytes_max = limits::PEER_SNAPSHOT_CHUNK_BYTES;
    match (kind, body.split_first_chunk()) {
        (PeerFrameKind::Header, _) => {
            let (connection_sender, new_connections) = mpsc::channel(1);
            // Remember this transfer, so that it can be resumed. Replacing the former one closes its channel, which aborts it.
            shared.resumable_snapshot.newest.replace(Some((
                peer.id,
                body.clone(),
                connection_sender,
            )));
            let traffic = Rc::clone(&peer.traffic);
            let transfer =
                CountedTransfer::begin(&traffic, |traffic| &mut traffic.snapshots_received);
            let connection = SnapshotConnection { reader, writer, next_chunk_index: 0 };
            let reader = SnapshotReader {
                connection,
                new_connections,
                can_resume_snapshot: peer.can_resume_snapshot(),
                traffic,
                transfer,
                chunks_received: 0,
                owes_ack: false,
                is_complete: false,
            };
            shared.handler.snapshot(peer.id, body, reader);
        }
        (PeerFrameKind::Resume, Some((acknowledged_chunks, header))) => {
            let connection = SnapshotConnection {
                reader,
                writer,
                next_chunk_index: u64::from_le_bytes(*acknowledged_chunks),
            };
            // The connection goes to the reader of the newest transfer, if that has the same sender and header, and still runs.
            let newest = shared.resumable_snapshot.newest.borrow().clone();
            let refused_connection = match newest
                .filter(|(from, known_header, _)| *from == peer.id && known_header == header)
            {
                Some((_, _, connection_sender)) => connection_sender
                    .send(connection)
                    .await
                    .err()
                    .map(|mpsc::error::SendError(unsent)| unsent),
                None => Some(connection),
            };
            if let Some(connection) = refused_connection {
                connection
                    .close_with_outcome(&Err("it has no transfer to continue".to_owned()))
                    .await?;
            }
        }
        _ => return Err(MalformedFrame::Body("a snapshot without a header").into()),
    }
    Ok(())
}
