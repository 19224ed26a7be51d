//! Tests that start real members.
//!
//! - `suite` has the integration tests, with one module per feature.
//! - `cases` has shell scripts, which the suite runs. They use `archive` and `certificates`.
//! - `torture` injects faults into a cluster under load, and checks what its clients saw.
//! - `power-cuts` starts a member on each state that a power cut could leave.
//!
//! The library is empty. The tests depend on it to turn on the feature `rigs`.
