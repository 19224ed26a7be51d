//! Tests with real processes, over their sockets.
//!
//! They are one program, as linking tonic takes most of the build time.
//!
//! - [`archive`]: can every revision be restored from an archive?
//! - [`audit`]: does the audit log have every change, and no values?
//! - [`auth`]: are the permissions those of etcd 3.7.1?
//! - [`benchmark`]: does the load generator send the requests of its command line, and count them?
//! - [`cases`]: do the scenarios in the shell scripts work?
//! - [`clients`]: do common clients get large responses, and other everyday requests?
//! - [`cluster`]: are acknowledged writes kept and reads current while members and links fail?
//! - [`console`]: does the console's page work in a browser, with the rights of its user?
//! - [`crash`]: are acknowledged writes kept after `kill -9`?
//! - [`data`]: do the files of earlier releases open with all their data?
//! - [`differential`]: do random requests get equal responses from Urd and etcd?
//! - [`discovery`]: do members and clients find each other by names?
//! - [`docs`]: do the commands of the documentation have the documented results?
//! - [`etcd_3_7_responses`]: are the responses those of etcd 3.7 where 3.4 differs?
//! - [`etcdctl`]: does Debian's etcdctl print the same with Urd as with etcd?
//! - [`gateway`]: are the responses of the JSON gateway those of etcd?
//! - [`hostile`]: are other clients unaffected by a hostile one?
//! - [`import`]: can the data of a killed etcd be imported, and exported back?
//! - [`lease`]: do keys expire with their leases, and not before, also after crashes?
//! - [`locks`]: are locks and elections those of etcd, and does a lock never have two holders?
//! - [`metrics`]: do etcd's dashboards and alerts find their metrics?
//! - [`migration`]: can a cluster take over from a running etcd without losing data?
//! - [`packages`]: do the Debian packages and the container image run, and keep data?
//! - [`proxy`]: do clients get the same through a proxy, and does the cluster have less load?
//! - [`quota`]: does a full quota refuse the same requests as in etcd, and does a defragmentation
//!   free space?
//! - [`restore`]: can a cluster be created from a backup of an etcd?
//! - [`server`]: start, stop, flags, HTTP endpoints, a full disk
//! - [`snapshot`]: can an etcd be restored from a snapshot of Urd?
//! - [`tls`]: do clients connect with TLS, and authenticate by certificate, password or signed
//!   token?
//! - [`torture`]: does `torture` find no error, and clean up?
//! - [`traces`]: does a collector get the spans of sampled calls?
//! - [`urdctl`]: does `urdctl` print what etcdctl prints, and tolerate failures?
//! - [`urdutl`]: does `urdutl` read a data directory, and find damage?
//! - [`v2`]: are the responses and long polls of the v2 API those of etcd?
//! - [`watch`]: do watchers get the same events as from etcd?
//!
//! Plain `cargo test` must pass without root and without extra packages, so a test that needs more
//! is marked `#[ignore = "needs ..."]`. `./test.sh` runs those too, except for the tests in modules
//! named `long`, which only `./test.sh long` runs.
//!
//! The server under test is the *subject*. The suite builds it and the tools before their first
//! use. `URD_BIN` names another server and turns that build off. `URD_TEST_SUBJECT=/usr/bin/etcd`
//! makes etcd the subject, to check the tests themselves, and skips the tests of features that it
//! lacks.
//!
//! The tests do not use the server's code, except for wire messages, the shared library of the
//! tools, and the list of gRPC methods, which ensures a permission test for each method.

mod archive;
mod audit;
mod auth;
mod benchmark;
mod cases;
mod clients;
mod cluster;
mod console;
mod crash;
mod data;
mod differential;
mod discovery;
mod docs;
mod etcd_3_7_responses;
mod etcdctl;
mod gateway;
mod harness;
mod hostile;
mod import;
mod lease;
mod locks;
mod metrics;
mod migration;
mod packages;
mod proxy;
mod quota;
mod restore;
mod server;
mod snapshot;
mod tls;
mod torture;
mod traces;
mod urdctl;
mod urdutl;
mod v2;
mod watch;
