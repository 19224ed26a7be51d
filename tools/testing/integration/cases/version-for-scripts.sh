#!/bin/bash
# Kubernetes' hack/lib/etcd.sh and other scripts take the third word of the first line with "Version" for etcd's version,
# and refuse one that is older than 3.5.
. "$(dirname "$0")/preamble.sh"
ln -s "$URD" "$T/etcd"
found=$("$T/etcd" --version | grep Version | head -n 1 | cut -d ' ' -f 3)
[[ $found =~ ^3\.([5-9]|[1-9][0-9])\.[0-9]+$ ]] || wrong "such a script finds version '$found'"
