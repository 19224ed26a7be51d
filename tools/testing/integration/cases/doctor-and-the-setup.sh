#!/bin/bash
# One member has an older release, another flag, a certificate near its end, and a wrong clock.
. "$(dirname "$0")/doctor-preamble.sh"
OLD=${URD_LAST_RELEASE:-$(dirname "$URD")/../released/last/urd}
[ -x "$OLD" ] || untried "it needs the last release: run tools/testing/released.sh"
up 01
URD=$OLD up 2
finds 1 'different versions' '0.5.0 on m2'

restart 2 --max-txn-ops=500
finds 1 'different values of --max-txn-ops' '128 on m0, m1' '500 on m2'
eventually urdctl doctor --ignore=settings >/dev/null || wrong "--ignore has no effect"
restart 2
is_cured

issue 1 5
finds 1 'm1.crt on m1 expires in [45] days'
raises UrdCertificateExpires certificate
issue 1 365
is_cured

# The CA's own certificate gets a shorter life. Its successor has the same name, and another key.
openssl req -x509 -key ca.key -subj /CN=ca -days 9 -out ca.crt 2>/dev/null
finds 1 'ca.crt on m2 expires in [89] days'
openssl req -x509 "${KEY[@]}" -subj /CN=ca -days 365 -keyout ca.key -out new.crt 2>/dev/null
cat new.crt ca.crt >both.crt && mv both.crt ca.crt
issue 0 365
awaits_only_the_others() { doctor_prints 1 'ca.crt on m1' 'ca.crt on m2' && ! grep -q 'on m0' report; }
eventually awaits_only_the_others || wrong "$(cat report)"
for n in 1 2; do issue $n 365; done
is_cured

openssl req -x509 "${KEY[@]}" -subj /CN=middle -days 3 -CA ca.crt -CAkey ca.key -keyout middle.key -out middle.crt 2>/dev/null
ISSUER=middle issue 1 365
cat middle.crt >>m1.crt
finds 1 'm1.crt on m1 expires in [23] days'
issue 1 365
is_cured

library=$(faketime now printenv LD_PRELOAD) || untried "it needs faketime"
end_members TERM 2
LD_PRELOAD=$library FAKETIME=+330 DONT_FAKE_MONOTONIC=1 FAKETIME_DISABLE_SHM=1 up 2
finds 1 'm2 is 5 minutes ahead of m0'

# To a member whose clock is far ahead, all certificates have expired, so it has no link to its peers.
end_members TERM 2
LD_PRELOAD=$library FAKETIME=+400d DONT_FAKE_MONOTONIC=1 FAKETIME_DISABLE_SHM=1 up 2
finds 1 'm2 is running' 'm2.crt on m2 expired' 'wrong clocks'

end_members TERM 2
LD_PRELOAD=$library FAKETIME=-9d FAKETIME_DISABLE_SHM=1 issue 2 1
up 2
finds 1 'A server is running' 'expired'
grep -q 'member remove' report && wrong "a running member is to be removed"
issue 2 365
is_cured
right
