#!/bin/bash
# After a start as root, the service's user cannot open some files. The server names the file, its owner and the command that helps.
URD_TEST_MEMORY= . "$(dirname "$0")/preamble.sh"
chmod 755 "$T"
install -m 755 "$URD" "$T/urd"
refuses() {
    setpriv --reuid=65534 --regid=65534 --clear-groups "$T/urd" "$@" 2>"$T/m.log" && wrong "it starts with $*"
}
reports() { grep -qF "$1" "$T/m.log" || wrong "it does not report $1: $(last_words)"; }

install -d -o 65534 -m 700 "$T/data"
install -o 4711 -m 600 /dev/null "$T/data/LOCK"
refuses --name m --data-dir "$T/data" "${URLS[@]}" "${FIRST[@]}"
reports "$T/data/LOCK belongs to user 4711"
reports '`chown -R 65534:65534 '"$T/data"'`'

install -o 4711 -m 600 /dev/null "$T/urd.yaml"
refuses --config-file "$T/urd.yaml"
reports '`chown 65534:65534 '"$T/urd.yaml"'`'
