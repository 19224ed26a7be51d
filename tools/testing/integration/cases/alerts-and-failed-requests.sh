#!/bin/bash
# A client keeps writing to a member whose quota is full.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/doctor-preamble.sh"
alone 0 --quota-backend-bytes=2000000 --auto-disarm=false
is_cured
is_refused() { ! put_random "key$RANDOM" 500000 && urdctl alarm list | grep -q NOSPACE; }
eventually is_refused || wrong "the quota does not fill up"
repeat put_random key 10
raises UrdFailedRequests requests 'of the recent Put calls on m0 have failed' '\[quota\]'
stop_repeating
right
