#!/usr/bin/env bash
# Installs Helm and SeaweedFS from conda-forge into target/conda, if one is missing and micromamba is there. The tests look there.
set -euo pipefail
cd "$(dirname "$0")/.."

prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}")/conda
export PATH=$PATH:$prefix/bin
if command -v helm && command -v weed; then
    exit
elif command -v micromamba > /dev/null; then
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge kubernetes-helm seaweedfs
else
    echo 'micromamba is not installed: the tests that need a missing helm or weed will be ignored'
fi
