#!/bin/bash
# A serializer writes null for all fields that are not set, also for the other alternatives of a compare or a watch request.
. "$(dirname "$0")/preamble.sh"
post() { curl -sm "${3:-20}" "http://127.0.0.1:$C/v3/$1" -d "$2"; }
compare() { post kv/txn '{"compare":[{"key":"YQ==","target":"VERSION",'"$1"'}],"success":null}'; }

serve
etcdctl put a 1 >/dev/null
for fields in '"version":1,"mod_revision":null,"value":null' '"lease":null,"version":"1.0","createRevision":null'; do
    [[ $(compare "$fields") = *'"succeeded":true'* ]] || wrong "$fields: $(compare "$fields")"
done
for fields in '"version":1,"value":"YQ=="' '"version":1,"version":1' '"range_end":null,"version":1,"rangeEnd":"Yg=="'; do
    [[ $(compare "$fields") = *'"code":3'* ]] || wrong "$fields: $(compare "$fields")"
done
request='{"create_request":{"key":"YQ=="},"cancel_request":null,"progress_request":null}'
is_watched() { [[ $(post watch "$request" 1) = *'"created":true'* ]]; }
eventually is_watched || wrong "a watch: $(post watch "$request" 1)"
right
