#!/bin/bash
# Peer URLs have host names, and the name server of m0 never responds. The cluster forms while a third member hangs, and
# m0 serves after its own restart and after those of its peers.
. "$(dirname "$0")/preamble.sh"
run python3 -c 'import socket, time
name_server = socket.socket(type=socket.SOCK_DGRAM)
name_server.bind(("127.0.0.1", 53))
time.sleep(400)'
run python3 -c 'import socket, sys, time
peer = socket.create_server(("127.0.0.1", int(sys.argv[1])))
time.sleep(400)' $((P + 20))
hanging=$pid
eventually eval '[ "$(ss -Hltu | wc -l)" = 2 ]' || wrong "the silent servers do not listen"

printf 'nameserver 127.0.0.1\noptions timeout:10 attempts:1\n' >"$T/resolv.conf"
echo '127.0.0.1 localhost m0.test' >"$T/hosts0"
echo '127.0.0.1 localhost m0.test m1.test m2.test' | tee "$T/hosts1" >"$T/hosts2"
cat >"$T/urd" <<END
#!/bin/sh
exec unshare --mount sh -c 'mount --bind $T/resolv.conf /etc/resolv.conf && mount --bind \$HOSTS /etc/hosts && exec "\$@"' - "$URD" "\$@"
END
chmod +x "$T/urd"
THREE="m0=http://m0.test:$P,m1=http://m1.test:$((P + 10)),m2=http://m2.test:$((P + 20))"
start() { HOSTS=$T/hosts$1 URD=$T/urd start_members "$1" --initial-advertise-peer-urls "http://m$1.test:$((P + 10 * $1))"; }

export ETCD_BOOTSTRAP_WITH=majority
start 0
start 1
eventually logs 0 'opened the data' && eventually are_ready 0 1 || wrong "no cluster: $(last_words "$T/m0.log")"
{ kill "$hanging" && wait "$hanging"; } 2>/dev/null
start 2
for n in 0 1 2; do
    eventually are_ready 0 1 2 || wrong "not all serve before the restart of m$n"
    end_members TERM $n
    start $n
done
eventually are_ready 0 1 2 && eventually at 0 put key value >/dev/null 2>&1 || wrong "m0 does not serve: $(last_words "$T/m0.log")"
right
