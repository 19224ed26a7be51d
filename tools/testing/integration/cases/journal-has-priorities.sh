#!/bin/bash
# Each line in systemd's journal has the priority of its level, whether it arrives by the socket or by standard error.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
cd "$T" || exit 1
unset JOURNAL_STREAM
# A private /run keeps the lines out of this machine's journal.
mount -t tmpfs none /run || untried "cannot mount a private /run"
mkdir -p /run/systemd/journal
SOCKET=/run/systemd/journal/socket

# Logs lines of the levels debug, info, warn and fatal, with more arguments if given.
log_all_levels() {
    : >m.log
    serve --log-level debug --warning-unary-request-duration 1ns "$@"
    # A key must not be able to add a field to the journal's entry.
    eventually "$(dirname "$URD")/urdctl" put $'key\nPRIORITY=0\terror\t' value >/dev/null || wrong "it takes no write"
    stop
    ! "$URD" --data-dir m.log/data "${URLS[@]}" "$@" >>m.log 2>&1 || wrong "it starts in a file"
}
# Prints the distinct pairs of priority and level in a file whose lines begin with <PRIORITY>. Any other line is printed as it is.
priorities() { sed -E 's/^<(.)>(\{"level":"|[^\t]*\t)([a-z]+).*/\1=\3/' "$1" | sort -u | grep -vx 3=error | paste -sd ' '; }
has_priorities() { [ "$(priorities "$1")" = '2=fatal 4=warn 6=info 7=debug' ]; }
has_plain_lines() { grep -q '^{"level":"warn"' m.log && ! grep -q '^<' m.log; }

# Without a journal, the lines go to standard error. The variable is inherited, and names another stream.
JOURNAL_STREAM=0:0 log_all_levels --log-outputs systemd/journal
has_plain_lines || wrong "without a journal, it logs: $(last_words)"

# systemd names the stream of a service by its device and inode.
JOURNAL_STREAM=$(stat -c %d:%i m.log) log_all_levels
has_priorities m.log || wrong "standard error has: $(priorities m.log)"

python3 - "$SOCKET" >>journal 2>&1 <<'PYTHON' &
import re, socket, sys

journal = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
journal.bind(sys.argv[1])
while True:
    entry = journal.recv(1 << 20).decode()
    fields = re.fullmatch(r"PRIORITY=(\d)\nSYSLOG_IDENTIFIER=.+\nMESSAGE=(.+)\n", entry)
    print(f"<{fields[1]}>{fields[2]}" if fields else repr(entry), flush=True)
PYTHON
pids+=($!)
eventually test -S "$SOCKET" || wrong "there is no journal: $(last_words journal)"
for format in json console; do
    : >journal
    log_all_levels --log-outputs systemd/journal --log-format $format
    eventually has_priorities journal || wrong "in the format $format, the journal has: $(priorities journal)"
    [ ! -s m.log ] || wrong "standard error gets lines too: $(last_words)"
done
