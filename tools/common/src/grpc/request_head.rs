//! The headers of requests, encoded once for each kind of call.
//!
//! The client has no dynamic table for responses, and declares that to the server. So equal header
//! blocks have equal meanings, and the connection may compare bytes instead of decoding them.

use super::login::Token;
use urd_proto::http2::hpack::{
    ENTRY_OVERHEAD_BYTES, NEW_NAME, Prefix, STATIC_ENTRIES, TABLE_BYTES_DEFAULT, put_integer,
    put_literal,
};

/// The values for the HTTP/2 headers of gRPC requests: `:authority`, the `:path` of each method,
/// and the auth token.
///
/// As with other gRPC clients, the first request adds the fields to HPACK's dynamic table, and
/// later ones send one byte for each. So the server has the same work as in production. If its
/// table is below the default size, the fields are always sent in full.
#[derive(Clone, Debug)]
pub struct RequestHead {
    authority: String,
    paths: Vec<&'static str>,
    token: Token,
}

/// `:method: POST` and `:scheme: http`, both in the static table.
const METHOD_AND_SCHEME: [u8; 2] = [0x83, 0x86];
/// HPACK's table size update to 0, which empties the dynamic table. It must be at the start of a
/// header block.
pub(super) const TABLE_RESIZE_TO_0: u8 = 0x20;

const AUTHORITY_BYTES_MAX: usize = 1024;

/// An HTTP/2 header field: (index of its name in HPACK's static table or 0, name, value).
type Field<'a> = (usize, &'static str, &'a str);

impl RequestHead {
    /// Request headers for the gRPC methods `paths` (`/package.Service/Method` each) at `authority`
    /// (`host:port`). `None` if the authority is too long.
    pub fn new(authority: &str, paths: &[&'static str]) -> Option<RequestHead> {
        if authority.len() > AUTHORITY_BYTES_MAX {
            return None;
        }
        let head = RequestHead {
            authority: authority.into(),
            paths: paths.into(),
            token: Token::default(),
        };
        // The encoder refers to fields by their index in the server's HPACK dynamic table, so the
        // server must evict none of them.
        assert!(head.table_bytes() <= TABLE_BYTES_DEFAULT, "all fields stay in the peer's table");
        Some(head)
    }

    /// Request headers for the gRPC method `path` at the same authority, without an auth token.
    pub(super) fn for_path(&self, path: &'static str) -> RequestHead {
        RequestHead {
            authority: self.authority.clone(),
            paths: vec![path],
            token: Token::default(),
        }
    }

    /// The bytes that the shared header fields and all `:path` fields would take in the server's
    /// HPACK dynamic table.
    fn table_bytes(&self) -> usize {
        let entry_bytes =
            |(_, name, value): Field<'_>| ENTRY_OVERHEAD_BYTES + name.len() + value.len();
        let shared: usize = self.shared_fields().map(entry_bytes).sum();
        shared + self.paths.iter().map(|path| entry_bytes(path_field(path))).sum::<usize>()
    }

    /// In the order in which grpc-go sends them after `:path`.
    fn shared_fields(&self) -> impl Iterator<Item = Field<'_>> {
        let fields = [
            (1, ":authority", self.authority.as_str()),
            (31, "content-type", "application/grpc"),
            (58, "user-agent", concat!("urd-benchmark/", env!("CARGO_PKG_VERSION"))),
            (0, "te", "trailers"),
        ];
        let token = self.token.text.as_ref().map(|token| (0, "token", token.reveal()));
        fields.into_iter().chain(token)
    }
}

fn path_field(path: &str) -> Field<'_> {
    (4, ":path", path)
}

/// Adds `hasleader` for `Watch`, as Kubernetes and etcdctl do.
fn put_method_fields(block: &mut Vec<u8>, path: &str) {
    if path == "/etcdserverpb.Watch/Watch" {
        put_literal(block, Prefix::WITHOUT_INDEXING, NEW_NAME, b"hasleader", b"true");
    }
}

/// Encodes the headers of one connection's requests.
///
/// Each new entry shifts all indexes of the server's HPACK dynamic table, so fields are tracked by
/// their *insertion number*: the count of fields that were added before them.
pub struct HeadEncoder {
    head: RequestHead,
    table_use: TableUse,
    insertion_count: usize,
    /// The insertion number of the first field that all calls share. `None` until it is added.
    first_shared_insertion: Option<usize>,
    /// The insertion number of each method's `:path`. `None` until it is added.
    path_insertions: Vec<Option<usize>>,
    /// For each gRPC method: the encoded header block that further calls reuse. Empty until it is
    /// first needed.
    cached_blocks: Vec<Vec<u8>>,
    /// A header block that changes the server's HPACK dynamic table, and so is sent only once.
    single_use_block: Vec<u8>,
}

/// Whether the encoder of request headers still uses the server's HPACK dynamic table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TableUse {
    InUse,
    /// The dynamic table is no longer used. The next header block must set its size to 0.
    ToBeEmptied,
    Unused,
}

