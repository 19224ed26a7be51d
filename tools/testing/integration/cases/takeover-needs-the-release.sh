#!/bin/bash
# The log of a killed cluster has transactions that only older patch releases accept. Members refuse to guess, and change nothing.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/releases-preamble.sh"
migrate() {
    [[ $version = 3.7.* ]] && return
    end_members KILL 0
    # This member has the writes only in its log, whereas the others have most of them in their databases.
    start_etcd 0 --backend-batch-interval 10m --snapshot-count 100000
    soon at 0 get leased
    begin_load 0
    end_members KILL 0 1 2 && end_load
    sums() { (cd "$T/m0" && find . -type f -size +0 | sort | xargs cksum); }
    local before
    before=$(sums)
    start_members 0 "${FLAGS[@]}"
    soon eval '! runs'
    logs 0 'which is unchanged.*Add --from-etcd-version' || failed "no refusal"
    [ "$(sums)" = "$before" ] || failed "the files have changed"
    start_members 0 "${FLAGS[@]}" --from-etcd-version 3.9.0
    soon logs 0 'but the data belongs to a cluster of etcd'
    start_members 012 "${FLAGS[@]}" --from-etcd-version "$version"
    check 0 1 2
}
for_each_etcd migrate
