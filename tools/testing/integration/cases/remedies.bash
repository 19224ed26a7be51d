# Shared by the cases remedies-*.sh. Each of their paragraphs provokes a refusal of startup, follows the remedy in its message,
# and checks that the member then serves its data.
. "$(dirname "$0")/preamble.sh"
PATH=${URD%/*}:$PATH
MEMBER=$T/data/member STATE=$T/data/member/snap/urd
urdctl() { command urdctl --command-timeout 30s --dial-timeout 30s "$@"; }

# Like the preamble's function, but names the line of the case.
wrong() { echo "line ${BASH_LINENO[-2]}: $*"; exit 1; }
must() { "$@" >"$T/out" 2>&1 || wrong "$* fails: $(last_words "$T/out")"; }
put() { must urdctl put key "$1"; }
move_away() { must mv "$@" "$(mktemp -d -p "$T")"; }
# Replaces the data directory with a copy of $T/$1.
reset_to() { rm -rf "$T/data" && must cp -a "$T/$1" "$T/data"; }
restore() { must urdutl snapshot restore --name m "${FIRST[@]}" --data-dir "$T/data" "$@"; }

# The process $pid must fail, and the last line of the log $2 must match the pattern $1.
exits_with() {
    eventually eval '! runs' || wrong "it is not refused: $(last_words "$2")"
    wait "$pid" && wrong "it exits with 0: $(last_words "$2")"
    refusal=$(tail -n 1 "${2:-$T/m.log}")
    echo "$refusal"
    grep -q -- "$1" <<<"$refusal" || wrong "the refusal does not match '$1'"
}
# Starts the member with the further arguments, and expects a refusal that matches $1.
refused() {
    member "${FIRST[@]}" "${@:2}"
    exits_with "$1"
}
# Prints the part of the last refusal that matches a Perl expression.
printed() { grep -oP -- "$1" <<<"$refusal"; }
# Starts the member with the further arguments, checks that it has the value $1 and accepts writes, and stops it.
serves() {
    serve "${FIRST[@]}" "${@:2}"
    must urdctl get key --print-value-only
    [ "$(<"$T/out")" = "$1" ] || wrong "the value is '$(<"$T/out")' instead of '$1'"
    must urdctl put other value
    stop
}
