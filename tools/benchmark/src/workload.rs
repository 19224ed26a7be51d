//! The requests. Each is encoded once, then only its key changes.
//!
//! Keys are made as in etcd's benchmark tool: a number in the key space as a signed varint, then
//! zeros. That tool does not clear its buffer between keys, so a short varint may be followed by
//! the end of a longer one, and there are more keys than `--key-space-size`. This tool stays within
//! the key space.

use bytes::Bytes;
use urd_proto::etcdserverpb::{PutRequest, RangeRequest};
use urd_tools::grpc::channel::RequestTemplate;
use urd_tools::grpc::connection::MESSAGE_HEAD_BYTES;
use urd_tools::grpc::unary::framed;

use crate::args::{Consistency, PutArgs, RangeArgs};
use crate::generate::{check_key_size, numbered_key, scale_below, seeded_random, varint};

#[derive(Clone, Debug)]
pub(crate) struct Workload {
    /// The request: gRPC's 5-byte prefix, then the message.
    message: Vec<u8>,
    keys: Option<Keys>,
}

/// How the keys of the requests are chosen.
#[derive(Clone, Debug)]
struct Keys {
    /// Offset of the key in the encoded request. For each request, a number from the key space is
    /// written there as a varint.
    offset_in_message: usize,
    /// The length of the longest such varint.
    varint_bytes_max: usize,
    key_space_size: u64,
    order: Order,
}

impl Keys {
    /// Fails if `key_size` is too small for the key space.
    fn new(key_size: u32, key_space_size: u64, order: Order) -> Result<Keys, String> {
        check_key_size(key_size, key_space_size)?;
        // The key is the first protobuf field, so it follows gRPC's prefix, a 1-byte tag and the
        // key's length.
        let offset_in_message =
            MESSAGE_HEAD_BYTES + 1 + prost::length_delimiter_len(key_size as usize);
        let (_, varint_bytes_max) = varint(key_space_size - 1);
        Ok(Keys { offset_in_message, varint_bytes_max, key_space_size, order })
    }
}

#[derive(Clone, Copy, Debug)]
enum Order {
    Sequential,
    Random { seed: u64 },
}

impl Workload {
    pub(crate) fn put(args: &PutArgs, seed: u64) -> Result<Workload, String> {
        let pairs = &args.pairs;
        let request = PutRequest {
            key: Bytes::from(vec![0; pairs.key_size as usize]),
            value: pairs.value(seed),
            lease: args.lease.unwrap_or(0),
            ..PutRequest::default()
        };
        let order = if args.sequential_keys { Order::Sequential } else { Order::Random { seed } };
        Ok(Workload {
            message: framed(&request),
            keys: Some(Keys::new(pairs.key_size, pairs.key_space_size, order)?),
        })
    }

    /// The requests of `benchmark range`: all the same, or with `--key-space-size` each for a
    /// random key.
    pub(crate) fn range(args: &RangeArgs, seed: u64) -> Result<Workload, String> {
        let random_keys =
            |key_space_size| Keys::new(args.key_size, key_space_size, Order::Random { seed });
        Ok(Workload {
            message: framed(&range_request(args)),
            keys: args.key_space_size.map(random_keys).transpose()?,
        })
    }
}

impl RequestTemplate for Workload {
    /// The message of request `number`. It does not depend on timing or on the number of threads,
    /// so runs are repeatable.
    fn message(&mut self, number: u64) -> &[u8] {
        if let Some(keys) = &self.keys {
            let key_number = match keys.order {
                Order::Sequential => number % keys.key_space_size,
                Order::Random { seed } => {
                    scale_below(seeded_random(seed, number), keys.key_space_size)
                }
            };
            let (bytes, _) = varint(key_number);
            // Write as many bytes as the longest key has, so that zeros replace the rest of the
            // previous request's key.
            let length = keys.varint_bytes_max;
            self.message[keys.offset_in_message..keys.offset_in_message + length]
                .copy_from_slice(&bytes[..length]);
        }
        &self.message
    }
}

