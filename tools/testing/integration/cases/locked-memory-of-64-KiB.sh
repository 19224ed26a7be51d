#!/bin/bash
# 64 KiB of locked memory are the default of Docker and of older versions of systemd, and a service has a user of its own.
# The server must serve, and name the limit that keeps it from io_uring.
URD_TEST_MEMORY= . "$(dirname "$0")/preamble.sh"
command -v setpriv >/dev/null || untried "there is no setpriv (apt-get install util-linux)"
chmod 755 "$T"
install -d -o 65534 "$T/data"
install -m 755 "$URD" "$T/urd"
limited() {
    ulimit -l 64
    exec setpriv --reuid=65534 --regid=65534 --clear-groups --no-new-privs "$@"
}
run limited env -u ETCD_IO "$T/urd" --name m --data-dir "$T/data" "${URLS[@]}" "${FIRST[@]}"
healthy || wrong "it does not serve: $(last_words)"
eventually grep -q 'running on epoll.*LimitMEMLOCK' "$T/m.log" || wrong "it does not say which limit is too low"
stop
