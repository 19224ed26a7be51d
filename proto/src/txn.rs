//! Transactions on the wire: counts their operations without decoding them, and decodes those that
//! nest deeply.
//!
//! An operation takes as few as two bytes on the wire, and more than a hundred once it is decoded.
//! So a server takes the [`Census`] of a request first. prost decodes 100 levels of messages, and
//! each level of transactions takes two. etcd accepts 128 levels by default, so [`decode`] must be
//! used instead of [`Message::decode`].

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};

use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::response_op::Response;
use crate::etcdserverpb::{RequestOp, ResponseOp, TxnRequest, TxnResponse};

/// The most levels of transactions inside a transaction. Code for decoded transactions is
/// recursive, so this bounds its stack.
pub const DEPTH_MAX: usize = 512;
/// The nesting depth at which a transaction exceeds prost's recursion limit, so that only
/// [`decode`] accepts it.
pub const PROST_REJECTED_DEPTH: usize = 50;

const OUTERMOST_DEPTH: usize = 0;
/// Field number of `RequestOp.request_txn` and `ResponseOp.response_txn`.
const NESTED_TXN_FIELD: u32 = 4;
/// Field numbers of the lists of operations in `TxnRequest` and `TxnResponse`.
const SUCCESS_FIELD: u32 = 2;
const FAILURE_FIELD: u32 = 3;
const RESPONSES_FIELD: u32 = 3;

/// A message that can be nested in itself: `TxnRequest` or `TxnResponse`.
pub trait Nesting: Message + Default {
    type Op: Message + Default;
    /// The protobuf field numbers of the message's lists of operations, such as `success` and
    /// `failure`.
    const OPS_FIELDS: &[u32];
    /// The list of operations with this field number, which is one of `OPS_FIELDS`.
    fn ops(&mut self, field: u32) -> &mut Vec<Self::Op>;
    /// Empties `op` and returns its nested transaction, or an empty one. Any other operation is
    /// dropped, because the last field of a protobuf `oneof` wins.
    fn take_nested(op: &mut Self::Op) -> Self;
    fn into_op(self) -> Self::Op;
}

impl Nesting for TxnRequest {
    type Op = RequestOp;
    const OPS_FIELDS: &[u32] = &[SUCCESS_FIELD, FAILURE_FIELD];

    fn ops(&mut self, field: u32) -> &mut Vec<RequestOp> {
        if field == SUCCESS_FIELD { &mut self.success } else { &mut self.failure }
    }

    fn take_nested(op: &mut RequestOp) -> Self {
        match op.request.take() {
            Some(Request::RequestTxn(txn)) => txn,
            _ => Self::default(),
        }
    }

    fn into_op(self) -> RequestOp {
        RequestOp { request: Some(Request::RequestTxn(self)) }
    }
}

impl Nesting for TxnResponse {
    type Op = ResponseOp;
    const OPS_FIELDS: &[u32] = &[RESPONSES_FIELD];

    fn ops(&mut self, _field: u32) -> &mut Vec<ResponseOp> {
        &mut self.responses
    }

    fn take_nested(op: &mut ResponseOp) -> Self {
        match op.response.take() {
            Some(Response::ResponseTxn(txn)) => txn,
            _ => Self::default(),
        }
    }

    fn into_op(self) -> ResponseOp {
        ResponseOp { response: Some(Response::ResponseTxn(self)) }
    }
}

/// A message is not valid protobuf.
#[derive(Debug)]
pub struct MalformedMessage;

/// Yields number and content of each length-delimited protobuf field. An error is the last item.
pub fn delimited_fields(
    mut message: &[u8],
) -> impl Iterator<Item = Result<(u32, &[u8]), MalformedMessage>> {
    std::iter::from_fn(move || {
        while !message.is_empty() {
            match next_field(&mut message) {
                Some((field, Some(content))) => return Some(Ok((field, content))),
                Some((_, None)) => {}
                None => {
                    message = &[];
                    return Some(Err(MalformedMessage));
                }
            }
        }
        None
    })
}

/// Consumes the first protobuf field. Returns its number, and its content if it is
/// length-delimited. `None` if malformed.
#[inline]
pub(crate) fn next_field<'a>(message: &mut &'a [u8]) -> Option<(u32, Option<&'a [u8]>)> {
    let (field, wire_type) = decode_key(message).ok()?;
    if wire_type != WireType::LengthDelimited {
        skip_field(wire_type, field, message, DecodeContext::default()).ok()?;
        return Some((field, None));
    }
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    Some((field, Some(message.split_off(..length)?)))
}

