#!/bin/bash
# One member signs its JWTs with another key than the others.
. "$(dirname "$0")/doctor-preamble.sh"
PATIENT=--election-timeout=3000
for name in ours other; do
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out $name.key
    openssl pkey -in $name.key -pubout -out $name.pub
done
jwt() { echo "--auth-token=jwt,sign-method=ES256,priv-key=$1.key,pub-key=$1.pub"; }
up 012 "$(jwt ours)"
is_cured

restart 2 "$(jwt other)"
finds 1 '\[settings\].*tokens' 'm0 cannot verify the JWTs of m2$'
ETCDCTL_ENDPOINTS=$(url 2) finds 1 'm2 cannot verify the JWTs of m[01], m[01]$'

# Only the keys matter, and not the names of their files.
cp ours.key copy.key
cp ours.pub copy.pub
restart 2 "$(jwt copy)"
is_cured
right
