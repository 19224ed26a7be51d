#!/bin/bash
# The volume of the audit log fills up.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/doctor-preamble.sh"
mkdir audit
mount -t tmpfs -o size=64k tmpfs audit || wrong "no volume"
trap 'umount --lazy audit; cleanup' EXIT
alone 0 --audit-log=audit/log
is_cured
scrape earlier
cat /dev/zero >audit/filler 2>/dev/null
# A long key fills the rest of the log's last page.
has_lost_lines() { put_random "$(printf %01000d 0)" 10; metric 0 urd_audit_lines_lost_total | grep -qv ' 0$'; }
eventually has_lost_lines || wrong "no line is lost"
raises UrdAuditLinesLost audit 'lines that m0 has lost'
right
