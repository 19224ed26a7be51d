//! Reads the body of an HTTP/1.1 request. A large one stays in the socket until it has a reservation.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::ready;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use urd_memory::Account;
use urd_rpc::arrival::{Arrival, SMALL_REQUEST_BYTES};

use crate::served::BodyFailure;

/// A key or value in the URI is unescaped, parsed and then copied like one in the body.
const URI_COPIES: usize = 4;

/// Returns the body, and the memory for it and for the URI. `set_awaits_client` is told whether the body waits for the
/// client or for that memory.
pub(super) async fn read_whole_body(
    mut body: Incoming,
    bytes_max: usize,
    uri_bytes: usize,
    account: &Account,
    set_awaits_client: impl Fn(bool),
) -> Result<(Bytes, Arrival), BodyFailure> {
    let announced = body.size_hint().exact().map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    if announced.is_some_and(|bytes| bytes > bytes_max) {
        set_awaits_client(true);
        return Err(discard(body, 0).await);
    }
    let mut arrival = Arrival::new(account);
    if uri_bytes > SMALL_REQUEST_BYTES {
        arrival.set_bytes(uri_bytes);
        set_awaits_client(false);
        let request_bytes = URI_COPIES * uri_bytes + announced.unwrap_or(bytes_max);
        poll_fn(|context| arrival.poll_room(context, request_bytes, request_bytes)).await;
    }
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
