#!/usr/bin/env bash
# Installs the missing programs that ./test.sh needs. Debian packages need root or sudo. No service is enabled, started or stopped.
set -euo pipefail
cd "$(dirname "$0")"

cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
cargo clippy --version >/dev/null 2>&1 || rustup component add clippy

missing=()
for pair in etcd:etcd-server etcdctl:etcd-client protoc:protobuf-compiler mkfs.ext4:e2fsprogs mount:mount ip:iproute2 nft:nftables \
    curl:curl openssl:openssl python3:python3 unshare:util-linux zstd:zstd systemctl:systemd runc:runc age:age \
    bindfs:bindfs haproxy:haproxy strace:strace faketime:faketime shellcheck:shellcheck promtool:prometheus; do
    PATH=$PATH:/usr/sbin:/sbin command -v "${pair%%:*}" >/dev/null || missing+=("${pair##*:}")
done
for pair in patroni:patroni etcd3gw:python3-etcd3gw yaml:python3-yaml; do
    /usr/bin/python3 -c "import ${pair%%:*}" 2>/dev/null || missing+=("${pair##*:}")
done
# protoc's package only recommends its .proto files.
[ -f /usr/include/google/protobuf/descriptor.proto ] || missing+=(libprotobuf-dev)

install() {
    if [ "$(id -u)" = 0 ]; then ./install-packages.sh "$@"; else sudo ./install-packages.sh "$@"; fi
}

if [ ${#missing[@]} != 0 ] && ! install "${missing[@]}"; then
    echo "Install these Debian packages or their equivalents, or run \`cargo test\`, which needs none: ${missing[*]}" >&2
    exit 1
fi
# Ubuntu has Chromium only as a snap, which brings a service.
if ! command -v chromium >/dev/null && grep -qx ID=debian /etc/os-release; then
    install chromium || echo "Chromium could not be installed: the tests of the console's page will be skipped"
fi
./install-conda.sh
