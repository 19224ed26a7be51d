#!/usr/bin/env bash
# Builds the servers of the first and the last release as target/released/{first,last}/urd, for tests with two versions in one cluster.
#
# It uses the compiled dependencies of this tree, so build the workspace with its tests before. In a shallow clone without
# a commit, the script prints that and goes on. The tests that need the release are then ignored.
set -euo pipefail
cd "$(dirname "$0")/.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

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
    printf '#!/bin/sh\nexec "$@" -C debug-assertions=off\n' > "$folder/source/rustc-$commit"
    chmod +x "$folder/source/rustc-$commit"
    # There are no examples, but --examples selects the features of this tree's tests, so the dependencies are reused.
    RUSTC_WORKSPACE_WRAPPER=$folder/source/rustc-$commit CARGO_BUILD_BUILD_DIR=$target CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 \
        cargo build --manifest-path "$folder/source/Cargo.toml" --target-dir "$folder/build" \
        --locked --workspace --bin urd --examples
    mv "$folder/build/debug/urd" "$folder/urd"
    rm -rf "$folder/build" "$folder/source"
    echo "$commit" > "$folder/commit"
}

# Tests that run meanwhile wait for this lock.
mkdir -p "$target/released"
exec 9> "$target/released/lock"
flock 9
build first e6bda01b80511815a4979c7396e5f2ea593b81f5
build last 09a1923b79bb65015cebaef4c6ec470ab7eabaec
