#!/usr/bin/env bash
# Installs Helm from conda-forge into target/helm, if Helm is missing and micromamba is there. The test of the chart looks for it there.
set -euo pipefail
cd "$(dirname "$0")/.."

prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}")/helm
if PATH=$PATH:$prefix/bin command -v helm; then
    exit
elif command -v micromamba > /dev/null; then
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge kubernetes-helm
else
    echo 'neither helm nor micromamba is installed: the test of the chart will be ignored'
fi