impl HeadEncoder {
    pub fn new(head: RequestHead) -> HeadEncoder {
        let method_count = head.paths.len();
        HeadEncoder {
            head,
            table_use: TableUse::InUse,
            insertion_count: 0,
            first_shared_insertion: None,
            path_insertions: vec![None; method_count],
            cached_blocks: vec![Vec::new(); method_count],
            single_use_block: Vec::new(),
        }
    }

    /// Sets the auth token of further calls. The next calls add all header fields to the HPACK
    /// dynamic table again. If they no longer fit into that table, the encoder stops using it.
    pub(super) fn set_token(&mut self, token: Token) {
        self.head.token = token;
        self.first_shared_insertion = None;
        self.path_insertions.fill(None);
        self.cached_blocks.fill(Vec::new());
        if self.head.table_bytes() > TABLE_BYTES_DEFAULT && self.table_use == TableUse::InUse {
            self.table_use = TableUse::ToBeEmptied;
        }
    }

    pub(super) fn token_number(&self) -> u64 {
        self.head.token.sequence_number
    }

    /// Handles the server's limit for the HPACK dynamic table. Below the default size, the encoder
    /// stops using the table.
    pub(super) fn set_table_size_limit(&mut self, bytes: usize) {
        if bytes < TABLE_BYTES_DEFAULT && self.table_use == TableUse::InUse {
            self.table_use = TableUse::ToBeEmptied;
            self.cached_blocks.fill(Vec::new());
        }
    }

    /// The header block for a call. The caller must send it, because it may change the server's
    /// table.
    pub fn block(&mut self, method_index: usize) -> &[u8] {
        if self.cached_blocks[method_index].is_empty() {
            match self.table_use {
                TableUse::InUse => {
                    self.single_use_block = self.encode_with_insertions(method_index)
                }
                TableUse::ToBeEmptied => {
                    self.single_use_block =
                        [&[TABLE_RESIZE_TO_0][..], &self.encode_without_table(method_index)]
                            .concat();
                    self.table_use = TableUse::Unused;
                }
                TableUse::Unused => {
                    self.cached_blocks[method_index] = self.encode_without_table(method_index);
                    return &self.cached_blocks[method_index];
                }
            }
            return &self.single_use_block;
        }
        &self.cached_blocks[method_index]
    }

    fn encode_without_table(&self, method_index: usize) -> Vec<u8> {
        let mut block = METHOD_AND_SCHEME.to_vec();
        for (name_index, name, value) in self.fields(method_index) {
            put_literal(
                &mut block,
                Prefix::WITHOUT_INDEXING,
                name_index,
                name.as_bytes(),
                value.as_bytes(),
            );
        }
        put_method_fields(&mut block, self.head.paths[method_index]);
        block
    }

    fn fields(&self, method_index: usize) -> impl Iterator<Item = Field<'_>> {
        std::iter::once(path_field(self.head.paths[method_index])).chain(self.head.shared_fields())
    }

    /// Adds missing fields to the server's table, and refers to those already in it.
    fn encode_with_insertions(&mut self, method_index: usize) -> Vec<u8> {
        let first_shared_insertion = self.first_shared_insertion;
        let mut block = METHOD_AND_SCHEME.to_vec();
        let mut insertion_count = self.insertion_count;
        // Field 0 is `:path`, which is always new. The shared fields follow, and are new only in
        // the first block with this token.
        for (nth, (name_index, name, value)) in self.fields(method_index).enumerate() {
            match first_shared_insertion {
                Some(first_shared) if nth > 0 => {
                    put_table_index(&mut block, insertion_count, first_shared + nth - 1)
                }
                _ => {
                    put_literal(
                        &mut block,
                        Prefix::WITH_INDEXING,
                        name_index,
                        name.as_bytes(),
                        value.as_bytes(),
                    );
                    insertion_count += 1;
                }
            }
        }
        put_method_fields(&mut block, self.head.paths[method_index]);
        self.path_insertions[method_index] = Some(self.insertion_count);
        self.first_shared_insertion = first_shared_insertion.or(Some(self.insertion_count + 1));
        self.insertion_count = insertion_count;
        self.reencode_cached_blocks();
        block
    }

    /// Updates the indexes in the cached blocks after an insertion.
    fn reencode_cached_blocks(&mut self) {
        let Some(first_shared) = self.first_shared_insertion else { return };
        let paths = self.head.paths.iter().zip(&self.path_insertions);
        for ((path, insertion), block) in paths.zip(&mut self.cached_blocks) {
            let Some(path_insertion) = insertion else { continue };
            block.clear();
            block.extend_from_slice(&METHOD_AND_SCHEME);
            put_table_index(block, self.insertion_count, *path_insertion);
            for nth in 0..self.head.shared_fields().count() {
                put_table_index(block, self.insertion_count, first_shared + nth);
            }
            put_method_fields(block, path);
        }
    }
}

