#!/usr/bin/env bash
# Builds the server of the previous release from git's history, for tests with two releases in one cluster.
#
#   tools/testing/released.sh    builds target/released/last/urd
set -euo pipefail
cd "$(dirname "$0")/../.."

commit=2c0621e0f4a557aff94af9d19934c15fd59de8b3
folder=$(realpath -m "${CARGO_TARGET_DIR:-target}")/released/last

if [ -x "$folder/urd" ] && grep -qsx "$commit" "$folder/commit"; then
    exit 0
fi
rm -rf "$folder"
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "git does not have the previous release, $commit: the tests that need it will be skipped"
    exit 0
fi
mkdir -p "$folder/source"
git archive "$commit" | tar --extract --directory "$folder/source"
(cd "$folder/source" && CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false \
    cargo build --locked --target-dir target --bin urd)
cp "$folder/source/target/debug/urd" "$folder/urd"
rm -rf "$folder/source"
echo "$commit" >"$folder/commit"
