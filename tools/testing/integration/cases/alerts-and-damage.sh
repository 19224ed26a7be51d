#!/bin/bash
# A scrub finds damage in a member that the quorum needs. It repairs itself once the third member is back.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/doctor-preamble.sh"
PATIENT=--election-timeout=3000
up 012
is_cured
# The random text keeps the marker from being compressed, and away from the pages that the member reads anyway.
filler() { openssl rand -base64 30000; }
eventually urdctl put victim "$(filler)to-be-damaged$(filler)" >/dev/null || wrong "no put"
locate() { urdctl defrag >/dev/null && grep -Habo to-be-damaged m0/member/snap/urd/tree/*.history >places; }
eventually locate || wrong "the value is in no file"
end_members TERM 2
while IFS=: read -r file offset _; do
    printf XX | dd of="$file" bs=1 seek="$offset" conv=notrunc,fsync status=none
done <places
is_damaged() { urdctl scrub >out 2>&1; metric 0 urd_damaged | grep -q ' 1$'; }
eventually is_damaged || wrong "the scrub finds nothing: $(last_words out)"
raises UrdDamaged damage 'files of m0 are damaged'

up 2
raises UrdRepaired repaired 'files of m0 have needed a repair'
IGNORED=repaired
is_cured
is_silent UrdDamaged
right