pub(crate) fn range_request(args: &RangeArgs) -> RangeRequest {
    RangeRequest {
        // Without a key argument, `--key-space-size` is set, and each request overwrites this
        // placeholder.
        key: args.key.clone().map_or_else(|| numbered_key(0, args.key_size), Bytes::from),
        range_end: Bytes::from(args.end.clone().unwrap_or_default()),
        limit: args.limit,
        serializable: args.consistency == Consistency::Serializable,
        count_only: args.count_only,
        keys_only: args.keys_only,
        ..RangeRequest::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, WorkloadArgs};
    use crate::generate::random_letters;
    use clap::Parser;
    use prost::Message;
    use std::collections::BTreeSet;

    fn workload(line: &str, seed: u64) -> Result<Workload, String> {
        let cli = Cli::try_parse_from(format!("benchmark {line}").split_whitespace()).unwrap();
        match &cli.workload {
            WorkloadArgs::Put(put) => Workload::put(put, seed),
            WorkloadArgs::Range(range) => Workload::range(range, seed),
            other => panic!("{} has no requests that are all alike", other.name()),
        }
    }

    fn put(workload: &mut Workload, number: u64) -> PutRequest {
        let message = workload.message(number);
        let length = u32::from_be_bytes(message[1..5].try_into().unwrap()) as usize;
        assert_eq!((message[0], message.len()), (0, MESSAGE_HEAD_BYTES + length));
        PutRequest::decode(&message[MESSAGE_HEAD_BYTES..]).unwrap()
    }

    #[test]
    fn keys_are_varints_in_their_order() {
        let mut workload =
            workload("put --sequential-keys --key-space-size=10000 --val-size=3", 1).unwrap();
        assert_eq!(put(&mut workload, 0).key, &[0; 8][..]);
        assert_eq!(put(&mut workload, 63).key, &[126, 0, 0, 0, 0, 0, 0, 0][..]);
        assert_eq!(put(&mut workload, 64).key, &[0x80, 1, 0, 0, 0, 0, 0, 0][..]);
        assert_eq!(put(&mut workload, 8192).key, &[0x80, 0x80, 1, 0, 0, 0, 0, 0][..]);
        assert_eq!(put(&mut workload, 10_001).key, &[2, 0, 0, 0, 0, 0, 0, 0][..], "nothing stays");
        assert_eq!(put(&mut workload, 0).value.len(), 3);
    }

    #[test]
    fn random_keys_fill_their_space_and_repeat_by_seed() {
        let line = "put --key-space-size=100 --key-size=200";
        let keys = |seed| -> Vec<Bytes> {
            let mut workload = workload(line, seed).unwrap();
            (0..2000).map(|number| put(&mut workload, number).key).collect()
        };
        assert_eq!(keys(1), keys(1));
        assert_ne!(keys(1), keys(2));
        assert_eq!(keys(1).iter().collect::<BTreeSet<_>>().len(), 100);
        assert!(keys(1).iter().all(|key| key.len() == 200));
    }

    #[test]
    fn single_keys_are_those_of_put() {
        let mut workload =
            workload("put --sequential-keys --key-space-size=10000 --key-size=9", 1).unwrap();
        for number in [0, 63, 64, 8192, 9999] {
            assert_eq!(numbered_key(number, 9), put(&mut workload, number).key);
        }
        assert_eq!(random_letters(1, 8), put(&mut workload, 0).value);
    }

    #[test]
    fn puts_name_the_lease() {
        assert_eq!(put(&mut workload("put --lease=1f", 1).unwrap(), 0).lease, 31);
    }

    #[test]
    fn keys_must_hold_their_space() {
        assert!(workload("put --key-size=1 --key-space-size=64", 1).is_ok());
        let error = workload("put --key-size=1 --key-space-size=65", 1).unwrap_err();
        assert!(error.contains("--key-size=1"), "{error}");
    }

    #[test]
    fn random_gets_have_the_keys_of_puts() {
        let keys = "--key-size=200 --key-space-size=1000";
        let mut put = workload(&format!("put {keys}"), 1).unwrap();
        let mut get = workload(&format!("range {keys}"), 1).unwrap();
        for number in 0..50 {
            let put = PutRequest::decode(&put.message(number)[MESSAGE_HEAD_BYTES..]).unwrap();
            let get = RangeRequest::decode(&get.message(number)[MESSAGE_HEAD_BYTES..]).unwrap();
            assert_eq!(put.key, get.key);
        }
        assert!(workload("range --key-size=1 --key-space-size=65", 1).is_err());
    }

    #[test]
    fn range_requests_follow_the_flags() {
        let mut range = workload("range a z --limit=3 --consistency=s --count-only", 1).unwrap();
        let request = RangeRequest::decode(&range.message(9)[MESSAGE_HEAD_BYTES..]).unwrap();
        assert_eq!((&*request.key, &*request.range_end, request.limit), (&b"a"[..], &b"z"[..], 3));
        assert!(request.serializable && request.count_only && !request.keys_only);
    }
}
