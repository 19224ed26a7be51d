#!/bin/bash
# Each write finds the disk frozen for a while.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/doctor-preamble.sh"
mount_disk
alone 0 --data-dir=disk/m0
is_cured
write_slowly() {
    fsfreeze -f disk
    put_random key 10 &
    sleep 1.5
    fsfreeze -u disk
    wait $!
}
repeat write_slowly
raises UrdSlowDisk slow-disk 'of the recent log writes of m0 took longer than 100 ms'
raises UrdSlowWrites slow-writes 'on m0 took longer than 250 ms in the stage log'
stop_repeating
right
