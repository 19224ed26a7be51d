//! What operators observe of a member or a proxy: its [`metrics`], the [`audit`] log and [`traces`].
//!
//! The audit log and the traces follow each call from its arrival to its response. None of the three changes a response.

pub mod audit;
pub mod metrics;
pub mod traces;
