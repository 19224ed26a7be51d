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

# The only endpoint is the one that is cut off. Its view alone would call for --force-new-cluster.
openssl req -x509 "${KEY[@]}" -subj /CN=other -addext subjectAltName=IP:127.0.0.1 -keyout other.key -out other.crt 2>/dev/null
restart 0 --peer-cert-file=other.crt --peer-key-file=other.key
finds 1 'm0 is running, but is cut off' 'cannot reach it.*certificate'
grep -E 'force-new-cluster|member remove|is down' report && wrong "it gives up on a running member"
restart 0
is_cured
right
