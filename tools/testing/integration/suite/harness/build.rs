//! Builds the workspace's binaries, so that the tests always run the current code.
//!
//! Cargo only builds the binaries of a test's own package, and `urd`, `urdctl` and the other tools
//! are in other packages.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Prefixes of the variables that cargo sets for a test. Build scripts that watch one of them would
/// run again if the nested build inherited it.
const TEST_VARIABLES: [&str; 7] = [
    "CARGO_BIN_",
    "CARGO_CRATE_",
    "CARGO_MANIFEST_",
    "CARGO_PKG_",
    "CARGO_PRIMARY_PACKAGE",
    "CARGO_TARGET_TMPDIR",
    "OUT_DIR",
];

/// The path of one of the workspace's binaries, which is built first if necessary.
pub(crate) fn built(program: &str) -> PathBuf {
    build_once();
    urd_tools::server::built(program).unwrap_or_else(|error| panic!("{error}"))
}

/// Runs cargo once per process, unless `URD_BIN` is set.
pub(super) fn build_once() {
    static SUCCEEDED: OnceLock<bool> = OnceLock::new();
    if env::var_os("URD_BIN").is_none() {
        let build = || cargo_build().status().expect("run cargo").success();
        assert!(*SUCCEEDED.get_or_init(build), "the build failed: {:?}", cargo_build());
    }
}

fn cargo_build() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.."));
    // `--test suite` enables the features of the dev-dependencies, so that cargo reuses the
    // libraries that `cargo test` has compiled.
    cargo.args(["build", "--bins", "--test", "suite"]);
    if cfg!(feature = "etcd-client") {
        cargo.arg("--features=urd-integration/etcd-client");
    }

    // This binary is TARGET_DIR/[TRIPLE/]PROFILE/deps/suite-HASH.
    let own = env::current_exe().expect("the test's own path is readable");
    let (parent, profile) = split(own.ancestors().nth(2).expect("the test is in PROFILE/deps"));
    cargo.args(["--profile", if profile == "debug" { "test" } else { profile }]);
    let (grandparent, name) = split(parent);
    if name.starts_with(env::consts::ARCH) && name.contains("-linux-") {
        cargo.args(["--target", name, "--target-dir"]).arg(grandparent);
    } else {
        cargo.arg("--target-dir").arg(parent);
    }

    for (name, _) in env::vars_os() {
        if TEST_VARIABLES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    cargo
}

/// A directory's parent and name.
fn split(directory: &Path) -> (&Path, &str) {
    let name = directory.file_name().and_then(|name| name.to_str());
    (directory.parent().unwrap_or(directory), name.unwrap_or_default())
}
