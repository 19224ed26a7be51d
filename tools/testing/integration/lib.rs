//! Checks of the server: checkers of histories, a simulator, fuzzing, and the faults of networks,
//! disks and processes for tests across processes.
//!
//! # What it may know
//!
//! The server and all crates below it, and `urd_tools`. Neither the server nor a tool for users
//! depends on it.
//!
//! # What always holds
//!
//! - The [`simulator`] runs the server's own member, shards and services. At one commit, the same
//!   seed gives the same run.
//! - The [`checkers`] judge a history by their own model of etcd, and not by the store's code.

pub mod checkers;
pub mod fuzz;
mod host;
pub mod simulator;
