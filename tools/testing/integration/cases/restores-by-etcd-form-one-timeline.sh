#!/bin/bash
# Restores by etcd's tool behave like Urd's own. In particular, members with different backups wait.
RESTORER=${ETCDUTL:-etcdctl} exec bash "$(dirname "$0")/restores-form-one-timeline.sh"
