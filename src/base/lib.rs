//! What all other crates share: ids, errors, limits, versions, URLs, and the text forms of Go and of flags.
//!
//! It knows no other crate of Urd. Nothing here starts a thread, opens a socket or keeps state.

pub mod command_line;
pub mod durations;
pub mod error;
pub mod go;
pub mod identity;
pub mod ids;
pub mod limits;
pub mod manual;
pub mod ownership;
pub mod random;
pub mod rfc3339;
pub mod scripts;
pub mod url;
pub mod values;
pub mod version;
