# Shared by the cases that cut the power. A case defines a function `steps`, which changes the directory $DISK, and a function
# `check`, which must pass on each state that a cut could leave there. Then it calls `cut_power`.
#
# Variables: CUTS is the number of states to check, or `all`. SEED chooses which unsynced changes survive.
set -a
. "$(dirname "$0")/preamble.sh"
DISK=$T/disk URDUTL=${URD%/*}/urdutl
mkdir -p "$DISK/acknowledged"

# Starts member N of the three with its data on the disk.
boot() { start_members "$1" --data-dir "$DISK/m$1" "${@:2}"; }
boot_alone() { boot 0 --initial-cluster "m0=http://127.0.0.1:$P" "$@"; }
serves() {
    pid=${pid_of[$1]} C=$((C + 10 * $1)) healthy || wrong "m$1 does not start: $(last_words "$T/m$1.log")"
}

# Records on the disk itself that something was acknowledged, so that exactly the later cuts know of it.
acknowledge() { mkdir "$DISK/acknowledged/$1" && sync "$DISK/acknowledged"; }
was_acknowledged() { [ -e "$DISK/acknowledged/$1" ]; }
put() { eventually at "$1" put "$2" value >/dev/null 2>&1 && acknowledge "put-$2" || wrong "m$1 does not take $2"; }
has_all_puts() {
    local key
    eventually at "$1" get '' --from-key --keys-only >"$T/keys" 2>/dev/null || wrong "m$1 serves no reads"
    for key in $(ls "$DISK/acknowledged" | sed -n 's/^put-//p'); do
        grep -qax "$key" "$T/keys" || wrong "m$1 has lost $key"
    done
}

cut_power() {
    local own_processes='pids=(); trap "{ kill -9 \$(jobs -p); wait; } 2>/dev/null" EXIT' sample=(--sample "${CUTS:-12}")
    [ "${CUTS:-}" != all ] || sample=()
    "${URD%/*}/power-cuts" "${sample[@]}" --seed "${SEED:-0}" "$DISK" "$own_processes; steps" "$own_processes; check" ||
        wrong "the power cuts have failed"
}
