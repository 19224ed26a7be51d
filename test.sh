#!/usr/bin/env bash
# Installs what is missing, and runs all checks, including the tests that a plain `cargo test` ignores.
#
#   ./test.sh             formatting, lints, documentation and tests, as in CI
#   ./test.sh long        long runs
#   ./test.sh kubernetes  the Helm chart and a migration from etcd, under a real kubelet
#   ./test.sh kernels     older kernels, arm64 and power cuts, under qemu; takes --cuts N and --seed N
#
# A test that lacks root or an optional program prints that it is skipped. With CI=true it fails instead.
set -euo pipefail
cd "$(dirname "$0")"

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export PATH=$PATH:/usr/sbin:/sbin:$target/conda/bin
# Most tests wait for timeouts and other processes.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) * 3))}

run() {
    printf '\n== [%d s] %s\n' $SECONDS "$*"
    "$@"
}

cargo_test() { run cargo test --locked --all-features --no-fail-fast "$@"; }

# Tests that do not depend on a disk keep their data in memory.
if findmnt -no OPTIONS /dev/shm | grep -qv noexec && (($(df --output=avail /dev/shm | tail -n 1) > 6 << 20)); then
    memory=$(mktemp -d /dev/shm/urd-tests-XXXXXX)
    export URD_TEST_MEMORY=$memory
    trap 'rm -rf "$memory"' EXIT
fi

case ${1:-} in
'')
    run tools/testing/install-test-tools.sh
    run cargo fmt --all --check
    run tools/testing/check-scripts.sh
    run cargo clippy --locked --all-features --all-targets -- -D warnings
    RUSTDOCFLAGS='-D warnings' run cargo doc --locked --all-features --no-deps --document-private-items
    if command -v cargo-deny >/dev/null || [ "${CI:-}" = true ]; then
        # The advisories need the network and change without a commit, so the release workflow checks them.
        run cargo deny --all-features check bans licenses sources
    else
        echo 'skipped cargo deny: it is not installed'
    fi
    run tools/testing/released.sh
    cargo_test -- --include-ignored --skip long::
    unset URD_TEST_MEMORY
    URD_TEST_IO=epoll cargo_test --test suite -- --include-ignored --skip long:: \
        kills_in_checkpoints crash::flushes watch::a_s watch::many a_killed_leader_loses rejoins_after_a_kill tls::clients
    ;;
long)
    run tools/testing/install-test-tools.sh
    run tools/testing/released.sh
    cargo_test --tests -- --include-ignored long::
    CUTS=all cargo_test --test suite -- --ignored power_cuts
    ;;
kubernetes)
    run tools/testing/install-test-tools.sh
    run tools/testing/kubernetes/install
    run cargo build --locked
    etcd=$(dirname "$(command -v etcd)")
    run env URD="$target/debug/urd" PATH="$target/kubernetes/bin:$PATH" unshare --net tools/testing/kubernetes/test-upgrade
    run env URD="$target/debug/urd" PATH="$target/kubernetes/bin:$PATH" unshare --net tools/testing/kubernetes/test-restore
    run tools/testing/kubernetes/up --programs "$target/debug" tools/testing/kubernetes/test-chart
    run tools/testing/kubernetes/up --programs "$target/debug" tools/testing/kubernetes/test-takeover "$etcd"
    run tools/testing/kubernetes/up --programs "$target/debug" --kubeadm "$etcd" tools/testing/kubernetes/test-kubeadm
    ;;
kernels)
    run tools/testing/kernels/install
    run cargo build --locked
    for kernel in 5.10 6.1 6.12; do
        run tools/testing/kernels/run "$target/debug" cluster $kernel
    done
    run tools/testing/kernels/run "$target/debug" power-cuts 5.10 xfs "${@:2}"
    run tools/testing/kernels/run "$target/debug" power-cuts 6.1 ext4 "${@:2}"
    run tools/testing/kernels/run "$target/debug" power-cuts 6.12 btrfs "${@:2}"
    run tools/testing/kernels/build-arm64
    run tools/testing/kernels/run "$target/arm64/aarch64-unknown-linux-gnu/debug" cluster 6.1-arm64
    ;;
*)
    echo 'usage: ./test.sh [long | kubernetes | kernels]. For a quick check, run `cargo test --lib`.' >&2
    exit 2
    ;;
esac
printf '\n== all passed in %d s\n' $SECONDS
