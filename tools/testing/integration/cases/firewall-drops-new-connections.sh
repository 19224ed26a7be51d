#!/bin/bash
# A firewall keeps the established connections between members, and drops new ones. Requests and a failover need no others.
. "$(dirname "$0")/preamble.sh"
start_members 012
for n in 2 1 0; do eventually elect $n && eventually are_ready 0 1 2 || wrong "m$n does not lead"; done
nft "add table ip t; add chain ip t in { type filter hook input priority 0; };
    add rule ip t in tcp dport { $P, $((P + 10)), $((P + 20)) } tcp flags syn drop" || untried "nftables do not work"
for request in "put key value" "get key" "lease grant 60" "compaction 2" "user add name:password"; do
    eventually at 1 $request >/dev/null || wrong "$request fails"
done
end_members KILL 0
eventually at 1 put key later >/dev/null || wrong "no failover: $(last_words "$T/m1.log")"
right
