#!/bin/bash
# A first start is killed before each of its flushes in turn. The next start with the same flags must serve.
. "$(dirname "$0")/preamble.sh"
cc -shared -fPIC -o "$T/kill.so" -x c - <<'END' || wrong "cannot compile"
#include <signal.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static void count(void) { static _Atomic int calls; if (++calls == atoi(getenv("KILL_AT"))) raise(SIGKILL); }
int fsync(int file) { count(); return syscall(SYS_fsync, file); }
int fdatasync(int file) { count(); return syscall(SYS_fdatasync, file); }
END

for nth in $(seq 200); do
    rm -rf "$T/data"
    run env KILL_AT="$nth" LD_PRELOAD="$T/kill.so" "$URD" --name m --data-dir "$T/data" "${URLS[@]}" "${FIRST[@]}"
    healthy 2>/dev/null && break
    wait "$pid" 2>/dev/null
    [ $? = 137 ] || wrong "the first start fails by itself: $(last_words)"
    member "${FIRST[@]}"
    healthy || wrong "after a kill at flush $nth it does not start: $(last_words)"
    stop
done
[ "$nth" -ge 10 ] && [ "$nth" -lt 200 ] || wrong "the first start has $nth flushes"
right
