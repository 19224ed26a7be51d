//! Reads the body of an HTTP/1.1 request. A large one stays in the socket until it has a reservation.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::ready;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use urd_memory::Account;
use urd_rpc::arrival::Arrival;

use crate::served::BodyFailure;

/// Returns the body and its memory. `set_awaits_client` is told whether the body waits for the
/// client or for that memory.
pub(super) async fn read_whole_body(
    mut body: Incoming,
    bytes_max: usize,
    account: &Account,
    set_awaits_client: impl Fn(bool),
) -> Result<(Bytes, Arrival), BodyFailure> {
    let announced = body.size_hint().exact().map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    if announced.is_some_and(|bytes| bytes > bytes_max) {
        set_awaits_client(true);
        return Err(discard(body, 0).await);
    }
    let mut arrival = Arrival::new(account);
    let mut bytes = Vec::new();
    while !body.is_end_stream() {
        let next_frame = poll_fn(|context| {
            let room =
                arrival.poll_room(context, announced.unwrap_or(0), announced.unwrap_or(bytes_max));
            set_awaits_client(room.is_ready());
            ready!(room);
            Pin::new(&mut body).poll_frame(context)
        });
        let Some(frame) = next_frame.await else { break };
        let Ok(data) = frame.map_err(|_| BodyFailure::Unreadable)?.into_data() else { continue };
        let received_bytes = bytes.len() + data.len();
        if received_bytes > bytes_max {
            drop((bytes, arrival));
            return Err(discard(body, received_bytes).await);
        }
        bytes.reserve_exact(announced.unwrap_or(0).saturating_sub(bytes.len()));
        bytes.extend_from_slice(&data);
        arrival.set_bytes(received_bytes);
    }
    arrival.set_waits_for_server(true);
    Ok((bytes.into(), arrival))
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
