#!/bin/bash
# Three members of etcd are killed under load, one after the other. Urd starts on their directories in a random order, and is
# killed during its starts. No acknowledged write is lost, and all members have the same data. Each round ends with
# `urdutl revert`, and the next one goes on with the same cluster.
#
# Variables: ROUNDS, SEED, and ETCD for another binary of etcd.
. "$(dirname "$0")/preamble.sh"
URDUTL=${URD%/*}/urdutl RANDOM=${SEED:=$$}
FAST=(--heartbeat-interval 50 --election-timeout 500)
failed() { tail -n 3 "$T"/m?.log | cut -c 1-400; wrong "seed $SEED, round $round: $*"; }
ctl() { ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 10 * $1)) etcdctl --command-timeout=2s "${@:2}"; }
answers() { curl -sm 2 "http://127.0.0.1:$((C + 10 * $1))/health" | grep -q '"true"'; }
start() { URD=$1 one_of_three "$2" "${FAST[@]}" --snapshot-count 200; of[$2]=$pid; }
end() { kill "-$1" "${of[$2]}"; wait "${of[$2]}"; } 2>/dev/null
pause() { sleep "$(printf 0.%03d $((RANDOM % $1)))"; }
shuffle() { local first=$((RANDOM % 3)) step=$((1 + RANDOM % 2)); order=($first $(((first + step) % 3)) $(((first + 2 * step) % 3))); }

# Puts keys at all members until it is killed. Appends a line to `acknowledged` for each response, with the revision.
cat >"$T/load.py" <<'END'
import base64, http.client, itertools, json, os, sys, threading, time
def write(port, prefix):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=2)
    for number in range(2000):
        key = f"{prefix}-{port}-{number}"
        try:
            connection.request("POST", "/v3/kv/put", json.dumps({"key": base64.b64encode(key.encode()).decode()}))
            os.write(1, f"{key} {json.load(connection.getresponse())['header']['revision']}\n".encode())
        except (OSError, ValueError, KeyError, http.client.HTTPException):
            connection.close()
        time.sleep(0.02)
for port, writer in itertools.product(sys.argv[2:], "ab"):
    threading.Thread(target=write, args=(int(port), sys.argv[1] + writer)).start()
END
has_grown() { [ "$(wc -l <"$T/acknowledged")" -ge "$1" ]; }
begin_load() {
    local before=$(wc -l <"$T/acknowledged")
    python3 "$T/load.py" "$1$round" $C $((C + 10)) $((C + 20)) >>"$T/acknowledged" &
    of[3]=$! pids+=($!)
    eventually has_grown $((before + 30)) || failed "$1 takes no writes"
}
keys() { ctl "$1" get '' --from-key -w fields 2>/dev/null | awk '/^"Key"/ { key = $3 } /^"ModRevision"/ { print key, $3 }' | tr -d '"'; }
read_keys() { keys "$1" | sort >"$T/keys$1" && [ -s "$T/keys$1" ]; }
have_same_keys() { read_keys 0 && read_keys 1 && read_keys 2 && cmp -s "$T/keys0" "$T/keys1" && cmp -s "$T/keys0" "$T/keys2"; }
# Compares the keys that member $2 has sent with the acknowledged ones.
lacks_nothing() {
    local lost=$(sort "$T/acknowledged" | comm -23 - "$T/keys$2" | head -n 3)
    [ -z "$lost" ] || failed "$1 has lost these keys, or has other revisions of them: $lost"
}
check_all() { eventually have_same_keys || failed "the members of $1 differ, or do not serve"; lacks_nothing "$1" 0; }

: >"$T/acknowledged"
ETCD=$(command -v "${ETCD:-etcd}") || wrong "etcd is not installed"
round=0
for n in 0 1 2; do start "$ETCD" $n; done
for round in $(seq "${ROUNDS:-2}"); do
    begin_load etcd
    # The first member lags, and the last one may get entries that are never committed.
    shuffle
    for n in "${order[@]}"; do pause $((RANDOM % 2 ? 300 : 5)); end KILL "$n"; done
    end KILL 3

    shuffle
    late=${order[2]}
    for n in "${order[@]}"; do
        if [ "$n" = "$late" ] && ((RANDOM % 2)); then
            eventually read_keys "${order[0]}" || failed "two members do not serve"
            lacks_nothing "a majority" "${order[0]}"
            ctl "${order[0]}" put "before-late-$round" 1 >/dev/null
        fi
        start "$URD" "$n"; pause 250; end KILL "$n"
        start "$URD" "$n"
    done
    check_all Urd

    begin_load Urd
    end KILL 3
    check_all Urd
    signal=$((RANDOM % 2 ? 9 : 15))
    for n in 0 1 2; do end $signal $n; done
    refused=()
    for n in 0 1 2; do "$URDUTL" revert --data-dir "$T/m$n" >>"$T/m$n.log" 2>&1 || refused+=($n); done
    if [ ${#refused[@]} != 0 ]; then
        # After a kill, a member may not know that its last entry, with several writes, is committed.
        [ $signal = 9 ] || failed "urdutl revert fails after an orderly stop"
        for n in 0 1 2; do start "$URD" $n; done
        check_all "Urd after a refused revert"
        for n in 0 1 2; do end TERM $n; done
        for n in 0 1 2; do "$URDUTL" revert --data-dir "$T/m$n" >>"$T/m$n.log" 2>&1 || failed "urdutl revert fails again"; done
    fi
    for n in 0 1 2; do start "$ETCD" $n; done
    check_all etcd
    echo "round $round: $(wc -l <"$T/acknowledged") acknowledged writes, ${#refused[@]} reverts were refused at first"
    pids=("${of[@]:0:3}")
done
