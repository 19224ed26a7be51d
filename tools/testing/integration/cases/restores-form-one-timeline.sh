#!/usr/bin/env bash
# Members that were restored from one backup form a cluster with a new timeline, also with an empty bootstrap peer. A member of an earlier
# restore of that backup stays apart, and members of different backups wait.
. "$(dirname "$0")/preamble.sh"
restore() {
    rm -rf "$T/m$1"
    "${RESTORER:-$(dirname "$URD")/urdutl}" snapshot restore "$T/$2" --name "m$1" --data-dir "$T/m$1" --initial-cluster "$THREE" \
        --initial-advertise-peer-urls "http://127.0.0.1:$((P + 10 * $1))" >"$T/out" 2>&1 || wrong "no restore: $(last_words "$T/out")"
}
reads() { [ "$(at "$1" get key --print-value-only 2>/dev/null)" = "$2" ]; }

# Both backups have the same revision.
for value in a b; do
    serve
    at 0 put key $value >/dev/null && at 0 --command-timeout 60s snapshot save "$T/$value.db" >/dev/null 2>&1 || wrong "no backup"
    stop
    rm -r "$T/data"
done

restore 0 a.db
restore 1 b.db
start_members 01
eventually logs 0 'restored from different backups' || wrong "members of different backups: $(last_words "$T/m0.log")"
are_ready 0 && wrong "members of different backups form a cluster"
end_members KILL 1
restore 1 a.db
start_members 12
eventually reads 2 a && reads 0 a || wrong "no cluster of one backup: $(last_words "$T/m2.log")"
at 0 put key later >/dev/null && eventually reads 2 later || wrong "a put fails"
first=$(metric 2 urd_history)

end_members KILL 0 1
restore 0 a.db
restore 1 a.db
start_members 01
eventually logs 0 "stop .* at http://127.0.0.1:$((P + 20))," || wrong "the member of the first restore is not named: $(last_words "$T/m0.log")"
end_members TERM 2
eventually reads 0 a || wrong "no second cluster: $(last_words "$T/m0.log")"
start_members 2
[ "$(metric 0 urd_history)" != "$first" ] || wrong "two restores have one timeline"
eventually logs 2 'different histories' || wrong "the member of the first restore does not notice: $(last_words "$T/m2.log")"
! are_ready 2 || wrong "the member of the first restore serves beside the second"
end_members KILL 0 1 2
start_members 2 --force-new-cluster
eventually reads 2 later || wrong "the member of the first restore has lost its data"
right
