#!/bin/bash
# Leaders of the third release and of this one take turns with one bucket. The newest state can be restored at each stage.
. "$(dirname "$0")/preamble.sh"
OLD=${URD_THIRD_RELEASE:-$(dirname "$URD")/../released/third/urd}
[ -x "$OLD" ] || untried "the third release is not built: run tools/testing/released.sh third"
. "$(dirname "$0")/../archive/steps.sh"
export ETCDCTL_ENDPOINTS=127.0.0.1:$C,127.0.0.1:$((C + 10)),127.0.0.1:$((C + 20))
members=()
metric_of() { curl -sm 5 "http://127.0.0.1:$((C + 10 * $1 + 2))/metrics" | awk -v name="$2" '$1 == name { print $2 }'; }
upgrade() {
    kill "${members[$1]}"
    wait "${members[$1]}"
    one_of_three "$1" "${ARCHIVE[@]}"
    members[$1]=$pid
}
leads() {
    [ "$(metric_of "$1" etcd_server_is_leader)" = 1 ] && return
    urdctl move-leader "$(urdctl member list | awk -F ', ' -v name="m$1" '$3 == name { print $1 }')"
    false
} >/dev/null 2>&1
verified() { urdutl archive verify "$URL" --endpoints "$ETCDCTL_ENDPOINTS" >out 2>&1 && grep -q "restored revision $1 " out; }
reports() { [ "$(metric_of "$1" urd_archive_revision)" = "$2" ]; }
# Lets member $1 lead, and writes.
write_with() {
    eventually leads "$1" || wrong "$2: m$1 does not lead"
    eventually urdctl put key "$2" >/dev/null 2>&1 || wrong "$2: a put fails"
    revision=$(urdctl get x -w json | grep -oP '"revision":\K\d+')
    eventually verified "$revision" || wrong "$2: $(last_words out)"
    eventually reports 0 "$revision" || wrong "$2: the metrics of m0 lack revision $revision"
}

for n in 0 1 2; do
    URD=$OLD one_of_three $n "${ARCHIVE[@]}"
    members[n]=$pid
done
write_with 1 "before the upgrade"
upgrade 0
write_with 1 "with a new follower"
write_with 0 "with a new leader"
write_with 2 "with an old leader again"
upgrade 1
write_with 1 "with another new leader"
upgrade 2
has_origin() { urdutl archive list "$URL" 2>&1 | grep -q 'of origin.*(default)'; }
eventually has_origin || wrong "the new history is not the default: $(urdutl archive list "$URL" 2>&1)"
write_with 2 "after the upgrade"
urdutl restore --archive "$URL" --to-revision 2 --data-dir before >out 2>&1 || wrong "an earlier moment is lost: $(last_words out)"
right
