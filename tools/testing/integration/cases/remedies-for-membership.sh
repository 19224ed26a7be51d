#!/usr/bin/env bash
# The third member of a cluster has lost its data, has the wrong ones, or does not fit the cluster's list of members.
. "$(dirname "$0")/remedies.bash"
export ETCD_STRICT_RECONFIG_CHECK=false
EXISTING=--initial-cluster-state=existing
third_is_refused() { start_members 2 "${@:2}" && exits_with "$1" "$T/m2.log"; }
has_value() { [ "$(at 2 get key --print-value-only 2>/dev/null)" = value ]; }
third_serves() {
    start_members 2 "$@"
    eventually has_value || wrong "the remedy fails: $(last_words "$T/m2.log")"
    end_members TERM 2
}
# A change that times out may still take effect, so these two repeat it until the list shows it.
has_members() { [ "$(at 0 member list | wc -l)" = "$1" ]; }
is_added() { at 0 member add m2 --peer-urls "${THREE##*=}"; has_members 3; }
is_removed() { at 0 member remove "$(at 0 member list | grep "${THREE##*=}" | cut -d , -f 1)"; has_members 2; }
replace_third() { must eventually is_removed && move_away "$T/m2" && must eventually is_added && third_serves $EXISTING; }

third_is_refused 'cannot fetch cluster info.*use --initial-cluster-state=new' $EXISTING
start_members 012 --initial-cluster-state=new
must eventually are_ready 0 1 2 && must eventually at 2 put key value && end_members TERM 2

third_is_refused 'a majority of this cluster runs.*Start this member without the flag' --force-new-cluster
third_serves

rm -r "$T/m2"
third_is_refused 'already been bootstrapped.*run `member remove` and `member add` there'
replace_third

rm -r "$T/m2/member/wal"
third_is_refused 'holds no log.*remove the member from its cluster and add it again'
replace_third

must eventually is_removed && rm -r "$T/m2"
third_is_refused 'is not one of its members.*Add it with `member add`'
third_is_refused 'member count is unequal.*`member add`' $EXISTING
must eventually is_added
third_is_refused 'member count is unequal.*must name all members' $EXISTING --initial-cluster "${THREE#*,}"
third_serves $EXISTING

# The member has a later id than its flags give.
rm -r "$T/m2"
third_is_refused 'has joined under another id'
replace_third

start_members 2 && must eventually has_value
mv "$T/m2" "$T/moved"
# The member notices the loss when it writes a checkpoint.
has_noticed() { at 0 put other value; at 2 defrag; ! runs; }
must eventually has_noticed
exits_with 'was removed while this member was running: put it back' "$T/m2.log"
# It may have created the directory again for its file `disk`.
rm -rf "$T/m2" && must mv "$T/moved" "$T/m2"
third_serves

# The third member is restored from another backup. As in earlier releases, no file `disk` keeps it out of the cluster.
end_members KILL 0 1 && rm -r "$T"/m[012]
serve "${FIRST[@]}" && wait_for_newest_version && put value && must urdctl snapshot save "$T/right" && stop && rm -r "$T/data"
serve "${FIRST[@]}" && for n in {1..13}; do put "$n"; done && must urdctl snapshot save "$T/longer" && stop
backups=(right right longer)
for n in 0 1 2; do
    restore "$T/${backups[n]}" --name m$n --data-dir "$T/m$n" --initial-cluster "$THREE" \
        --initial-advertise-peer-urls "http://127.0.0.1:$((P + 10 * n))"
    rm "$T/m$n"/member/snap/urd/disk{,.copy}
done
start_members 01 && must eventually are_ready 0 1
third_is_refused 'found data inconsistency with peers' --experimental-initial-corrupt-check
replace_third
right
