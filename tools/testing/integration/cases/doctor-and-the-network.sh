#!/bin/bash
# A firewall blocks one member's peer port, and a member gets a certificate that the others do not trust.
. "$(dirname "$0")/doctor-preamble.sh"
nft "add table ip t; add chain ip t in { type filter hook input priority 0; }" || untried "nftables do not work"
up 012
is_cured
nft "add rule ip t in tcp dport $((P + 20)) reject with tcp reset"
finds 1 'm2 cannot be reached at its peer URL' "m0 cannot reach it at https://127.0.0.1:$((P + 20))"
nft flush chain ip t in
is_cured

# A stateful firewall spares the established connections. The first run must already notice.
for verdict in drop 'reject with tcp reset'; do
    nft "add rule ip t in tcp dport $((P + 10)) tcp flags == syn $verdict"
    doctor_prints 1 'm1 cannot be reached at its peer URL' 'm0 cannot reach it' 'm2 cannot reach it' || wrong "$(cat report)"
    ETCDCTL_COMMAND_TIMEOUT=1s finds 1 'm1 cannot be reached'
    nft flush chain ip t in
    is_cured
done

# Mistakes on the client's side say nothing about the cluster.
ETCDCTL_CACERT=$T/m1.crt doctor_prints 3 'was rejected' || wrong "$(cat report)"
ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS/https/http} doctor_prints 3 'expects TLS' || wrong "$(cat report)"
for flag in --no-such-flag --write-out=protobuf; do
    urdctl "$flag" doctor
    [ $? = 3 ] || wrong "the exit code for $flag claims to know the cluster's health"
done

# The only endpoint is the one that is cut off. Its view alone would call for --force-new-cluster.
openssl req -x509 "${KEY[@]}" -subj /CN=other -addext subjectAltName=IP:127.0.0.1 -keyout other.key -out other.crt 2>/dev/null
restart 0 --peer-cert-file=other.crt --peer-key-file=other.key
finds 1 'm0 is running, but is cut off' 'cannot reach it.*certificate'
grep -E 'force-new-cluster|member remove|is down' report && wrong "it gives up on a running member"
ETCDCTL_ENDPOINTS=$(url 1) finds 1 'm0 is running, but is cut off'
grep -E 'member remove|is down' report && wrong "through another member, it gives up on a running one"
restart 0
is_cured
right
