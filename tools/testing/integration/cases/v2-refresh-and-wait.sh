#!/bin/bash
# v2: refreshing a TTL makes no event. A client that waits from the index of a refresh gets the next change. One that waits
# from an earlier index gets the first change from there on.
. "$(dirname "$0")/preamble.sh"
serve "${FIRST[@]}" --enable-v2=true
keys=http://127.0.0.1:$C/v2/keys
index() { grep -o '"modifiedIndex":[0-9]*' | head -n 1 | cut -d : -f 2; }
first=$(curl -s "$keys/q" -X POST -d value=1 -d ttl=500 | index)
key=$(curl -s "$keys/q" | grep -o '/q/[0-9]*' | head -n 1)
refreshed=$(curl -s "$keys$key?refresh=true&prevExist=true" -X PUT -d ttl=500 | index)
second=$(curl -s "$keys/q" -X POST -d value=2 | index)
[ "$refreshed $second" = "$((first + 1)) $((first + 2))" ] || wrong "the indexes are $first, $refreshed and $second"
for pair in "$first $first" "$refreshed $second" "$second $second"; do
    read -r from expected <<<"$pair"
    got=$(curl -sm 30 "$keys/q?wait=true&recursive=true&waitIndex=$from" | index)
    [ "$got" = "$expected" ] || wrong "waiting from $from brings '$got' instead of $expected"
done
curl -s "$keys$key?refresh=true&prevValue=1&ttl=60" -X PUT | grep -q '"value":"1"' || wrong "a refresh with prevValue loses the value"
