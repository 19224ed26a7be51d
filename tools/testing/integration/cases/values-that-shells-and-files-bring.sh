#!/bin/bash
# Values with a leading dash, with line ends, empty ones and arbitrary bytes, from arguments and from standard input, come
# back as they were.
. "$(dirname "$0")/preamble.sh"
serve "${FIRST[@]}"
value() { etcdctl get --print-value-only -- "$1"; }
etcdctl put -- -key -value >/dev/null
[ "$(value -key)" = -value ] || wrong "a leading dash is lost"
printf 'a\r\nb\n\n' | etcdctl put lines >/dev/null
value lines | cmp - <(printf 'a\r\nb\n\n\n') || wrong "line ends change"
etcdctl put empty "" >/dev/null
etcdctl get empty -w json | grep -q '"value"' && wrong "an empty value is not empty"
head -c 500000 /dev/urandom >"$T/bytes"
etcdctl put bytes <"$T/bytes" >/dev/null
value bytes | head -c 500000 | cmp - "$T/bytes" || wrong "arbitrary bytes change"
[ "$(etcdctl get "" --from-key --keys-only | grep -c .)" = 4 ] || wrong "--from-key does not list all keys"
etcdctl get missing || wrong "a missing key is an error"
