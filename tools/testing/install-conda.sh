#!/usr/bin/env bash
# Installs Helm, SeaweedFS and cargo-deny from conda-forge into target/conda, if one is missing and micromamba is there.
set -euo pipefail
cd "$(dirname "$0")/../.."

prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}")/conda
export PATH=$PATH:$prefix/bin
if command -v helm && command -v weed && command -v cargo-deny; then
    exit
elif command -v micromamba > /dev/null; then
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge kubernetes-helm seaweedfs cargo-deny
else
    echo 'micromamba is not installed: the tests that need a missing program will be skipped'
fi
