//! Begins or resumes receiving a snapshot on a new connection.

use std::rc::Rc;

use tokio::sync::mpsc;
use urd_base::limits;

use super::{Link, SnapshotReader};
use crate::connection::{BrokenConnection, PeerFrameReader, PeerFrameWriter};
use crate::frame::{MalformedFrame, PeerFrameKind};
use crate::remote::Remote;
use crate::shared::TransportState;
use crate::transfer::CountedTransfer;

/// Most bytes in the body of a snapshot transfer's first frame, which describes the snapshot.
const PEER_SNAPSHOT_HEADER_BYTES_MAX: usize = 1 << 20;

/// Serves a peer's incoming snapshot connection: begins to receive a snapshot, or resumes the newest one after a lost connection.
pub(crate) async fn accept_snapshot(
    shared: &TransportState,
    peer: &Remote,
    mut reader: PeerFrameReader,
    writer: PeerFrameWriter,
) -> Result<(), BrokenConnection> {
    reader.body_max = PEER_SNAPSHOT_HEADER_BYTES_MAX;
    let (kind, body) = reader.frame_within(limits::PEER_HANDSHAKE_TIMEOUT).await?;
    reader.body_max = limits::PEER_SNAPSHOT_CHUNK_BYTES;
    match (kind, body.split_first_chunk()) {
        (PeerFrameKind::Header, _) => {
            let (sender, links) = mpsc::channel(1);
            shared.resumable.0.replace(Some((peer.id, body.clone(), sender)));
            let traffic = Rc::clone(&peer.traffic);
            let transfer =
                CountedTransfer::begin(&traffic, |counted| &mut counted.snapshots_received);
            let link = Link { reader, writer, next: 0 };
            let reader = SnapshotReader {
                link,
                links,
                can_resume: peer.can_resume(),
                traffic,
                transfer,
                received: 0,
                owes_ack: false,
                is_complete: false,
            };
            shared.handler.snapshot(peer.id, body, reader);
        }
        (PeerFrameKind::Resume, Some((next, header))) => {
            let link = Link { reader, writer, next: u64::from_le_bytes(*next) };
            // The connection goes to the reader of the newest transfer, if that has the same sender and header, and still runs.
            let newest = shared.resumable.0.borrow().clone();
            let refused =
                match newest.filter(|(from, known, _)| *from == peer.id && known == header) {
                    Some((_, _, sender)) => sender.send(link).await.err().map(|refused| refused.0),
                    None => Some(link),
                };
            if let Some(link) = refused {
                link.end(&Err("it has no transfer to continue".to_owned())).await?;
            }
        }
        _ => return Err(MalformedFrame::Body("a snapshot without a header").into()),
    }
    Ok(())
}
