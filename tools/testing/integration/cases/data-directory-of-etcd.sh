#!/bin/bash
# The user replaced etcd by Urd and kept --data-dir. etcd's data in it are damaged. Urd must not start with an empty
# store.
. "$(dirname "$0")/preamble.sh"
mkdir -p "$T/data/member/snap" "$T/data/member/wal"
head -c 65536 /dev/urandom >"$T/data/member/snap/db"
head -c 65536 /dev/urandom >"$T/data/member/wal/0000000000000000-0000000000000000.wal"
member "${FIRST[@]}"
healthy && wrong "it serves an empty store beside etcd's data: $(ls "$T/data" | tr '\n' ' ')"
runs && wrong "it neither serves nor ends"
grep -q "$T/data" "$T/m.log" || wrong "it does not name the directory: $(last_words)"