/// The operation counts and nesting depth of a transaction, found without decoding it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// Number of compares and operations, including those of nested transactions.
    pub items: usize,
    /// Levels of nested transactions. Those after level [`DEPTH_MAX`] + 1 are not read.
    pub depth: usize,
    /// The lowest `--max-txn-ops` that allows the transaction: the length of its longest list of
    /// compares or operations, plus the highest `ops` of the transactions nested in it.
    pub ops: usize,
}

impl Census {
    /// Counts the operations and nesting levels of an encoded `TxnRequest`. `None` if it is
    /// malformed: decoding it could still allocate much memory before failing.
    pub fn of_request(message: &[u8]) -> Option<Self> {
        Self::of::<TxnRequest>(message, OUTERMOST_DEPTH)
    }

    fn of<M: Nesting>(message: &[u8], depth: usize) -> Option<Self> {
        let mut census = Self { depth, ..Self::default() };
        // Stop the recursion. Callers see from the depth that the transaction nests too deeply.
        if depth > DEPTH_MAX {
            return Some(census);
        }
        // The length of each list, by its protobuf field number: 1 to 3 are a request's `compare`,
        // `success` and `failure`.
        let mut list_lengths = [0; 4];
        for field in delimited_fields(message) {
            let (field, op) = field.ok()?;
            let Some(list_length) = list_lengths.get_mut(field as usize) else { continue };
            *list_length += 1;
            if !M::OPS_FIELDS.contains(&field) {
                continue;
            }
            for field in delimited_fields(op) {
                let (NESTED_TXN_FIELD, nested_message) = field.ok()? else { continue };
                let nested = Self::of::<M>(nested_message, depth + 1)?;
                census.items += nested.items;
                census.depth = census.depth.max(nested.depth);
                census.ops = census.ops.max(nested.ops);
            }
        }
        census.items += list_lengths.iter().sum::<usize>();
        census.ops += list_lengths.into_iter().max().unwrap_or_default();
        Some(census)
    }
}

/// Decodes a transaction or its response with up to [`DEPTH_MAX`] levels inside.
///
/// # Errors
/// The message is malformed, or deeper.
pub fn decode<M: Nesting>(message: &Bytes) -> Result<M, DecodeError> {
    M::decode(message.clone()).or_else(|error| {
        let mut txn = M::default();
        // prost's recursion limit rejects `PROST_REJECTED_DEPTH` or more levels. Only such a
        // message is decoded again, without that limit.
        let census = Census::of::<M>(message, OUTERMOST_DEPTH);
        let is_deep =
            census.is_some_and(|census| (PROST_REJECTED_DEPTH..=DEPTH_MAX).contains(&census.depth));
        let is_decoded = is_deep && merge_txn(&mut txn, message.clone()).is_some();
        if is_decoded { Ok(txn) } else { Err(error) }
    })
}

/// Decodes `message` into `txn` as prost does, but resets prost's recursion limit for each
/// operation. `None` if malformed.
fn merge_txn<M: Nesting>(txn: &mut M, mut message: Bytes) -> Option<()> {
    while !message.is_empty() {
        let (field, wire_type) = decode_key(&mut message).ok()?;
        if M::OPS_FIELDS.contains(&field) {
            let op = decode_op::<M>(split_content(wire_type, &mut message)?)?;
            txn.ops(field).push(op);
        } else {
            txn.merge_field(field, wire_type, &mut message, DecodeContext::default()).ok()?;
        }
    }
    Some(())
}

fn decode_op<M: Nesting>(mut message: Bytes) -> Option<M::Op> {
    let mut op = M::Op::default();
    while !message.is_empty() {
        let (field, wire_type) = decode_key(&mut message).ok()?;
        if field == NESTED_TXN_FIELD {
            // If the field occurs again, protobuf merges it into the earlier value.
            let mut nested = M::take_nested(&mut op);
            merge_txn(&mut nested, split_content(wire_type, &mut message)?)?;
            op = nested.into_op();
        } else {
            op.merge_field(field, wire_type, &mut message, DecodeContext::default()).ok()?;
        }
    }
    Some(op)
}

/// Consumes the length and content of a protobuf field whose tag was read. `None` if it is not
/// length-delimited, or truncated.
fn split_content(wire_type: WireType, message: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    if wire_type != WireType::LengthDelimited || length > message.len() {
        return None;
    }
    Some(message.split_to(length))
}
