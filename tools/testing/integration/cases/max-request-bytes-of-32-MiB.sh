#!/bin/bash
# The unit files of many guides have these limits, which are above Urd's. They only allow more, so a warning is enough.
. "$(dirname "$0")/preamble.sh"
serve "${FIRST[@]}" --max-request-bytes=33554432 --quota-backend-bytes=6442450944 --auto-compaction-mode=periodic \
    --auto-compaction-retention=1 --heartbeat-interval=250 --election-timeout=2000
