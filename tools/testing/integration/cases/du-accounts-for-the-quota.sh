#!/bin/bash
# `du` accounts for every byte of the quota, whatever fills it, and `doctor` advises an irreversible step only if it helps.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
cd "$T" || exit 1
export ETCDCTL_COMMAND_TIMEOUT=30s ETCDCTL_DIAL_TIMEOUT=30s

# Replaces the member with an empty one that has this quota.
start_with_quota() {
    [ -z "${pid:-}" ] || stop
    rm -rf data
    serve --quota-backend-bytes "$1" --bcrypt-cost 4
    wait_for_newest_version
}
# Writes random values until the count or the quota is reached: fill v3|v2|leases COUNT [KEY VALUE_BYTES]
# KEY is a Python format string that may use {n} and {uuid}.
fill() {
    python3 - "$C" "$@" <<'PYTHON' || wrong "cannot fill $*"
import base64, http.client, json, os, sys, uuid

port, kind, count, pattern, size = (sys.argv[1:] + ["", "0"])[:5]
connection = http.client.HTTPConnection("127.0.0.1", int(port), timeout=45)
encode = lambda data: base64.b64encode(data).decode()

def send(method, path, body):
    connection.request(method, path, body, {"Content-Type": "application/x-www-form-urlencoded"} if kind == "v2" else {})
    response = connection.getresponse()
    text = response.read()
    if response.status >= 300:
        sys.exit(None if b"space" in text else text)

keys = [pattern.format(n=n, uuid=uuid.uuid4()) for n in range(int(count))]
# A transaction may write each key only once.
step = 50 if kind == "v3" and "{" in pattern else 1
for first in range(0, len(keys), step):
    if kind == "leases":
        send("POST", "/v3/lease/grant", '{"TTL": 3600}')
    elif kind == "v2":
        send("PUT", "/v2/keys" + keys[first], "value=" + os.urandom(int(size) // 2).hex())
    else:
        puts = [{"key": encode(key.encode()), "value": encode(os.urandom(int(size)))} for key in keys[first : first + step]]
        send("POST", "/v3/kv/txn", json.dumps({"success": [{"request_put": put} for put in puts]}))
PYTHON
}
bytes_in_use() { curl -sm 30 "http://127.0.0.1:$C/metrics" | awk '$1 == "etcd_mvcc_db_total_size_in_use_in_bytes" { printf "%d", $2 }'; }
# Whether a Python condition holds for the output of `du`, where `used` is the sum of all that it reports.
du_has() {
    urdctl du -w json >du.json && python3 -c "
import json, sys
it = json.load(open('du.json'))
total, quota = it['total'], it['quota']
used = total['live_bytes'] + total['history_bytes'] + quota['v2_key_bytes'] + quota['v2_history_bytes'] + quota['other_bytes']
sys.exit(not ($1))"
}
is_accounted_for() { du_has "used == $(bytes_in_use) and ($1)"; }
accounts_for() { eventually is_accounted_for "$1" || wrong "not true of $(bytes_in_use) bytes: $1: $(cat du.json)"; }
du_prints() { urdctl du "${@:2}" | tee out | grep -- "$1" >/dev/null || wrong "du ${*:2} lacks '$1': $(tr -s ' \n' ' ' <out)"; }
# Waits for a finding about the quota that includes the result of the scan, which a busy machine can delay.
has_shares() {
    urdctl doctor >report
    grep -q '\[quota\]' report && grep -q -- "$1" report
}
diagnose() { eventually has_shares "$1" || wrong "doctor lacks '$1': $(tr -s ' \n' ' ' <report)"; }
advises_no() { ! grep -q -- "$1" report || wrong "$2, but doctor advises: $(grep -- "$1" report)"; }
# Runs the advised compaction, which must free a twentieth of the space.
compaction_helps() {
    local before command
    before=$(bytes_in_use)
    command=$(grep -o 'urdctl compaction .*' report)
    env -u ETCDCTL_COMMAND_TIMEOUT bash -c "$command" >/dev/null || wrong "'$command' fails"
    eventually uses_less_than $((before * 19 / 20)) || wrong "'$command' only reduces $before bytes to $(bytes_in_use)"
}
uses_less_than() { [ "$(bytes_in_use)" -lt "$1" ]; }

# Keys without slashes are grouped by their first word, and the keys of no listed group have a row too.
start_with_quota 1000000
fill v3 20 '/config/{n}' 2000
for word in session: user_ a.b. node; do fill v3 100 "$word{n}" 1000; done
fill v3 400 '{uuid}' 1000
for word in session: user_ 'a\.' node; do du_prints "^ *100 .*  $word\$"; done
du_prints '^ *420 .*(all other keys)$' --limit 4
# Current keys fill the quota, so a compaction of the one old version would not help.
fill v3 2 mode 1
accounts_for 'total["keys"] == 821 and total["history_versions"] == 1'
diagnose 'their history: '
advises_no 'urdctl compaction' 'current keys fill the quota'

# The history of one key fills the quota.
start_with_quota 1000000
fill v3 30 state 50000
accounts_for 'total["history_bytes"] > 0.9 * used'
diagnose 'urdctl compaction'
compaction_helps

# v2 keys and their events fill the quota.
start_with_quota 1000000
fill v3 2 mode 1
fill v2 10 '/uploads/{n}' 50000
fill v2 30 '/uploads/{n}' 50000
accounts_for 'min(quota["v2_key_bytes"], quota["v2_history_bytes"]) > 0.4 * used'
du_prints ' /uploads/$'
diagnose 'v2 keys'
advises_no 'urdctl compaction' 'v2 fills the quota'

# Once either API has authentication, only v3's root sees the names of v2 directories.
v2_auth() { curl -fsm 30 -u root:secret -X PUT "http://127.0.0.1:$C/v2/auth/$1" "${@:2}"; }
urdctl alarm disarm >/dev/null || wrong "the alarm stays"
stop
serve --bcrypt-cost 4
{ v2_auth users/root -d '{"user":"root","password":"secret"}' && v2_auth enable; } >/dev/null || wrong "no v2 login"
hides_v2='quota["v2_key_bytes"] > 0 and not quota["v2_directories"]'
du_has "$hides_v2" || wrong "a guest sees: $(cat du.json)"
{ urdctl user add root:secret && urdctl user grant-role root root && urdctl user add app:secret && urdctl role add app &&
    urdctl role grant-permission app --prefix read '' && urdctl user grant-role app app && urdctl auth enable; } >/dev/null || wrong "no v3 login"
ETCDCTL_USER=app:secret du_has "$hides_v2" || wrong "app sees: $(cat du.json)"
du_prints ' /uploads/$' --user root:secret

# Leases fill the quota.
start_with_quota 5000
fill v3 2 mode 1
fill leases 400
accounts_for 'quota["other_bytes"] > 0.9 * used'
du_prints ' leases'
diagnose 'leases'
advises_no 'urdctl compaction' 'leases fill the quota'

# The events of one v2 key fill the quota. Deleting the key would add another event.
start_with_quota 1000000
fill v2 60 /state 20000
accounts_for 'quota["v2_history_bytes"] > 0.9 * used'
diagnose 'v2 '
advises_no 'Delete v2 keys' 'v2 events fill the quota'
advises_no 'lower --v2-history' '--v2-history is at its minimum'

# The quota is nearly full, and the large old versions are all in the newest tenth of the history.
start_with_quota 1000000
fill v3 120 counter 1
fill v3 9 state 95000
diagnose 'their history: '
! grep -q 'urdctl compaction' report || compaction_helps

# No key counts twice if the name of a group ends in a slash, as for /1 and /2.
start_with_quota 1000000
fill v3 50 '/config/{n}' 100
fill v3 20 '/{n}' 100
du_prints ' /config/$'
! grep -q '^ *[57]0 .*(all other keys)' out || wrong "du counts listed keys again: $(tr -s ' \n' ' ' <out)"
