#!/bin/bash
# Go's gRPC measures the connection with pings while an answer arrives. The server must not refuse them as too many.
. "$(dirname "$0")/preamble.sh"
serve "${FIRST[@]}"
head -c 1000000 /dev/zero | tr '\0' x | etcdctl put big >/dev/null || wrong "a put of 1 MB fails"
got=$(timeout 10 etcdctl get big --print-value-only 2>"$T/err" | wc -c)
[ "$got" = 1000001 ] || wrong "$got of 1000001 bytes arrived; $(grep -c Unavailable "$T/err") attempts ended with Unavailable"
