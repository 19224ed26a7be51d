//! Only protobuf fields that every member understands may reach the log.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use urd_proto::{authpb, etcdserverpb as pb};

use crate::command::{self, Batch, BatchBuilder, CommandKind};
use crate::{auth, history, migration, v2};

/// Field 15, with three bytes.
const UNKNOWN: &[u8] = b"\x7a\x03new";

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut bytes);
    encode_varint(content.len() as u64, &mut bytes);
    bytes.extend_from_slice(content);
    bytes
}

fn entry(kind: CommandKind, message: &[u8]) -> Bytes {
    let mut batch = BatchBuilder::default();
    batch.append(kind, &Bytes::copy_from_slice(message));
    batch.finish()
}

#[test]
fn unknown_fields_do_not_reach_the_log() {
    for (kind, known) in [
        (CommandKind::Put, field(1, b"key")),
        (CommandKind::DeleteRange, field(1, b"key")),
        (CommandKind::Txn, field(2, &field(2, &field(1, b"key")))),
        (CommandKind::Compaction, vec![8, 1]),
        (CommandKind::LeaseRevoke, vec![8, 1]),
        (CommandKind::Alarm, vec![8, 1]),
    ] {
        let logged = entry(kind, &[UNKNOWN, &known, UNKNOWN].concat());
        assert!(logged.ends_with(&known), "{kind:?}");
        assert_eq!(logged, entry(kind, &known), "{kind:?}");
    }
}

#[test]
fn a_short_negative_enum_does_not_hide_an_unknown_field() {
    let known: &[u8] = &[0x18, 0xff, 0xff, 0xff, 0xff, 0x0f];
    let sent = [known, UNKNOWN].concat();
    assert_eq!(pb::AlarmRequest::decode(&sent[..]).unwrap().encoded_len(), sent.len());
    assert_eq!(entry(CommandKind::Alarm, &sent), entry(CommandKind::Alarm, known));
}

#[test]
fn unknown_fields_are_dropped_from_nested_transactions() {
    // At some depths a length drops below 128, and so is padded.
    for depth in 0..60 {
        let logged = |extra: &[u8]| {
            let request = [&field(1, b"key"), extra].concat();
            // A compare, followed by a range, a put and a deletion.
            let mut txn = field(1, extra);
            for operation in 1..=3 {
                txn.extend(field(2, &[&field(operation, &request), extra].concat()));
            }
            for _ in 0..depth {
                txn = field(3, &field(4, &txn));
            }
            entry(CommandKind::Txn, &txn)
        };
        let stripped = logged(UNKNOWN);
        assert!(!stripped.windows(UNKNOWN.len()).any(|bytes| bytes == UNKNOWN), "{depth}");
        assert_eq!(Batch::decode(stripped).unwrap(), Batch::decode(logged(&[])).unwrap());
    }
}

/// Probes each field number with an empty group, which prost skips only if the field is unknown.
#[track_caller]
fn assert_fields<M: Message + Default>(expected: &[u32]) {
    let is_known = |&number: &u32| {
        let mut group = Vec::new();
        encode_key(number, WireType::StartGroup, &mut group);
        encode_key(number, WireType::EndGroup, &mut group);
        M::decode(&group[..]).is_err()
    };
    let found: Vec<u32> = (1..4096).filter(is_known).collect();
    assert_eq!(
        found,
        expected,
        "{} is written to the raft log, and older members ignore new fields. Add a `Feature` (see \
         `urd_base::version`), reject or clear the field until the cluster version has it, and \
         then update this list",
        std::any::type_name::<M>()
    );
}

#[test]
fn a_new_field_in_an_api_message_needs_a_cluster_version() {
    assert_fields::<pb::PutRequest>(&[1, 2, 3, 4, 5, 6]);
    assert_fields::<pb::DeleteRangeRequest>(&[1, 2, 3]);
    assert_fields::<pb::RangeRequest>(&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13]);
    assert_fields::<pb::TxnRequest>(&[1, 2, 3]);
    assert_fields::<pb::CompactionRequest>(&[1, 2]);
    assert_fields::<pb::LeaseGrantRequest>(&[1, 2]);
    assert_fields::<pb::LeaseRevokeRequest>(&[1]);
    assert_fields::<pb::AlarmRequest>(&[1, 2, 3]);
    assert_fields::<pb::MemberRemoveRequest>(&[1]);
    assert_fields::<pb::MemberPromoteRequest>(&[1]);
    assert_fields::<pb::MemberUpdateRequest>(&[1, 2]);
    assert_fields::<pb::AuthEnableRequest>(&[]);
    assert_fields::<pb::AuthDisableRequest>(&[]);
    assert_fields::<pb::AuthUserAddRequest>(&[1, 2, 3, 4]);
    assert_fields::<pb::AuthUserDeleteRequest>(&[1]);
    assert_fields::<pb::AuthUserChangePasswordRequest>(&[1, 2, 3]);
    assert_fields::<pb::AuthUserGrantRoleRequest>(&[1, 2]);
    assert_fields::<pb::AuthUserRevokeRoleRequest>(&[1, 2]);
    assert_fields::<pb::AuthRoleAddRequest>(&[1]);
    assert_fields::<pb::AuthRoleDeleteRequest>(&[1]);
    assert_fields::<pb::AuthRoleGrantPermissionRequest>(&[1, 2]);
    assert_fields::<pb::AuthRoleRevokePermissionRequest>(&[1, 2, 3]);
    assert_fields::<pb::Compare>(&[1, 2, 3, 4, 5, 6, 7, 8, 64]);
    assert_fields::<pb::RequestOp>(&[1, 2, 3, 4]);
    assert_fields::<pb::LeaseCheckpoint>(&[1, 2]);
    assert_fields::<pb::Member>(&[1, 2, 3, 4, 5, 1000]);
    assert_fields::<authpb::User>(&[1, 2, 3, 4]);
    assert_fields::<authpb::Role>(&[1, 2]);
    assert_fields::<authpb::Permission>(&[1, 2, 3]);
    assert_fields::<authpb::UserAddOptions>(&[1]);
}

