//! The [`metrics`], the [`audit`] log and the [`traces`] of a member or a proxy.
//!
//! The audit log and the traces follow each call from its arrival to its response.
//!
//! # What it may know
//!
//! The crates whose counters it shows, up to `urd_api`, and the calls of `urd_rpc`. It does not
//! depend on `urd_net`, the server or the proxies. These crates pass their counters to it as
//! arguments.
//!
//! # What always holds
//!
//! - Metrics, the audit log and traces change no response.
//! - No call waits for the audit log's file or for the collector of traces. Lines and spans that
//!   are lost are counted.
//! - The audit log has no values and no passwords.

pub mod audit;
pub mod metrics;
pub mod traces;
