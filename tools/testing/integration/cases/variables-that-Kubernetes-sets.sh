#!/bin/bash
# A Service named etcd makes Kubernetes set ETCD_PORT, ETCD_SERVICE_HOST and others, which are no flags. Images set more.
. "$(dirname "$0")/preamble.sh"
export ETCD_PORT=tcp://10.96.0.12:2379 ETCD_SERVICE_HOST=10.96.0.12 ETCD_SERVICE_PORT=2379 ETCD_PORT_2379_TCP_ADDR=10.96.0.12 \
    ETCD_ON_K8S=yes ETCD_NAME=from-variable ETCD_INITIAL_CLUSTER= ETCD_PROXY=off
run "$URD" --data-dir "$T/data" "${URLS[@]}" --initial-advertise-peer-urls "http://127.0.0.1:$P"
healthy || wrong "it does not start: $(last_words)"
etcdctl member list | grep -q ' from-variable,' || wrong "ETCD_NAME has no effect"