/// The newest field has the lowest index, right after those of the static table.
fn put_table_index(block: &mut Vec<u8>, insertion_count: usize, insertion_number: usize) {
    put_integer(block, Prefix::INDEXED, STATIC_ENTRIES + insertion_count - insertion_number);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use urd_proto::http2::hpack::{HeaderDecoder, HeaderFields};

    use super::*;

    const PUT: &str = "/etcdserverpb.KV/Put";
    const RANGE: &str = "/etcdserverpb.KV/Range";

    fn encoder(paths: &[&'static str]) -> HeadEncoder {
        HeadEncoder::new(RequestHead::new("127.0.0.1:2379", paths).unwrap())
    }

    fn block(encoder: &mut HeadEncoder, path: usize) -> Vec<u8> {
        encoder.block(path).to_vec()
    }

    fn decode(decoder: &mut HeaderDecoder, block: &[u8]) -> Vec<(String, String)> {
        let mut fields = HeaderFields::new(16384);
        decoder.decode(block, &mut fields).unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        fields.iter().map(|(name, value)| (text(name), text(value))).collect()
    }

    fn expected(path: &str) -> Vec<(String, String)> {
        let agent = concat!("urd-benchmark/", env!("CARGO_PKG_VERSION"));
        [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            (":authority", "127.0.0.1:2379"),
            ("content-type", "application/grpc"),
            ("user-agent", agent),
            ("te", "trailers"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .to_vec()
    }

    #[test]
    fn all_encodings_of_headers_have_the_same_content() {
        let mut encoder = encoder(&[PUT, RANGE]);
        let mut decoder = HeaderDecoder::new(TABLE_BYTES_DEFAULT);
        // Both orders: each path before and after the other path's entry.
        for path in [0, 0, 1, 0, 1, 1] {
            let block = block(&mut encoder, path);
            assert_eq!(decode(&mut decoder, &block), expected([PUT, RANGE][path]));
        }
        assert_eq!(block(&mut encoder, 0).len(), 7, "a byte a field");

        encoder.set_table_size_limit(100);
        for path in [1, 0, 1] {
            let block = block(&mut encoder, path);
            assert_eq!(decode(&mut decoder, &block), expected([PUT, RANGE][path]));
        }
    }

    #[test]
    fn watches_require_a_leader() {
        const WATCH: &str = "/etcdserverpb.Watch/Watch";
        let mut encoder = encoder(&[PUT, WATCH]);
        let mut decoder = HeaderDecoder::new(TABLE_BYTES_DEFAULT);
        let with_leader = [expected(WATCH), vec![("hasleader".into(), "true".into())]].concat();
        for round in 0..4 {
            if round == 2 {
                encoder.set_table_size_limit(100);
            }
            let watch = block(&mut encoder, 1);
            let put = block(&mut encoder, 0);
            assert_eq!(decode(&mut decoder, &watch), with_leader);
            assert_eq!(decode(&mut decoder, &put), expected(PUT));
        }
    }

    #[test]
    fn tokens_may_change_between_calls() {
        let token = |text: String, number| Token {
            text: Some(Arc::new(text.into())),
            sequence_number: number,
        };
        let with =
            |path, token: &str| [expected(path), vec![("token".into(), token.into())]].concat();
        let mut encoder = encoder(&[PUT, RANGE]);
        let mut decoder = HeaderDecoder::new(TABLE_BYTES_DEFAULT);
        assert_eq!(decode(&mut decoder, &block(&mut encoder, 0)), expected(PUT));
        for (number, text) in ["a.1", "b.22"].into_iter().enumerate() {
            encoder.set_token(token(text.into(), number as u64));
            for path in [0, 1, 0, 1] {
                let block = block(&mut encoder, path);
                assert_eq!(decode(&mut decoder, &block), with([PUT, RANGE][path], text));
            }
            assert_eq!(block(&mut encoder, 0).len(), 8, "a byte a field");
        }
        // A token that is larger than the table is sent with each call.
        let long = "x".repeat(5000);
        encoder.set_token(token(long.clone(), 2));
        for path in [1, 0, 1] {
            let block = block(&mut encoder, path);
            assert_eq!(decode(&mut decoder, &block), with([PUT, RANGE][path], &long));
        }
    }

    #[test]
    fn table_is_emptied_once() {
        let mut encoder = encoder(&[PUT]);
        encoder.set_table_size_limit(100);
        let first = block(&mut encoder, 0);
        let second = block(&mut encoder, 0);
        assert_eq!(first, [&[TABLE_RESIZE_TO_0][..], &second].concat());
        assert_eq!(decode(&mut HeaderDecoder::new(0), &second), expected(PUT));
    }

    #[test]
    fn too_long_authority_is_refused() {
        assert!(RequestHead::new(&"a".repeat(2000), &[PUT]).is_none());
    }
}
