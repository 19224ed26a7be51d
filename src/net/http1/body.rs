//! Reads the body of an HTTP/1.1 request. A large one stays in the socket until it is admitted.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::ready;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use urd_rpc::fair::{Arrival, MemoryBudget, Upload, charge_until_dropped};

use crate::served::BodyFailure;

/// Returns the body, which is charged to `memory` until dropped, and its reservation if it is large.
/// `set_awaits_client` is told whether the body waits for the client or for its admission.
pub(super) async fn read_whole_body(
    mut body: Incoming,
    bytes_max: usize,
    memory: &Arc<MemoryBudget>,
    set_awaits_client: impl Fn(bool),
) -> Result<(Bytes, Option<Upload>), BodyFailure> {
    let announced = body.size_hint().exact().map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    if announced.is_some_and(|bytes| bytes > bytes_max) {
        set_awaits_client(true);
        return Err(discard(body, 0).await);
    }
    let mut arrival = Arrival::new(memory);
    let mut bytes = Vec::new();
    while !body.is_end_stream() {
        let next_frame = poll_fn(|context| {
            let room =
                arrival.poll_room(context, announced.unwrap_or(0), announced.unwrap_or(bytes_max));
            set_awaits_client(room.is_ready());
            if ready!(room).is_err() {
                arrival.count_refused();
                return Err(BodyFailure::Stalled).into();
            }
            Pin::new(&mut body).poll_frame(context).map(Ok)
        });
        let Some(frame) = next_frame.await? else { break };
        let Ok(data) = frame.map_err(|_| BodyFailure::Unreadable)?.into_data() else { continue };
        let received_bytes = bytes.len() + data.len();
        if received_bytes > bytes_max {
            drop((bytes, arrival));
            return Err(discard(body, received_bytes).await);
        }
        if let Some(announced) = announced
            && arrival.upload().is_some()
        {
            bytes.reserve_exact(announced.saturating_sub(bytes.len()));
        }
        bytes.extend_from_slice(&data);
        arrival.set_bytes(received_bytes);
    }
    let upload = arrival.finish().inspect(|upload| upload.set_complete(true));
    Ok((charge_until_dropped(memory, bytes.into()), upload))
}

/// Reads the rest of a body that is too large. Most clients look at the response only after they have
/// sent the whole request, and would otherwise see a broken connection.
async fn discard(mut body: Incoming, mut body_bytes: usize) -> BodyFailure {
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return BodyFailure::Unreadable };
        body_bytes = body_bytes.saturating_add(frame.data_ref().map_or(0, Bytes::len));
    }
    BodyFailure::TooLarge(body_bytes)
}
