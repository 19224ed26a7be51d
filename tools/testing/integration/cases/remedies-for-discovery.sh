#!/usr/bin/env bash
# Members m1 and m2 cannot bootstrap with a discovery token. Member m is the discovery cluster.
. "$(dirname "$0")/remedies.bash"
REGISTRY=/_etcd/registry PAIR=${THREE#*,}
new_token() { token=$1 && must urdctl put "$REGISTRY/$token/_config/size" "$2"; }
discover() { THREE= start_members "$1" --discovery-endpoints "127.0.0.1:$C" --discovery-token "$token" "${@:2}"; }
fails_with() { pid=${pid_of[$1]} exits_with "$2" "$T/m$1.log"; }
has_value() { [ "$(at "$1" get key --print-value-only)" = "$token" ]; }
# Checks that these members share a write, and then removes them with their data.
form_a_cluster() {
    local n
    must eventually at "$1" put key "$token"
    for n; do must eventually has_value "$n"; done
    end_members KILL "$@" && rm -rf "$T"/m[12]
}
serve "${FIRST[@]}" --bcrypt-cost 4

token=unknown
discover 1 && fails_with 1 'size key not found.*write the number of members there first'
must urdctl $(printed 'etcdctl \Kput \S+') 1
discover 1 && form_a_cluster 1

discover 2 && fails_with 2 'cluster is full.*A new cluster needs a new token'
new_token fresh 1
discover 2 && form_a_cluster 2

new_token in-words one
discover 1 && fails_with 1 'size key is bad.*has to be the number of members'
must urdctl put "$(printed '\S+(?= has to be)')" 1
discover 1 && form_a_cluster 1

new_token running 1
discover 1 && must eventually are_ready 1
discover 2 && fails_with 2 'cluster is full.*add this member there and start it with --initial-cluster-state=existing'
# A request that times out may still take effect.
is_added() { at 1 member add m2 --peer-urls "${PAIR##*=}" || at 1 member list --consistency s | grep "${PAIR##*=}"; }
must eventually is_added
discover 2 --initial-cluster-state=existing && fails_with 2 'name the running members with --initial-cluster instead'
THREE=$PAIR start_members 2 --initial-cluster-state=existing && form_a_cluster 1 2

new_token malformed 2 && must urdctl put "$REGISTRY/$token/members/2" m2=no-url
discover 1 && fails_with 1 'invalid peer URL.*delete it, and start that member again'
must urdctl del "$(printed 'invalid peer URL: \K\S+')"
discover 12 && form_a_cluster 1 2

new_token same-name 2
discover 12 --name twin
for n in 1 2; do fails_with $n 'give each its own --name, and start all with a new token'; done
new_token own-names 2
discover 12 && form_a_cluster 1 2

# The member that registers first is refused, because the second one overwrites its record.
new_token same-urls 2
is_registered() { urdctl get --prefix "$REGISTRY/$token/members/" | grep m1=; }
discover 1 --initial-advertise-peer-urls "${PAIR##*=}" && must eventually is_registered
discover 2 && fails_with 1 'give each its own --initial-advertise-peer-urls'
discover 1 && form_a_cluster 1 2

new_token protected 1
must urdctl user add finder:sesame && must urdctl role add finder && must urdctl user grant-role finder finder
must urdctl --user root:sesame auth enable --create-root
discover 1 --discovery-user finder:sesame && fails_with 1 "must have permission to read and write the keys below $REGISTRY/"
must urdctl --user root:sesame role grant-permission finder --prefix readwrite "$REGISTRY/"
discover 1 --discovery-user finder:sesame && form_a_cluster 1
right
