#!/bin/bash
# A standby resumes when etcd is back with its volume, and saves a copy that it can no longer compare.
. "$(dirname "$0")/preamble.sh"
alone() { start_members "$1" --initial-cluster="m$1=http://127.0.0.1:$((P + 10 * $1))" "${@:2}"; }
start_etcd() {
    URD=etcd alone 0
    eventually at 0 get key >/dev/null 2>&1 || wrong "etcd does not start: $(last_words "$T/m0.log")"
}
start_standby() { alone 1 --migrate-from="http://127.0.0.1:$C"; }
prints() { grep -q -- "$1" <(at "${@:2}" 2>&1); }
fill_and_empty() {
    for n in {1..8}; do at 0 put "$1$n" value; done
    for n in {1..8}; do at 0 del "$1$n"; done
}
start_etcd
at 0 put key first
fill_and_empty a
for n in {1..5}; do prints '18 DELETE' 0 history a8 || wrong "the history of etcd is incomplete"; done
start_standby
eventually prints first 1 get key || wrong "no copy: $(last_words "$T/m1.log")"
C=$((C + 10)) wait_for_newest_version

# The keys that changed last are missing on both sides.
end_members TERM 1 0
mv "$T/m0" "$T/volume"
start_etcd
at 0 put key other
fill_and_empty b
start_standby
eventually prints 'may not continue revision 18' 1 migrate status || wrong "$(at 1 migrate status)"

end_members TERM 1 0
rm -r "$T/m0" && cp -a "$T/volume" "$T/m0"
start_etcd
at 0 compaction 12 --physical && at 0 put key resumed || wrong "no compaction"
start_standby
eventually prints resumed 1 get key || wrong "it does not resume: $(at 1 migrate status)"

at 1 put late only-here || wrong "no write"
end_members TERM 1 0
rm -r "$T/m0" && mv "$T/volume" "$T/m0"
start_etcd
fill_and_empty c
at 0 compaction 30
start_standby
eventually prints first 1 get key || wrong "no new copy: $(at 1 migrate status)"
peer=http://127.0.0.1:$((P + 20))
"$(dirname "$URD")/urdutl" snapshot restore "$T/m1/member/snap/urd/former-copy-20.db" --data-dir "$T/m2" --name m2 \
    --initial-cluster "m2=$peer" --initial-advertise-peer-urls "$peer" || wrong "the former copy is not saved"
alone 2
eventually prints only-here 2 get late || wrong "the former copy lacks a key"
right
