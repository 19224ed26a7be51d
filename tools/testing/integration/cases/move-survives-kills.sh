#!/bin/bash
# The files of an earlier release move to member/snap and member/wal. The server is killed before each call that changes a name.
# The next start must complete the move.
URD_TEST_MEMORY= . "$(dirname "$0")/preamble.sh"
cc -shared -fPIC -o "$T/kill.so" -x c - <<'END' || wrong "cannot compile"
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>
static void count(void) { static int calls; if (++calls == atoi(getenv("KILL_AT"))) raise(SIGKILL); }
int mkdir(const char *path, mode_t mode) { count(); return mkdirat(AT_FDCWD, path, mode); }
int rename(const char *from, const char *to) { count(); return renameat(AT_FDCWD, from, AT_FDCWD, to); }
int unlink(const char *path) { count(); return unlinkat(AT_FDCWD, path, 0); }
int symlink(const char *target, const char *path) { count(); return symlinkat(target, AT_FDCWD, path); }
END
FILES=(identity.json tree/checkpoint wal/0000000000000001.segment migrated)
mkdir -p "$T/flat/tree" "$T/flat/wal"
for file in "${FILES[@]}" LOCK; do echo "$file" >"$T/flat/$file"; done
echo '{"format":2,"cluster_id":1,"member_id":2,"first_members":[]}' >"$T/flat/identity.json"
has_all() { for file in "${FILES[@]}"; do cmp -s "$T/flat/$file" "$1/$file" || return 1; done; }
# A start that ends after the move, at a missing certificate.
START=("$URD" --data-dir "$T/data" --listen-client-urls "https://127.0.0.1:$C" --advertise-client-urls "https://127.0.0.1:$C"
    --cert-file "$T/missing" --key-file "$T/missing")

is_moved() {
    [ ! -L "$T/data/member/wal" ] && [ "$(ls "$T/data/member" | xargs)" = "snap wal" ] || return 1
    rm -rf "$T/found" && cp -r "$T/data/member/snap/urd" "$T/found" && cp -r "$T/data/member/wal" "$T/found" && has_all "$T/found"
}

mkdir -p "$T/nested/member/snap/.touch" && cp -r "$T/flat" "$T/nested/member/urd"
ln -s urd/wal "$T/nested/member/wal" && ln -s ../urd/tree/checkpoint "$T/nested/member/snap/db"
# Release 0.2.0 has moved this one.
cp -a "$T/nested" "$T/linked" && (cd "$T/linked" && ln -s member/urd/{identity.json,tree,wal,migrated} .)

for layout in flat nested linked; do
    for nth in $(seq 50); do
        rm -rf "$T/data" && cp -a "$T/$layout" "$T/data"
        { KILL_AT=$nth LD_PRELOAD=$T/kill.so "${START[@]}"; } 2>"$T/m.log"
        [ $? = 137 ] || break
        "${START[@]}" 2>"$T/m.log"
        is_moved || wrong "$layout, kill $nth: the move is not completed: $(last_words)"
    done
    [ "$nth" -ge 3 ] && [ "$nth" -lt 50 ] && is_moved || wrong "$layout: the move has $nth steps: $(last_words)"
done

# An earlier release that still runs holds LOCK.
rm -rf "$T/data" && cp -r "$T/flat" "$T/data"
exec 9<"$T/data/LOCK" && flock 9
: >"$T/m.log"
run "${START[@]}" 9<&-
eventually grep -q "another process has the data directory" "$T/m.log" || wrong "it does not wait: $(last_words)"
diff -r "$T/flat" "$T/data" || wrong "it changes the directory of a running server"
