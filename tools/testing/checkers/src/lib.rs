//! Checkers of etcd's guarantees. Their input is the record of all clients and all events of the
//! store.
//!
//! | module | content |
//! |---|---|
//! | [`history`] | the input: operations with times and responses, and all events by revision |
//! | [`execute`] | etcd's key-value semantics in simple code |
//! | [`model`] | all states of a store, and the result of a request at any of them |
//! | [`linearizability`] | the order of operations |
//! | [`validity`] | the requests that are refused at any state |
//! | [`watching`] | each guarantee of watches |
//! | [`hashes`] | the result of `HashKV` |
//! | [`leases`] | the lifetime of leases |
//!
//! The checkers are deterministic and without I/O, so a simulator may call them at every step. They
//! share only the wire messages with the store, so that they do not share its errors.

#![cfg(feature = "rigs")]

pub mod execute;
pub mod hashes;
pub mod history;
pub mod leases;
pub mod linearizability;
pub mod model;
pub mod validity;
pub mod watching;

use std::fmt;

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The error, with the operations concerned.
    pub text: String,
    /// The indexes of these operations in the history.
    pub operations: Vec<usize>,
}

impl Violation {
    /// A violation that concerns no single operation.
    pub fn new(text: impl Into<String>) -> Violation {
        Violation { text: text.into(), operations: Vec::new() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Violation {}

#[cfg(test)]
mod tests;