#[test]
fn a_new_field_in_an_internal_message_needs_a_cluster_version() {
    assert_fields::<command::ClusterVersion>(&[1]);
    assert_fields::<command::Downgrade>(&[1, 2]);
    assert_fields::<command::FromEtcd>(&[1]);
    assert_fields::<command::CallerRecord>(&[1, 2]);
    assert_fields::<command::MemberAdd>(&[1, 2, 3, 4, 5, 6, 7]);
    assert_fields::<command::LeaseCheckpoints>(&[1, 2]);
    assert_fields::<command::LeaseExpiry>(&[1, 2]);
    assert_fields::<history::TermNonce>(&[1, 2, 3]);
    assert_fields::<history::Identify>(&[1, 2, 3, 4, 5, 6]);
    assert_fields::<auth::request::Authenticate>(&[1, 2, 3]);
    assert_fields::<auth::request::Envelope>(&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]);
    assert_fields::<v2::request::V2Request>(&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13]);
    assert_fields::<v2::request::Expiry>(&[1, 2, 3]);
    assert_fields::<migration::MigrationRequest>(&[
        1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20,
    ]);
    assert_fields::<migration::Begin>(&[1]);
    assert_fields::<migration::SourceSnapshot>(&[1, 2]);
    assert_fields::<migration::Changes>(&[1, 2, 3, 4, 5, 6]);
    assert_fields::<migration::Change>(&[1, 2, 3, 4, 5, 6, 7, 8]);
    assert_fields::<migration::Copied>(&[]);
    assert_fields::<migration::Leases>(&[1, 2]);
    assert_fields::<migration::MigratedLease>(&[1, 2, 3]);
    assert_fields::<migration::MigratedUsers>(&[1, 2, 3, 4, 5]);
    assert_fields::<migration::MigratedCompaction>(&[1]);
    assert_fields::<migration::Clear>(&[1, 2]);
    assert_fields::<migration::SetPhase>(&[1]);
    assert_fields::<migration::Settled>(&[]);
    assert_fields::<migration::Finish>(&[1, 2]);
    assert_fields::<migration::StandbyFailover>(&[1, 2, 3]);
    assert_fields::<migration::SourceGaps>(&[1, 2]);
    assert_fields::<migration::Succession>(&[1, 2, 3, 4]);
    assert_fields::<migration::Release>(&[1, 2]);
    assert_fields::<migration::Source>(&[1, 2]);
    assert_fields::<migration::StagedStep>(&[1, 2, 3]);
}

/// As in etcd, requests with unknown enum values are accepted. Defining such a value would make
/// members of different releases apply the same entry differently.
#[test]
fn a_new_enum_value_needs_a_cluster_version() {
    fn values<E: TryFrom<i32>>() -> Vec<i32> {
        (0..2000).filter(|value| E::try_from(*value).is_ok()).collect()
    }
    assert_eq!(values::<pb::compare::CompareResult>(), [0, 1, 2, 3]);
    assert_eq!(values::<pb::compare::CompareTarget>(), [0, 1, 2, 3, 4]);
    assert_eq!(values::<pb::range_request::SortOrder>(), [0, 1, 2]);
    assert_eq!(values::<pb::range_request::SortTarget>(), [0, 1, 2, 3, 4]);
    assert_eq!(values::<migration::Divergence>(), [0, 1, 2]);
    assert_eq!(values::<pb::AlarmType>(), [0, 1, 2]);
    assert_eq!(values::<pb::alarm_request::AlarmAction>(), [0, 1, 2]);
    assert_eq!(values::<authpb::permission::Type>(), [0, 1, 2]);
}
