//! Compressed values in entries and checkpoints.

use bytes::Bytes;
use urd_base::ids::{Index, Revision, Term};
use urd_proto::etcdserverpb::PutRequest;
use urd_proto::etcdserverpb::request_op::Request;
use urd_wal::disk::memory::MemoryDisk;

use super::generator::text;
use super::{Feed, ok, put, range, txn_of};
use crate::Store;
use crate::command::{Batch, BatchBuilder, Command, DecodeError};
use crate::dictionary::DICTIONARY;

fn long_put(key: &str, value: Bytes) -> PutRequest {
    PutRequest { value, ..put(key, "") }
}

fn compressed(command: &Command) -> Command {
    command.compressed().expect("the value is long and regular")
}

fn entry(command: &Command) -> Bytes {
    let mut batch = BatchBuilder::default();
    batch.append_command(command);
    batch.finish()
}

/// Values in files of all releases need these bytes.
#[test]
fn the_dictionary_never_changes() {
    assert_eq!((DICTIONARY.len(), crc32fast::hash(DICTIONARY)), (17_396, 3_758_239_189));
}

#[test]
fn only_long_and_regular_values_are_compressed() {
    let saves = |value: Bytes| Command::Put(long_put("a", value)).compressed().is_some();
    assert!(saves(text(1536)) && !saves(text(1535)), "from this length on");
    let mut random = fastrand::Rng::with_seed(1);
    assert!(!saves((0..9000).map(|_| random.u8(..)).collect()), "random bytes");
    assert!(!saves((0..9000).map(|_| random.alphanumeric() as u8).collect()), "like base64");
    assert!(saves((0..9000).map(|_| random.digit(16) as u8).collect()), "hexadecimal");
    let certificate: Vec<u8> = (0..3000).map(|_| random.alphanumeric() as u8).collect();
    assert!(saves(certificate.repeat(3).into()), "random text that is repeated");
    for (before, after) in [(0, 2000), (700, 1300), (2000, 0)] {
        let mut bytes = |count| (0..count).map(|_| random.u8(..)).collect::<Vec<u8>>();
        let parts = [bytes(before), bytes(2000).repeat(3), bytes(after)];
        assert!(saves(parts.concat().into()), "random bytes that repeat after {before} others");
    }
    for count in 3..=60 {
        let signature = |_| (0..100).map(|_| random.u8(..)).collect::<Vec<u8>>();
        let signatures: Vec<_> = (0..count).map(signature).collect();
        let records = signatures.iter().flat_map(|it| certificate[..1000].iter().chain(it));
        assert!(saves(records.copied().collect()), "{count} records with a random end");
    }
    let with_secret = text(7000).into_iter().chain((0..2000).map(|_| random.u8(..)));
    assert!(saves(with_secret.collect()), "an object with a random part");
    assert!(!saves(vec![0; 9000].into()), "a reader would need far more memory than the store");
    assert!(!saves(text((1 << 20) + 1)), "a shard would take too long");

    let puts = ["a", "b"].map(|key| Request::RequestPut(long_put(key, text(700 << 10))));
    let txn = compressed(&Command::Txn(txn_of(puts.to_vec())));
    let bytes = entry(&txn).len();
    assert!((700 << 10..1200 << 10).contains(&bytes), "only the first value: {bytes}");
}

#[test]
fn literals_are_not_coded_if_repetitions_save_enough() {
    let mut random = fastrand::Rng::with_seed(1);
    let digits: Vec<u8> = (0..1000).map(|_| random.digit(16) as u8).collect();
    let entry = entry(&compressed(&Command::Put(long_put("a", digits.repeat(9).into()))));
    assert!(entry.windows(16).any(|bytes| bytes == &digits[..16]));
}

#[test]
fn an_entry_does_not_keep_the_space_of_a_larger_one() {
    let mut batch = BatchBuilder::with_capacity(1 << 20);
    batch.append_command(&Command::Put(put("a", "b")));
    assert!(batch.finish().try_into_mut().unwrap().capacity() < 100);
}

