#!/bin/bash
# The default seccomp profiles of Docker 25 and containerd 2 refuse io_uring_setup with EPERM. Every program works there.
URD_TEST_MEMORY= . "$(dirname "$0")/preamble.sh"
cat >"$T/without-io_uring.py" <<'PY'
import ctypes, os, struct, sys
libc = ctypes.CDLL(None, use_errno=True)
def instruction(code, if_true, if_false, value):
    return struct.pack("HBBI", code, if_true, if_false, value)
# Load the number of the system call; EPERM for 425 to 427, on x86-64 and on arm64; allow all others.
code = (instruction(0x20, 0, 0, 0) + instruction(0x35, 0, 2, 425) + instruction(0x25, 1, 0, 427)
        + instruction(0x06, 0, 0, 0x00050001) + instruction(0x06, 0, 0, 0x7fff0000))
buffer = ctypes.create_string_buffer(code, len(code))
class Program(ctypes.Structure):
    _fields_ = [("length", ctypes.c_ushort), ("filter", ctypes.c_void_p)]
program = Program(len(code) // 8, ctypes.cast(buffer, ctypes.c_void_p))
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2
if libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or libc.prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, ctypes.byref(program), 0, 0):
    sys.exit(99)
os.execvp(sys.argv[1], sys.argv[1:])
PY
CONFINED=(python3 "$T/without-io_uring.py") BIN=$(dirname "$URD")
"${CONFINED[@]}" true || untried "this system takes no seccomp filter"
start() {
    run "${CONFINED[@]}" "$URD" --name m --data-dir "$T/data" "${URLS[@]}" --shards 2
    healthy || wrong "it does not serve: $(last_words)"
}
urdctl() { "${CONFINED[@]}" "$BIN/urdctl" --command-timeout 60s "$@"; }

start
urdctl put kept yes >/dev/null || wrong "a put fails"
"${CONFINED[@]}" "$BIN/benchmark" put --endpoints "127.0.0.1:$C" --conns 4 --clients 16 --total 200 >"$T/out" 2>&1 ||
    wrong "benchmark fails: $(last_words "$T/out")"
{ kill -9 "$pid"; wait "$pid"; } 2>/dev/null
start
server=$pid
[ "$(urdctl get kept --print-value-only)" = yes ] || wrong "the key is lost"
urdctl endpoint status -w fields | grep -q '"Revision" : 202$' || wrong "puts are lost"

port=23790
for proxy in gateway grpc-proxy; do
    port=$((port + 1))
    run "${CONFINED[@]}" "$URD" $proxy start --listen-addr "127.0.0.1:$port" --endpoints "127.0.0.1:$C"
    C=$port healthy || wrong "$proxy does not serve: $(last_words)"
    [ "$(ETCDCTL_ENDPOINTS=127.0.0.1:$port urdctl get kept --print-value-only)" = yes ] || wrong "a get through $proxy fails"
    stop
done

urdctl snapshot save "$T/backup" >/dev/null 2>&1 || wrong "no snapshot is saved"
"${CONFINED[@]}" "$BIN/urdutl" snapshot restore "$T/backup" --data-dir "$T/restored" >"$T/out" 2>&1 ||
    wrong "urdutl fails: $(last_words "$T/out")"
pid=$server
stop
