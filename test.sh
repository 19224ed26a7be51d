#!/usr/bin/env bash
# Installs missing packages, then checks the format, lints, builds, tests and documents.
#
#   ./test.sh            everything, as CI runs it
#   ./test.sh fast       formatting, lints and the tests that start no server
#   ./test.sh kubernetes the Helm chart and a take-over from etcd, under a real kubelet; it needs root and micromamba
#
# It works as root on a bare Debian or Ubuntu with a Rust toolchain and a C compiler, or without root if all packages are
# installed. The tests compare Urd with etcd, so they need etcd and etcdctl. A client library in the tests needs protoc.
# No service is enabled, started or stopped.
#
# No failed test is repeated. With CI=true, a test that cannot run here fails, unless .ci/ignored names it.
set -euo pipefail
cd "$(dirname "$0")"

scratch=$(mktemp -d) memory=
trap '! mountpoint -q "$memory" || umount --lazy "$memory"; rm -rf "$scratch" ${memory:+"$memory"}' EXIT

step() {
    local name=$1 begin=$SECONDS
    shift
    printf '\n== %s: %s\n' "$name" "$*"
    if ! "$@"; then
        printf '\n== %s FAILED after %d s\n' "$name" $((SECONDS - begin)) >&2
        exit 1
    fi
    printf '%5d s  %s\n' $((SECONDS - begin)) "$name" >> "$scratch/durations"
}

# The Debian packages whose programs are missing.
missing_packages() {
    local pair
    for pair in etcd:etcd-server etcdctl:etcd-client protoc:protobuf-compiler mkfs.ext4:e2fsprogs mount:mount ip:iproute2 nft:nftables \
        curl:curl openssl:openssl python3:python3 unshare:util-linux zstd:zstd systemctl:systemd runc:runc age:age \
        bindfs:bindfs haproxy:haproxy; do
        PATH=$PATH:/usr/sbin:/sbin command -v "${pair%%:*}" >/dev/null || printf '%s\n' "${pair##*:}"
    done
    # Python packages without a program.
    for pair in patroni:patroni etcd3gw:python3-etcd3gw yaml:python3-yaml; do
        /usr/bin/python3 -c "import ${pair%%:*}" 2>/dev/null || printf '%s\n' "${pair##*:}"
    done
    # protoc's own .proto files, which its package only recommends.
    [ -f /usr/include/google/protobuf/descriptor.proto ] || echo libprotobuf-dev
}

as_root() {
    if [ "$(id -u)" = 0 ]; then
        "$@"
    elif command -v sudo >/dev/null; then
        sudo "$@"
    else
        printf 'this needs root: %s\n' "$*" >&2
        return 1
    fi
}

