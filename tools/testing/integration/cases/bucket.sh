#!/usr/bin/env bash
# Three members keep their archive in a real S3 server. The leader and the server are killed, and then all members lose their disks.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH:$(dirname "$URD")/../conda/bin
command -v weed >/dev/null || untried "SeaweedFS is not installed"

export AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=never-in-a-log AWS_REGION=us-east-1 AWS_ENDPOINT_URL=http://127.0.0.1:8333
export ETCDCTL_ENDPOINTS=127.0.0.1:$C,127.0.0.1:$((C + 10)),127.0.0.1:$((C + 20))
URL=s3://backups/prod
s3() {
    curl -fsm 10 --aws-sigv4 aws:amz:us-east-1:s3 --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
        -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$AWS_ENDPOINT_URL/backups$1" "${@:2}"
}
objects() { s3 '?list-type=2' | grep -oP "(?<=<Key>)prod/[^<]*$1[^<]*"; }
start_store() {
    # It creates sockets in /tmp, so it gets another one.
    # The mount hides a checkout in /tmp, so the binary is opened before it.
    unshare --mount sh -c 'exec 9< "$(command -v weed)" && mount --bind "$0" /tmp && exec /proc/self/fd/9 "$@"' "$T/s3" \
        server -dir /tmp -ip 127.0.0.1 -master.telemetry=false \
        -master.volumeSizeLimitMB 64 -volume.max 32 -volume.minFreeSpace 1MiB -s3 -s3.config /tmp/keys.json >>"$T/s3.log" 2>&1 &
    store=$!
    pids+=("$store")
    works() { s3 '' -X PUT; s3 /probe -X PUT -d "$RANDOM$(seq 1000)"; }
    eventually works >/dev/null || eventually works >/dev/null || wrong "the S3 server does not start: $(last_words "$T/s3.log")"
}
members=()
start_member() {
    one_of_three "$1" --archive-url $URL --archive-recipient "$recipient" --archive-interval "${INTERVAL:-200ms}" --auto-rejoin "${@:2}"
    members[$1]=$pid
}
metric() { curl -sm 5 "http://127.0.0.1:$((C + 10 * $1 + 2))/metrics" | awk -v name="$2" '$1 == name { print $2 }'; }
put() { eventually urdctl put "$@" >/dev/null 2>&1 || wrong "a put fails"; }
revision() { urdctl get x -w json | grep -oP '"revision":\K\d+'; }
leader() { for n in 0 1 2; do [ "$(metric $n etcd_server_is_leader)" != 1 ] || { echo $n; return; }; done; false; }
is_archived() { [ "$(metric "$(leader)" urd_archive_revision)" = "$(revision)" ]; } 2>/dev/null
archived() { eventually is_archived || eventually is_archived || wrong "$1: nothing is uploaded: $(grep -h archive "$T"/m?.log | tail -n 1)"; }

mkdir "$T/s3"
echo '{"identities": [{"name": "urd", "credentials": [{"accessKey": "key", "secretKey": "never-in-a-log"}],
    "actions": ["Admin", "Read", "Write", "List"]}]}' >"$T/s3/keys.json"
age-keygen -o "$T/key" 2>/dev/null && age-keygen -o "$T/other" 2>/dev/null || wrong "age-keygen fails"
recipient=$(age-keygen -y "$T/key")
start_store
# The first member knows the names of the others, which must not take that for their former selves.
start_member 0
eventually grep -qs 'archiving for' "$T/m0.log"
for n in 1 2; do start_member $n; done
put first plain-text
archived "at the start"

# Neither another leader nor an outage of the store makes a gap. More than 8 MiB wait, which are uploaded in parts.
former=$(eventually leader)
put before-the-kill 1
kill -9 "${members[former]}"
put after-the-kill 1
start_member "$former"
archived "after a change of the leader"
kill -9 "$store"
for n in $(seq 9); do head -c 1000000 /dev/urandom >"$T/value"; put "large-$n" <"$T/value"; done
is_failing() { [ "$(metric "$(leader)" urd_archive_failing)" = 1 ]; } 2>/dev/null
eventually is_failing || wrong "no metric shows that the store is away"
start_store
archived "after the store is back"
urdutl archive list $URL >"$T/list" && [ "$(grep -c ^revisions "$T/list")" = 1 ] || wrong "the archive has a gap: $(cat "$T/list")"
said=$(urdutl archive verify $URL --identity "$T/key" --endpoints "$ETCDCTL_ENDPOINTS" 2>&1)
[[ $? = 0 && $said == *'as in the cluster'* ]] || wrong "archive verify: $said"

