#!/bin/bash
# The disk of the archive hangs without an error, and the clock of the member skips the next 20 minutes.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/doctor-preamble.sh"
library=$(faketime now printenv LD_PRELOAD) || untried "it needs faketime"
mount_disk
echo +0 >clock
LD_PRELOAD=$library FAKETIME_TIMESTAMP_FILE=$T/clock FAKETIME_CACHE_DURATION=1 DONT_FAKE_MONOTONIC=1 FAKETIME_DISABLE_SHM=1 \
    alone 0 --archive-dir=disk/archive --archive-interval=100ms
is_cured
is_archived() { urdutl archive list disk/archive 2>/dev/null | grep -q ' to [0-9]*, '; }
eventually is_archived || wrong "nothing is archived"
fsfreeze -f disk
eventually put_random key 10 || wrong "a frozen archive stops the writes"
echo +20m >clock.new
mv clock.new clock
raises UrdArchiveOld backup 'the archive of m0 lacks the last 2[0-9] minutes'
fsfreeze -u disk
eventually put_random key 10 || wrong "no put"
is_cured
is_silent UrdArchiveOld
right
