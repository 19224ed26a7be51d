//! Responses that list all leases, or the keys of one. A long list is measured first and then sent in
//! parts, like a [large](super::large) range, so it is never in memory as a whole.

use bytes::{Bytes, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint, message};
use urd_base::ids::LeaseId;
use urd_base::limits;
use urd_memory::{Grant, Kind};
use urd_proto::etcdserverpb::LeaseStatus;
use urd_rpc::encoded::Encoded;
use urd_rpc::fair::Share;
use urd_rpc::reply::{Reply, unless_cancelled};
use urd_rpc::status::{Code, Status};
use urd_store::{Checked, View};

use super::answers::until_uncongested;
use super::held_view::HeldView;
use super::movable::{Fixed, Movable};
use super::parts::{self, MessageMemory, Parts};
use crate::node::{Tasks, run_read_step};

/// Protobuf's field numbers of `LeaseLeasesResponse.leases` and `LeaseTimeToLiveResponse.keys`.
const LEASES_FIELD: u32 = 2;
const KEYS_FIELD: u32 = 5;
/// Encoded size of a lease with a random id.
const LEASE_BYTES: usize = 12;

/// The items of a list that are not encoded yet.
#[derive(Clone)]
pub(super) struct Listing {
    view: View,
    /// `None` at the end of the list.
    next: Option<Position>,
}

#[derive(Clone)]
enum Position {
    Lease(LeaseId),
    Key(LeaseId, Vec<u8>),
}

impl Listing {
    pub(super) fn of_leases(view: View) -> Self {
        Self { view, next: Some(Position::Lease(LeaseId(i64::MIN))) }
    }

    pub(super) fn of_keys(view: View, id: LeaseId) -> Self {
        Self { view, next: Some(Position::Key(id, Vec::new())) }
    }

    fn position_bytes(&self) -> usize {
        if let Some(Position::Key(_, key)) = &self.next { key.len() } else { 0 }
    }

    /// Encodes about `bytes` of the next items, and at least one.
    fn append(&mut self, bytes: usize, out: &mut BytesMut) -> Checked<()> {
        self.next = match self.next.take() {
            None => None,
            Some(Position::Lease(from)) => {
                let encode = |id: LeaseId, _| {
                    message::encode(LEASES_FIELD, &LeaseStatus { id: id.0 }, out);
                };
                let count = bytes.div_ceil(LEASE_BYTES);
                self.view.for_each_lease(from, count, encode)?.map(Position::Lease)
            }
            Some(Position::Key(id, from)) => {
                let encode = |key: &[u8]| {
                    encode_key(KEYS_FIELD, WireType::LengthDelimited, out);
                    encode_varint(key.len() as u64, out);
                    out.extend_from_slice(key);
                };
                let next_key = self.view.for_each_attached(id, &from, bytes, encode)?;
                next_key.map(|key| Position::Key(id, key))
            }
        };
        Ok(())
    }

    /// Sends `head`, which has the other fields of the response, followed by the list.
    pub(super) async fn answer<N: Tasks>(self, node: &N, head: Encoded, reply: Box<dyn Reply>) {
        let account = reply.account();
        let (view, work) = (HeldView::new(node, &account), account.grant(Kind::Work));
        let mut memory = MessageMemory { view, work, head: None };
        match self.prepare(node, head, &*reply, &mut memory).await {
            Err(status) => reply.fail(status),
            Ok(Prepared::Whole(response)) => reply.unary(response),
            Ok(Prepared::Measured(message)) => {
                let share = reply.scheduler_share();
                let mut stream = reply.stream();
                let sent = parts::send(node, message, memory, &mut *stream, &share).await;
                stream.finish(sent.err().unwrap_or(Status::OK));
            }
        }
    }

    /// The encoded size of the list. `grant` gets the longest position, which sending keeps too.
    async fn measure<N: Tasks>(
        &self,
        node: &N,
        share: &Share,
        grant: &mut Grant,
    ) -> Result<usize, Status> {
        let (mut rest, mut bytes) = (self.clone(), 0);
        while rest.next.is_some() {
            node.state().turns.wait_for_turn(share).await;
            let slice_bytes;
            (rest, slice_bytes) = run_read_step(node, rest, |rest| {
                let mut slice = BytesMut::new();
                rest.append(limits::RANGE_SLICE_BYTES, &mut slice).map(|()| slice.len())
            })
            .await?;
            bytes += slice_bytes;
            let needed = rest.position_bytes();
            if needed > grant.bytes() && !grant.try_resize(needed) {
                (rest, bytes) = (self.clone(), 0);
                let text = "urd: a key of the lease needs more memory than --memory-limit allows";
                let retry = grant.resize_for_retry(0, needed).await;
                retry.map_err(|_| Status::new(Code::ResourceExhausted, text))?;
            }
        }
        Ok(bytes)
    }

    async fn prepare<N: Tasks>(
        self,
        node: &N,
        head: Encoded,
        reply: &dyn Reply,
        MessageMemory { view, work, .. }: &mut MessageMemory,
    ) -> Result<Prepared, Status> {
        view.wait(node, &mut Fixed, until_uncongested(node, reply)).await??;
        let head_bytes = Bytes::copy_from_slice(head.payload());
        let ((rest, begun), ()) = run_read_step(node, (self.clone(), head), |(rest, out)| {
            rest.append(limits::RANGE_AT_ONCE_BYTES, out.buffer())
        })
        .await?;
        if rest.next.is_none() && reply.takes_whole(begun.payload_len()) {
            return Ok(Prepared::Whole(begun));
        }
        // Keys may be long, so the call waits for its turn without any, and then starts over.
        drop((rest, begun));
        let (share, head_len) = (reply.scheduler_share(), head_bytes.len());
        let measuring = self.measure(node, &share, work);
        let bytes = head_len + unless_cancelled(reply, measuring).await?;
        let max = limits::RESPONSE_BYTES_MAX;
        if bytes > max {
            let text = format!("etcdserver: the answer is larger than {max} bytes");
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        Ok(Prepared::Measured(Message { head: head_bytes, listing: self, left: bytes as u64 }))
    }
}

enum Prepared {
    Whole(Encoded),
    Measured(Message),
}

/// The unsent rest of a measured response.
struct Message {
    head: Bytes,
    listing: Listing,
    left: u64,
}

impl Movable for Message {
    fn move_to(&mut self, view: &View) -> bool {
        Fixed.move_to(view)
    }
}

impl Parts for Message {
    fn left(&self) -> u64 {
        self.left
    }

    fn part(&mut self, bytes: usize) -> Checked<Bytes> {
        let mut part = BytesMut::from(std::mem::take(&mut self.head));
        self.listing.append(bytes.min(limits::RANGE_SLICE_BYTES), &mut part)?;
        self.left -= part.len() as u64;
        Ok(part.freeze())
    }
}
