//! The peer request for what `HashKV` does not show about a member's data.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use urd_base::ids::{Index, MemberId};
use urd_member::peer_request::PeerRequestKind;
use urd_peer::PeerTransport;
use urd_runtime as runtime;
use urd_shard::MemberShared;
use urd_start::comparison::contents;
use urd_store::View;

use super::state::ConversionState;

/// A member waits for a second at most until it has applied the requested entry.
const CATCH_UP_POLLS: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Message)]
pub struct StatementRequest {
    /// The entry that the member must have applied.
    #[prost(uint64, tag = "1")]
    pub applied: u64,
    /// The arguments of [`contents::tables_hash`].
    #[prost(uint64, tag = "2")]
    pub granted_until: u64,
    #[prost(int64, tag = "3")]
    pub ttl_floor: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Statement {
    #[prost(uint64, tag = "1")]
    pub applied: u64,
    #[prost(int64, tag = "2")]
    pub revision: i64,
    #[prost(uint32, tag = "3")]
    pub tables: u32,
    #[prost(bool, tag = "4")]
    pub is_witness: bool,
    #[prost(bool, tag = "5")]
    pub had_other_data: bool,
    /// See [`contents::passwords`].
    #[prost(fixed64, repeated, tag = "6")]
    pub passwords: Vec<u64>,
    /// The member's minimum TTL.
    #[prost(int64, tag = "7")]
    pub ttl_min: i64,
}

impl Statement {
    /// `None` if the store's files are damaged, which the scrubber deals with.
    pub async fn of(
        shared: &MemberShared,
        view: View,
        request: StatementRequest,
        state: &ConversionState,
    ) -> Option<Self> {
        let (applied, revision) = (view.applied().0, view.revision().0);
        let passwords = contents::passwords(&view);
        let hashing = runtime::spawn_blocking(move || {
            contents::tables_hash(&view, Index(request.granted_until), request.ttl_floor)
        });
        let tables = hashing.await.ok()?;
        let record = state.record();
        Some(Self {
            applied,
            revision,
            tables,
            is_witness: record.is_witness(),
            had_other_data: record.unconfirmed().is_some_and(|it| it.had_other_data),
            passwords,
            ttl_min: shared.limits.lease_ttl_min,
        })
    }
}

/// `None` if the member is silent or lags.
pub async fn request(
    transport: &PeerTransport,
    member: MemberId,
    request: StatementRequest,
    timeout: Duration,
) -> Option<Statement> {
    let kind = PeerRequestKind::Statement as u8;
    let response = transport.request(member, kind, request.encode_to_vec().into(), timeout).await;
    Statement::decode(response.ok()?).ok()
}

pub async fn respond(
    shared: Arc<MemberShared>,
    state: Rc<ConversionState>,
    body: Bytes,
) -> Result<Bytes, String> {
    let request = StatementRequest::decode(body).map_err(|error| error.to_string())?;
    for _ in 0..CATCH_UP_POLLS {
        if shared.publication.load().view.applied().0 >= request.applied {
            let view = shared.publication.load().view.clone();
            let statement = Statement::of(&shared, view, request, &state).await;
            return Ok(statement.ok_or("the member's files are damaged")?.encode_to_vec().into());
        }
        runtime::sleep(POLL_INTERVAL).await;
    }
    Err("the member lags".to_owned())
}
