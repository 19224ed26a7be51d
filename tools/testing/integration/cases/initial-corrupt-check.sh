#!/bin/bash
# One of three members is restored from the wrong backup. With InitialCorruptCheck it never serves these data.
. "$(dirname "$0")/preamble.sh"
URDUTL=$(dirname "$URD")/urdutl
for value in right other; do
    serve "${FIRST[@]}"
    # Both backups must end at the same entry. Otherwise a snapshot of the leader may replace the other data.
    wait_for_newest_version
    etcdctl put key $value >/dev/null && etcdctl snapshot save "$T/$value" >/dev/null 2>&1 || wrong "no snapshot"
    if [ $value = other ]; then
        for _ in $(seq 12); do etcdctl put key more >/dev/null; done
        etcdctl snapshot save "$T/longer" >/dev/null 2>&1 || wrong "no snapshot"
    fi
    stop
    rm -r "$T/data"
done
restore() {
    "$URDUTL" snapshot restore "$T/$2" --name "m$1" --data-dir "$T/m$1" --initial-cluster "$THREE" \
        --initial-advertise-peer-urls "http://127.0.0.1:$((P + 10 * $1))" >"$T/out" 2>&1 || wrong "$(last_words "$T/out")"
    # As after a restore by an earlier release. With these files, members of different backups would form no cluster.
    rm "$T/m$1"/member/snap/urd/disk{,.copy}
}
restore 0 right && restore 1 right
one_of_three 1 --feature-gates=InitialCorruptCheck=true
one_of_three 0 --feature-gates=InitialCorruptCheck=true
healthy || wrong "members with the same data do not serve: $(last_words "$T/m0.log")"
eventually grep -q "initial corruption check passed" "$T/m0.log" || wrong "nothing was compared"
# A backup with more revisions than the others have.
restore 2 longer
one_of_three 2 --experimental-initial-corrupt-check
eventually eval '! runs' || wrong "the member with a longer history does not end: $(last_words "$T/m2.log")"
wait "$pid" && wrong "exit code 0"
tail -n 1 "$T/m2.log" | grep -q "found data inconsistency with peers" || wrong "a longer history: $(last_words "$T/m2.log")"
rm -r "$T/m2" && restore 2 other
one_of_three 2 --feature-gates=InitialCorruptCheck=true
C=$((C + 20)) healthy || wrong "the member with other data is not repaired: $(last_words "$T/m2.log")"
value=$(ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 20)) etcdctl get key --consistency=s --print-value-only)
[ "$value" = right ] || wrong "it serves $value"
[ "$(etcdctl get key --print-value-only)" = right ] || wrong "the others have lost their data"
