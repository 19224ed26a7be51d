#!/bin/bash
# The steps of bucket-holds-histories.sh, with --archive-dir.
PLACE=directory exec bash "$(dirname "$0")/bucket-holds-histories.sh"
