//! Shows operators what a cluster does. It lies above the request handlers, which cannot reach it.
//!
//! - [`http`] adds the web `console` and the `diagnosis` to the API's pages, and [`starting`]
//!   responds until the member has opened its data.
//! - [`calls`] has the RPCs that report on all members.
//! - [`data`] holds what a member collects for these: its [`samples`] of the load, its [`symptoms`],
//!   the [`growth`] of its data, and each [`member_report`].

pub mod calls;
mod console;
pub mod data;
mod diagnosis;
mod diagnosis_page;
pub mod growth;
pub mod http;
pub mod member_report;
pub mod samples;
pub mod starting;
pub mod symptoms;
