//! What `compare`, `failover`, `figures`, `operate`, `regress` and `sustain` share. They measure
//! whole servers: etcd, Urd and earlier versions of Urd.
//!
//! | module | contents |
//! |---|---|
//! | [`cargo`] | finds or builds the programs |
//! | [`cluster`] | a server or cluster with fresh data |
//! | [`workload`], [`trial`] | one load of `benchmark` on one fresh cluster |
//! | [`loads`], [`comparison`] | the loads that etcd gets too, and their rounds |
//! | [`operations`] | the cost of applications' patterns and of maintenance |
//! | [`repetition`], [`noise`] | the rounds of published figures, and the machine's own noise |
//! | [`prober`] | continuous puts and gets, for `failover` |
//! | [`rounds`] | the verdicts of `regress` |
//! | [`counts`] | instructions, allocations and other counts of a server |
//! | [`floor`] | the latency and the CPU of bare members |
//! | [`file_system`] | the name of the measured file system |
//! | [`table`], [`page`] | output, and its place in a page of the manual |
//! | [`micro`] | runs the micro benches in `micro/`, which measure single modules |

#![cfg(feature = "rigs")]

pub mod cargo;
pub mod cluster;
pub mod comparison;
pub mod counts;
pub mod file_system;
pub mod floor;
pub mod loads;
pub mod micro;
pub mod noise;
pub mod operations;
pub mod page;
pub mod prober;
pub mod repetition;
pub mod rounds;
pub mod table;
pub mod trial;
pub mod workload;