# Installs the missing packages whose names match this pattern.
install_packages() {
    local packages
    mapfile -t packages < <(missing_packages | grep -e "$1")
    if [ ${#packages[@]} = 0 ]; then
        echo 'nothing is missing'
        return
    fi
    if ! command -v apt-get >/dev/null; then
        printf 'missing, and there is no apt-get to install them: %s\n' "${packages[*]}" >&2
        return 1
    fi
    as_root tools/install-packages.sh "${packages[@]}"
}

# The tests of the console are ignored without it. Ubuntu has it only as a snap, which brings a service.
install_browser() {
    if ! command -v chromium >/dev/null && grep -qx ID=debian /etc/os-release; then
        as_root tools/install-packages.sh chromium || echo 'Chromium could not be installed'
    fi
}

# Installs what only the runs of tests need. The compiler has work meanwhile.
install_for_tests() {
    step packages install_packages .
    step browser install_browser
    step conda tools/install-conda.sh
}

# Makes a directory in memory and prints its path, if there is plenty. Each start of a member writes 68 MiB.
directory_in_memory() {
    local options bytes directory
    read -r options bytes < <(findmnt --noheadings --bytes --types tmpfs --output OPTIONS,AVAIL /dev/shm) || return 0
    [[ $options != *noexec* && $bytes -ge $((6 << 30)) ]] || return 0
    directory=$(mktemp -d -p /dev/shm urd-tests-XXXXXX)
    # With huge pages those writes take a third of the time. Only root may mount.
    mount --types tmpfs --options "huge=within_size,size=$bytes,mode=700" urd-tests "$directory" 2>/dev/null || true
    echo "$directory"
}

install_components() {
    cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
    cargo clippy --version >/dev/null 2>&1 || rustup component add clippy
}

check_dependencies() {
    local PATH=$PATH:$(realpath -m "${CARGO_TARGET_DIR:-target}")/conda/bin
    if cargo deny --version >/dev/null 2>&1; then
        # Not the advisories: they need the network, and change without a commit.
        cargo deny --all-features check bans licenses sources
    else
        echo 'test cargo-deny ... ignored, it is not installed: licences, sources and bans stay unchecked'
    fi
}

# The output of the tests.
test_output=$scratch/tests

# Copies the output of tests. One that finds that it cannot run prints that it is ignored, and then passes for Rust's harness
# (tools/verify/tests/suite/harness/ignore.rs). This drops the line that says so, and corrects the counts.
count_ignored() {
    local line moved=0
    local -A ignored=()
    while IFS= read -r line; do
        if [[ $line =~ test\ ([^ ]+)\ \.\.\.\ ignored ]]; then
            ignored[${BASH_REMATCH[1]}]=1
        elif [[ $line =~ ^test\ ([^ ]+)\ \.\.\.\ ok$ && ${ignored[${BASH_REMATCH[1]}]:-} ]]; then
            moved=$((moved + 1))
            continue
        elif [[ $line =~ ^(test\ result:\ [^ ]+)\ ([0-9]+)(\ passed.*\;\ )([0-9]+)(\ ignored.*) ]]; then
            set -- "${BASH_REMATCH[@]:1}"
            line="$1 $(($2 - moved))$3$(($4 + moved))$5" moved=0 ignored=()
        fi
        printf '%s\n' "$line"
    done
}

# Runs all tests but those in comments, of which there are none.
run_tests() {
    URD_TEST_MEMORY=$memory cargo test --workspace --locked --tests --no-fail-fast 2>&1 | count_ignored | tee "$test_output"
}

# Runs tests of crashes, watches, clusters and TLS again, with members on epoll.
run_tests_on_epoll() {
    URD_TEST_IO=epoll cargo test --workspace --locked --test suite -- kills_in_checkpoints crash::flushes watch::a_s watch::many \
        a_killed_leader_loses rejoins_after_a_kill tls::clients 2>&1 | count_ignored
}

# Lists what was ignored according to these files. With CI=true, fails unless .ci/ignored names all of it.
check_ignored() {
    local name reason status=0
    while read -r _ name _ reason; do
        echo "$name: $reason"
        if [ "${CI:-}" = true ] && ! grep -qxF "$name" .ci/ignored; then
            echo "error: $name must run with CI=true, as .ci/ignored does not name it"
            status=1
        fi
    done < <(grep -ohE 'test [^ ]+ \.\.\. ignored.*' "$@")
    return $status
}

# Runs beside the tests: some of the last tests wait for the releases.
beside_tests() {
    local output
    # Cargo builds for one command at a time, and the tests come first.
    for output in "$test_output" "$scratch/epoll"; do
        until grep -qs '^ *Running ' "$output" || [ -e "$scratch/tests-ended" ]; do sleep 1; done
    done
    step released tools/released.sh
    step dependencies check_dependencies
}

export PATH=$PATH:/usr/sbin:/sbin
step components install_components
step format cargo fmt --all --check
if [ "${1:-}" = fast ]; then
    step lint cargo clippy --workspace --lib --bins --locked -- -D warnings
    step test cargo test --workspace --lib --bins --locked
    step tidy cargo test -p urd-tidy --locked
elif [ "${1:-}" = kubernetes ]; then
    step protoc install_packages protobuf
    step install tools/kubernetes/install
    step build cargo build --workspace --bins --locked
    step chart tools/kubernetes/up --programs "${CARGO_TARGET_DIR:-target}/debug" tools/kubernetes/test-chart
    step etcd install_packages etcd
    step takeover tools/kubernetes/up --programs "${CARGO_TARGET_DIR:-target}/debug" tools/kubernetes/test-takeover \
        "$(dirname "$(command -v etcd)")"
    step kubeadm tools/kubernetes/up --programs "${CARGO_TARGET_DIR:-target}/debug" --kubeadm "$(dirname "$(command -v etcd)")" \
        tools/kubernetes/test-kubeadm
else
    # The build reports it if this fails.
    cargo fetch --locked --target "$(rustc --print host-tuple)" >/dev/null 2>&1 &
    step protoc install_packages protobuf
    # sudo cannot ask for a password in the background.
    [ -z "$(missing_packages)" ] || as_root echo 'installing beside the build:' $(missing_packages)
    install_for_tests > "$scratch/installation" 2>&1 &
    installation=$!
    # The build runs clippy and rustdoc, too.
    URD_DOCS=$(realpath -m "${CARGO_TARGET_DIR:-target}/checked-docs")
    export RUSTC_WORKSPACE_WRAPPER=$PWD/tools/checking-rustc URD_DOCS
    # Incremental artifacts and debug information would slow the build. Backtraces keep their names, and panics their lines.
    export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} CARGO_PROFILE_DEV_DEBUG=${CARGO_PROFILE_DEV_DEBUG:-0}
    # AWS-LC measures the CPU's jitter at each start of a server, in unoptimized code. With this it takes its seed from the kernel.
    export AWS_LC_SYS_NO_JITTER_ENTROPY=1
    # This setting only changes the names of cargo's files, so that a plain `cargo build` keeps its own AWS-LC.
    export CARGO_PROFILE_DEV_SPLIT_DEBUGINFO=off
    # The compiler's allocator takes huge pages from one pool, and keeps freed ones. So the kernel clears fewer of them.
    export MALLOC_CONF=thp:always,metadata_thp:always,narenas:1,oversize_threshold:0,dirty_decay_ms:-1
    # Programs and tests in one build: separately, cargo would build the dependencies twice with different features.
    step build cargo build --workspace --bins --tests --locked
    status=0
    wait $installation || status=$?
    cat "$scratch/installation"
    [ $status = 0 ] || exit $status
    memory=$(directory_in_memory)
    # Tests wait for disks, timeouts and other processes most of the time.
    export RUST_TEST_THREADS=$(($(nproc) * 3))
    # etcd and etcdctl are written in Go. With these they look for work on one CPU only, and collect their garbage less often.
    export GOMAXPROCS=1 GOGC=400
    # This script reads cargo's lines.
    export CARGO_TERM_COLOR=never CARGO_TERM_QUIET=false
    # The unit tests, which come first, leave CPU time for the epoll tests.
    step epoll run_tests_on_epoll > "$scratch/epoll" 2>&1 &
    epoll=$!
    beside_tests > "$scratch/sources" 2>&1 &
    sources=$!
    (step test run_tests) || status=$?
    [ $status = 0 ] || echo '== test FAILED' >> "$test_output"
    wait $epoll || status=$?
    # If the tests could not be built, the checks still wait.
    touch "$scratch/tests-ended"
    wait $sources || status=$?
    cat "$scratch/epoll" "$scratch/sources" | tee -a "$test_output"
    if [ $status != 0 ]; then
        printf '\n== FAILED\n'
        grep -hE '^test .* FAILED$|^== .* FAILED|^error' "$test_output" || true
        # The reasons are far above, among the lines of the tests that passed.
        sed -n '/^---- .* stdout ----$/,/^failures:$/p' "$test_output" | grep -A 3 ' panicked at ' | cut -c 1-500 || true
        exit $status
    fi
    step ignored check_ignored "$test_output"
fi

printf '\n== all passed\n'
cat "$scratch/durations"
