//! Tests in networks whose links can be cut ([`urd_tools::lab::network`]).
//!
//! [`in_network`] creates the namespaces and runs the test program again in the hub with only the
//! calling test.
//!
//! Without root the test is skipped.

use std::process::Command;

use urd_tools::lab::network::{self, Namespaces};
use urd_tools::member::MemberProcess;

use super::{has_namespaces, run_again};

/// Passes the prefix of the namespaces to the inner run.
const PREFIX_VARIABLE: &str = "URD_TEST_NETWORK";
const PREFIX: &str = "urd-test-";

/// The namespaces of one test, as seen from the hub. Errors fail the test.
#[derive(Clone, Debug)]
pub(crate) struct Network(network::Network);

impl Network {
    pub(crate) fn members(&self) -> usize {
        self.0.members()
    }

    /// Puts member `nth`, which does not run yet, into its namespace.
    pub(crate) fn place(&self, nth: usize, member: &mut MemberProcess) {
        self.0.place(nth, member);
    }

    /// Drops all packets from `from` to `to`.
    pub(crate) fn cut(&self, from: usize, to: usize) {
        self.0.cut(from, to).expect("cut a link");
    }

    /// Cuts both directions of a link.
    pub(crate) fn cut_both(&self, one: usize, other: usize) {
        self.0.cut_both(one, other).expect("cut a link");
    }

    /// Cuts all links of a member to others. Clients still reach it.
    pub(crate) fn isolate(&self, nth: usize) {
        self.0.isolate(nth).expect("cut a member off");
    }

    /// Restores all links.
    pub(crate) fn heal(&self) {
        self.0.heal().expect("heal the links");
    }
}

/// Runs `body` in a network with `members` namespaces. `test` is the path of the calling test
/// (`module_path!()` and its name).
pub(crate) fn in_network(test: &str, members: usize, body: impl FnOnce(Network)) {
    if let Ok(prefix) = std::env::var(PREFIX_VARIABLE) {
        return body(Network(network::Network::new(&prefix, members)));
    }
    if !has_namespaces() {
        return;
    }
    let namespaces = Namespaces::create(PREFIX, members).expect("make network namespaces");
    let mut command = Command::new("ip");
    command
        .args(["netns", "exec", &namespaces.network().hub()])
        .env(PREFIX_VARIABLE, namespaces.network().prefix());
    run_again(&mut command, test);
}
