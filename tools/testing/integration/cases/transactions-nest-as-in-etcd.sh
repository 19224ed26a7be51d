#!/bin/bash
# Each level of a transaction uses up one of --max-txn-ops. The deepest one is applied, audited, answered and replayed.
. "$(dirname "$0")/preamble.sh"

# Sends a put and a range inside so many transactions inside a transaction.
nested() {
    local value=$(printf 'YWJj%.0s' {1..400}) levels=$(seq "$1")
    {
        printf '{"success":[{"request_txn":%.0s' $levels
        printf '{"success":[{"request_put":{"key":"aw==","value":"%s"}},{"request_range":{"key":"aw=="}}]}' "$value"
        printf '}]}%.0s' $levels
    } | curl -s "http://127.0.0.1:$C/v3/kv/txn" -d @-
}
accepts() {
    local said=$(nested "$1")
    [ "$(grep -o '"succeeded":true' <<<"$said" | wc -l)" = $(($1 + 1)) ] && grep -q '"kvs":\[{"key":"aw=="' <<<"$said" ||
        wrong "$1 levels: ${said:0:200} $(last_words)"
}
refuses() {
    local said=$(nested "$1")
    grep -q "$2" <<<"$said" || wrong "$1 levels: ${said:0:200} $(last_words)"
}

serve "${FIRST[@]}"
accepts 126
refuses 127 "too many operations in txn request"
refuses 20000 "too many operations in txn request"
stop

serve --max-txn-ops 10000 --audit-log "$T/audit" --warning-unary-request-duration 1ns
accepts 512
refuses 513 "at most 512 levels"
for _ in {1..200}; do grep -q '"type":"put"' "$T/audit" && break; sleep 0.1; done
grep -q '"type":"put"' "$T/audit" || wrong "the audit log lacks the put"
kill -9 "$pid"
wait "$pid" 2>/dev/null

serve
etcdctl get k -w json | grep -q '"version":2' || wrong "the replay has lost a put"
