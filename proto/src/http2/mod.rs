//! HTTP/2's bytes: frame heads ([`frame`], RFC 9113) and header blocks ([`hpack`], RFC 7541).
//!
//! The server and the load generator share them. Requests, responses, sockets and the state of a
//! connection are not here; a decoder's table is the only state.
//!
//! All input comes from a peer: every length is checked before it is used.

pub mod frame;
pub mod hpack;
mod huffman;
