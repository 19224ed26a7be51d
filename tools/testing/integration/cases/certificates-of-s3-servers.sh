#!/bin/bash
# The certificate of an S3 server is judged as curl judges it. The bucket is a part of the server's name.
. "$(dirname "$0")/preamble.sh"
echo '127.0.0.1 localhost b.localhost' >"$T/hosts"
unshare --mount sh -c 'mount --bind "$0" /etc/hosts && exec "$@"' "$T/hosts" \
    python3 "$(dirname "$0")/../certificates/bucket.py" "${URD%/*}/urdutl"
