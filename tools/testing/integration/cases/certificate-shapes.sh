#!/bin/bash
# The server and urdctl judge each certificate of ../certificates/shapes.py as etcd does, and say why in words.
. "$(dirname "$0")/preamble.sh"
python3 "$(dirname "$0")/../certificates/ask.py" urd "$URD" "$(dirname "$URD")/urdctl"
