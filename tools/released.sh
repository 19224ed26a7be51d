#!/usr/bin/env bash
# Builds the servers of the earlier releases as target/released/{first,second,third,last}/urd, for tests with two versions in one cluster.
#
# It uses the compiled dependencies of this tree, so build the workspace with its tests before. In a shallow clone without
# a commit, the script prints that and goes on. The tests that need the release are then ignored.
set -euo pipefail
cd "$(dirname "$0")/.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# Each flag shortens the build. The published binaries abort at a panic, too.
flags='-C debug-assertions=off -C panic=abort -C codegen-units=1 -C relocation-model=static --cap-lints allow'

# Gives the dependencies of the release with this Cargo.toml the features that they have in this tree, so that most of them are
# compiled already. The release's versions stay locked. If cargo cannot resolve that offline, the release compiles its own.
share_features() {
    local manifest=$1 original
    original=$(cat "$manifest")
    cargo fetch --manifest-path "$manifest" --locked --target "$(rustc --print host-tuple)"
    {
        sed -n '/^\[target/,$p' tools/verify/Cargo.toml
        echo "newest-server = { package = 'urd-server', path = '$PWD/src/server' }"
        echo "newest-verify = { package = 'urd-verify', path = '$PWD/tools/verify' }"
    } >> "$manifest"
    cargo tree --manifest-path "$manifest" --offline >/dev/null 2>&1 || printf '%s\n' "$original" > "$manifest"
}

# build NAME COMMIT
build() {
    local folder=$target/released/$1 commit=$2
    if [ -x "$folder/urd" ] && [ "$(cat "$folder/commit" 2>/dev/null)" = "$commit" ]; then
        echo "$folder/urd is there"
        return
    fi
    rm -rf "$folder"
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "git does not have the $1 release, $commit (a shallow clone?)"
        return
    fi
    mkdir -p "$folder/source"
    git archive "$commit" | tar -x -C "$folder/source"
    # Cargo names its files for a workspace's crates by their paths in the workspace, and by this wrapper. Without the wrapper it
    # would take this tree's crates for those of the release.
    printf '#!/bin/sh\nexec "$@" %s\n' "$flags" > "$folder/source/rustc-$commit"
    chmod +x "$folder/source/rustc-$commit"
    share_features "$folder/source/Cargo.toml"
    # There are no examples, but --examples selects the features of the tests.
    RUSTC_WORKSPACE_WRAPPER=$folder/source/rustc-$commit CARGO_BUILD_BUILD_DIR=$target CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 \
        cargo build --manifest-path "$folder/source/Cargo.toml" --target-dir "$folder/build" \
        --offline --workspace --bin urd --examples
    mv "$folder/build/debug/urd" "$folder/urd"
    rm -rf "$folder/build" "$folder/source"
    echo "$commit" > "$folder/commit"
}

# A test that runs meanwhile waits for the lock of the release that it needs.
mkdir -p "$target/released"
declare -A locks
for name in first second third last; do
    exec {lock}> "$target/released/$name.lock"
    flock "$lock"
    locks[$name]=$lock
done
build_and_unlock() {
    build "$@"
    flock --unlock "${locks[$1]}"
}
build_and_unlock first e6bda01b80511815a4979c7396e5f2ea593b81f5
build_and_unlock second 09a1923b79bb65015cebaef4c6ec470ab7eabaec
build_and_unlock third a52e3c819acfc48f82bba00ea11a4930d3ec7bca
build_and_unlock last 29d89920e90f294bd64039828403e57c2d40891f