#[test]
fn a_request_with_compressed_values_is_read_back() {
    let puts = [long_put("a", text(9000)), put("b", "short"), put("c", "")];
    let nested = Request::RequestTxn(txn_of(puts.clone().map(Request::RequestPut).to_vec()));
    for command in [Command::Put(puts[0].clone()), Command::Txn(txn_of(vec![nested]))] {
        let plain = entry(&command);
        let compressed = entry(&compressed(&command));
        assert!(compressed.len() < plain.len() * 2 / 3);
        assert_eq!(Batch::check(compressed.clone()), Ok((1, 0)));
        let batch = Batch::decode(compressed).expect("own bytes");
        assert_eq!(batch.commands()[0].decompressed(), Some(command));
    }
}

/// A damaged value never passes the check of a request that another member has sent.
#[test]
fn damaged_values_are_found() {
    let command = compressed(&Command::Put(long_put("a", text(3000))));
    let Command::CompressedPut(request) = &command else { panic!("a put") };
    let with = |value: Vec<u8>| {
        entry(&Command::CompressedPut(PutRequest { value: value.into(), ..request.clone() }))
    };
    let value = request.value.to_vec();
    let refused = Err(DecodeError::Value);
    for cut in [1, 5, 9, value.len() - 1] {
        assert_eq!(Batch::decode(with(value[..cut].to_vec())), refused, "{cut} bytes");
    }
    assert_eq!(Batch::decode(with([&value[..], b"x"].concat())), refused, "one byte more");
    assert_eq!(Batch::decode(with([&[9], &value[1..]].concat())), refused, "an unknown form");
    let mut readable = 0;
    for at in 1..value.len() {
        let mut damaged = value.clone();
        damaged[at] ^= 0x10;
        let damaged = with(damaged);
        if Batch::check(damaged.clone()).is_ok() {
            readable += 1;
            let mut store = Store::new();
            let batch = Batch::decode(damaged).expect("it was checked");
            ok(store.apply(Index(1), Term(1), &batch).unwrap().remove(0));
            store.publish().range(&range("a", "")).unwrap().expect("it can be read");
        }
    }
    assert!(readable < value.len(), "some damage makes a value unreadable");
}

#[test]
fn all_forms_read_and_hash_like_the_plain_value() {
    let mut random = fastrand::Rng::with_seed(1);
    let long_text = Bytes::from(text(20_000).repeat(4));
    let digits: Bytes = (0..80_000).map(|_| random.digit(16) as u8).collect();
    let cases =
        [(false, &long_text, 1), (true, &text(9000), 2), (true, &long_text, 3), (true, &digits, 2)];
    for (has_checksum, value, form) in cases {
        let plain = long_put("a", value.clone());
        let mut marked = vec![form];
        let chosen = crate::compressed::compress(value, has_checksum, &mut marked);
        assert_eq!(chosen.map(|it| it as u8), Some(form));
        let request = long_put("a", marked.into());
        let mut damaged = request.value.to_vec();
        damaged[2] ^= 1;
        let damaged = PutRequest { value: damaged.into(), ..request.clone() };
        assert!(Batch::check(entry(&Command::CompressedPut(damaged))).is_err());
        let [one, other] = [Command::Put(plain), Command::CompressedPut(request)].map(|command| {
            let mut feed = Feed::new();
            ok(feed.apply(&command));
            (feed.view().range(&range("a", "")).unwrap(), feed.view().hash_kv(Revision(0)).unwrap())
        });
        assert!(one == other, "form {form}");
    }
}

#[test]
fn a_checkpoint_keeps_compressed_values() {
    let disk = MemoryDisk::new(512);
    let mut feed = Feed::new();
    for (key, is_compressed) in [("a", false), ("b", true), ("c", false)] {
        let command = Command::Put(long_put(key, text(20_000)));
        let command = if is_compressed { compressed(&command) } else { command };
        ok(feed.apply(&command));
        let view = feed.view();
        let mut store = feed.reopen(&disk);
        assert_eq!(store.check(), []);
        let restored = store.publish();
        assert_eq!(
            restored.range(&range("a", "z")).unwrap(),
            view.range(&range("a", "z")).unwrap()
        );
        assert_eq!(restored.hash_kv(Revision(0)).unwrap(), view.hash_kv(Revision(0)).unwrap());
    }
}
