#!/bin/bash
# A member that shares its machine leaves the placement of its threads to the kernel, unless it has --cpus.
. "$(dirname "$0")/preamble.sh"
cpus() { sed -sn 's/^Cpus_allowed_list:\s*//p' "$@" | sort -u; }
all=$(cpus /proc/self/status)
[[ $all == *[-,]* ]] || untried "it needs two CPUs"
is_pinned() { [ "$(cpus "/proc/$1"/task/*/status)" != "$all" ]; }

serve --shards 1
! is_pinned "$pid" || wrong "a single shard is pinned"
stop
serve --shards 1 --cpus "$all"
is_pinned "$pid" || wrong "--cpus does not pin"
stop
run unshare --pid --kill-child "$URD" --name m --data-dir "$T/data" "${URLS[@]}"
healthy || wrong "it does not start in a container: $(last_words)"
! is_pinned "$(pgrep -P "$pid")" || wrong "a member in a container is pinned"
right
