#!/usr/bin/env bash
# Installs Debian packages without enabling, starting, stopping or restarting any service. It needs root.
#
#   tools/testing/install-packages.sh PACKAGE...
#
# The scripts of packages manage services through a few programs, which they look for on dpkg's search path. For this one run of
# apt, that path begins with substitutes. So no setting of the machine changes, not even for a while.
set -euo pipefail

substitutes=$(mktemp -d -p /var/lib/apt)
trap 'rm -rf "$substitutes"' EXIT
system_path=/usr/sbin:/usr/bin:/sbin:/bin

# substitute PROGRAM [WORD REPLACEMENT]: the program does nothing, or runs with one of its arguments replaced.
substitute() {
    {
        echo '#!/bin/sh'
        [ $# = 1 ] || cat <<SCRIPT
for word; do
    shift
    [ "\$word" != $2 ] || word=$3
    set -- "\$@" "\$word"
done
exec "\$(PATH=$system_path command -v $1)" "\$@"
SCRIPT
    } > "$substitutes/$1"
    chmod +x "$substitutes/$1"
}

for program in invoke-rc.d deb-systemd-invoke systemctl service; do
    substitute $program
done
# New services are recorded as disabled, so that a later upgrade leaves them off, too. Others keep their state.
substitute deb-systemd-helper enable update-state
substitute update-rc.d defaults defaults-disabled

# needrestart, where it is installed, restarts services after each run of apt.
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
install() {
    apt-get install -y --no-install-recommends --no-upgrade --no-remove -o "DPkg::Path=$substitutes:$system_path" "$@"
}
# The package lists may be missing or outdated.
install --download-only "$@" || apt-get update
install "$@"