# The objects are files of age.
for name in $(objects log); do s3 "/$name"; done >"$T/stored"
grep -qa plain-text "$T/stored" && wrong "the bucket has a value in plain text"
for name in $(objects '\.age'); do s3 "/$name" | age --decrypt -i "$T/key"; done | grep -a plain-text >/dev/null ||
    wrong "age does not find the value in the objects"

is_verified() { said=$(urdutl archive verify $URL --identity "$T/key" --endpoints "$ETCDCTL_ENDPOINTS" 2>&1); }
put last 1
urdctl compact "$(revision)" --physical >/dev/null
archived "at the end"
eventually is_verified || wrong "archive verify after a compaction: $said"
urdctl get '' --prefix -w json | sed 's/.*"kvs"//' >"$T/before"
kill -9 "${members[@]}"
wait "${members[@]}" 2>/dev/null
rm -r "$T"/m[012]

one_of_three 0 --archive-url $URL --bootstrap-with=majority
! wait "$pid" && logs 0 'has a backup, and no member has data' || wrong "an empty member begins a cluster beside the backup"

# Members that are allowed to come back empty do not hide the backup.
for n in 0 1 2; do start_member $n --require-empty-archive=false; done
eventually grep -qs 'cannot archive as part of' "$T"/m?.log || wrong "an empty cluster does not warn"
kill "${members[@]}"
wait "${members[@]}"
urdutl archive list $URL | grep -q '(empty)$' || wrong "the empty cluster has no timeline: $(urdutl archive list $URL)"
rm -r "$T"/m[012]

# A restore that cannot be whole says why, and leaves nothing.
refused() {
    one_of_three 0 --bootstrap-with=majority --restore-from $URL "${@:2}"
    wait "$pid" && wrong "it ends well, and not with: $1"
    tail -n 1 "$T/m0.log" | grep -qE "$1" || wrong "not '$1', but: $(last_words "$T/m0.log")"
    [ -z "$(find "$T/m0" -type f 2>/dev/null)" ] || wrong "files are left after: $1"
}
refused 'private key'
refused 'has no key for it' --restore-identity "$T/other"
AWS_SECRET_ACCESS_KEY=wrong refused 403 --restore-identity "$T/key"
default=$(urdutl archive list $URL | awk '/\(default\)$/ { print $2 }')
name=$(objects log | grep -- "$default" | tail -n 2 | head -n 1)
s3 "/$name" >"$T/object"
head -c -20 "$T/object" | s3 "/$name" -X PUT --data-binary @- -H 'content-type: application/octet-stream'
refused "${name#prod/}" --restore-identity "$T/key"
s3 "/$name" -X DELETE
refused 'missing|lacks' --restore-identity "$T/key"
s3 "/$name" -X PUT --data-binary "@$T/object" -H 'content-type: application/octet-stream'

# The third member comes when the new cluster has already uploaded. By default the others would wait for it.
start_member 0 --restore-from $URL --restore-identity "$T/key" --bootstrap-with=majority
eventually grep -q 'restored the data' "$T/m0.log" && eventually curl -so /dev/null "http://127.0.0.1:$P/version"
start_member 1 --restore-from $URL --restore-identity "$T/key" --bootstrap-with=majority
is_back() { urdctl get '' --prefix -w json 2>/dev/null | sed 's/.*"kvs"//' | cmp -s - "$T/before"; }
eventually is_back || wrong "the keys are not back: $(last_words "$T/m0.log")"
grep -q 'restored the data' "$T/m1.log" || wrong "the second member has begun empty"
put restored 1
archived "after the restore"
start_member 2 --restore-from $URL --restore-identity "$T/key"
agree() { [ "$(urdctl endpoint hashkv -w json | grep -oP '"hash":\K\d+' | uniq -c | awk '{ print $1 }')" = 3 ]; } 2>/dev/null
eventually agree || wrong "the late member has other data: $(last_words "$T/m2.log")"
is_verified || wrong "after the restore: $said"

# A stop uploads what the interval has not.
kill "${members[@]}"
wait "${members[@]}"
for n in 0 1 2; do INTERVAL=1h start_member $n; done
for n in 1 2 3; do put stopped "$n"; done
last=$(revision)
kill "${members[@]}"
wait "${members[@]}"
urdutl archive list $URL | grep -q "to $last," || wrong "revision $last is missing after a stop"
! grep -e never-in-a-log -e AGE-SECRET -e X-Amz-Signature "$T"/m?.log || wrong "a log has a secret"
right
