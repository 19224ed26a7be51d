#!/bin/bash
# The pods of the chart form a cluster under runc, in the image, each with its own address, and without io_uring.
. "$(dirname "$0")/preamble.sh"
top=$(readlink -f "$(dirname "$0")/../../../..")
PATH=$PATH:/usr/sbin:$(dirname "$URD")/../conda/bin
for tool in helm runc; do command -v $tool > /dev/null || untried "it needs $tool"; done
unset ETCDCTL_ENDPOINTS

runc() { command runc --root "$T/runc" "$@"; }
remove_pods() { for container in $(runc list --quiet); do runc delete --force "$container"; done; }
trap 'remove_pods; cleanup' EXIT
"$top/packaging/container/root" "$(dirname "$URD")" "$T/image" || wrong 'there is no image'
ip link add pods type bridge && ip address add 192.0.2.1/24 dev pods && ip link set pods up || wrong 'there is no bridge'
: > "$T/hosts"

# Like `eventually`, for commands that take longer.
patiently() {
    local end=$((SECONDS + 90))
    until "$@"; do
        [ $SECONDS -lt $end ] || return 1
        sleep 0.5
    done
}

# Writes the manifests for these flags of helm, and the test's own Secrets.
render() {
    helm template urd "$top/packaging/helm/urd" --namespace store "$@" > "$T/manifests" 2> "$T/helm.log" || return
    [ ! -e "$T/secrets" ] || cat "$T/secrets" >> "$T/manifests"
}
refused() { ! render --set "$2" && grep -q "$1" "$T/helm.log" || wrong "$2 is not refused with '$1': $(cat "$T/helm.log")"; }

# Starts a pod at a new address, and sets $pid. Containers have this case's process id in their names, as cgroups are shared.
declare -A address
started=1
start() {
    /usr/bin/python3 "$top/tools/testing/integration/suite/packages/pod.py" "$T/manifests" "$1" "$T" || wrong "$1 is no valid pod"
    address[$1]=192.0.2.$((++started))
    echo "${address[$1]} $(cat "$T/$1/names")" >> "$T/hosts"
    unshare --net sh -ec "ip link set lo up
        ip link add eth0 type veth peer name pod$started netns $$
        nsenter --target $$ --net ip link set pod$started master pods up
        ip address add ${address[$1]}/24 dev eth0
        ip link set eth0 up
        exec runc --root '$T/runc' run --bundle '$T/$1' $1-$$" < /dev/null >> "$T/$1.log" 2>&1 &
    pid=$!
    pids+=("$pid")
}
# Ends a pod, and deletes its volumes and its names.
lose() {
    runc delete --force "$1-$$" 2> /dev/null
    rm -r "${T:?}/$1"
    # The containers have this very file, so it is not replaced.
    others=$(grep -v "^${address[$1]} " "$T/hosts")
    echo "$others" > "$T/hosts"
}
probes_pass() { while read -r url; do curl -fsm 5 -o /dev/null "http://${address[$1]}:$url" || return; done < "$T/$1/urls"; }
ready() { for pod; do patiently probes_pass "$pod" || wrong "$pod: $(tail -n 5 "$T/$pod.log")"; done; }
# Runs a command in a pod, as `kubectl exec` does.
inside() { runc exec "$1-$$" "${@:2}" < /dev/null; }
has_value() { [ "$(patiently inside "$1" etcdctl get --print-value-only key)" = value ] || wrong "$1 does not have the key"; }

helm lint --strict "$top/packaging/helm/urd" > "$T/helm.log" 2>&1 || wrong "$(cat "$T/helm.log")"
refused '1, 3, 5 or 7' members=2
refused replicas replicas=3
refused 'needs tls.serverSecret' tls.clientSecret=client
refused 'too old for this chart' image.tag=0.2.0
refused 'needs backup.bucket' restore=newest
refused 'write newest' backup.bucket=s3://b/p,restore=yesterday
refused 'needs backup.secret' backup.bucket=s3://b/p,backup.recipient=age1x
refused 'urd-0 to urd-2' survivor=urd-3
refused 'needs networkPolicy.enabled' 'networkPolicy.clients[0].podSelector.matchLabels.a=b'
refused 'needs auth.rootSecret' auth.rootSecretKey=key
refused 'needs service.type=NodePort' service.nodePort=32379
refused 'needs service.type=LoadBalancer' 'service.type=NodePort,service.loadBalancerSourceRanges={192.0.2.0/24}'
refused 'tls.only needs tls.enabled' tls.enabled=false,tls.only=clients
refused 'tls.peerSecret has no effect' tls.only=clients,tls.peerSecret=mine
refused 'tls.serverSecret has no effect' tls.only=members,tls.serverSecret=mine
refused 'no certificate to make' tls.only=members,tls.peerSecret=mine,tls.certManager.enabled=true
refused 'one archive' backup.bucket=s3://b/p,backup.claim=backups
refused 'needs backup.bucket' backup.claim=backups,backup.recipient=age1x
refused 'needs backup.claim' backup.pod=urd-1
refused 'urd-0 to urd-2' backup.claim=backups,backup.pod=urd-3
refused 'needs networkPolicy.enabled' 'networkPolicy.egress[0].ports[0].port=443'
refused 'needs monitoring.podMonitor' monitoring.scrape.interval=5s
refused 'no effect with the type OnDelete' updateStrategy.type=OnDelete,updateStrategy.rollingUpdate.partition=1
refused nodeSelector extraPodSpec.nodeSelector.a=b
refused enabled livenessProbe.enabled=false
# renders TEXT FLAG...
renders() { render "${@:2}" && grep -qF -- "$1" "$T/manifests" || wrong "$* renders no such text: $(cat "$T/helm.log")"; }
renders "\"r.example/urd:1@sha256:$(printf %064d 0)\"" --set-string "global.imageRegistry=r.example,image.tag=1,image.digest=sha256:$(printf %064d 0)"
renders 'ETCD_RESTORE_TO: "12345678"' --set backup.bucket=s3://b/p --set-json restore=12345678
renders urd-extra --set-json 'extraObjects=[{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "{{ .Release.Name }}-extra"}}]'
renders runAsNonRoot --api-versions security.openshift.io/v1
! grep -q 65532 "$T/manifests" || wrong 'the pods have a user id on OpenShift'
# Without a cluster to look at, as under Argo CD, there is nothing to repair. The hooks themselves run in tools/testing/kubernetes/test-chart.
renders urd-scale- --is-upgrade --set kubectlImage=r.example/kubectl:1
! grep -qE 'helm.sh/hook|kind: Role|kubectl:1' "$T/manifests" || wrong 'an ordinary upgrade needs a hook, a Role or kubectl'
renders --only-remove --is-upgrade --set removeMembersFirst=true,kubectlImage=
[ "$(grep -c 'action: FailJob' "$T/manifests")" = 2 ] || wrong 'a Job retries after a later one has superseded it'
renders urd-6=https --set members=7
renders 'storageClassName: "fast"' --set global.defaultStorageClass=fast
renders 'storageClassName: "own"' --set global.defaultStorageClass=fast,storage.className=own
renders 'sessionAffinity: ClientIP' --set service.extraSpec.sessionAffinity=ClientIP
renders 'ETCD_RESTORE_FROM: "/var/lib/urd-backup/urd-1"' --set backup.claim=backups,backup.pod=urd-1,restore=newest
[ "$(grep -c 'claimName: "backups"' "$T/manifests")" = 2 ] && grep -qF 'urd-backup/$(POD_NAME)' "$T/manifests" ||
    wrong 'the members or the CronJob lack the archive'
for manager in false true; do
    renders --listen-client-urls=https --set tls.only=clients,tls.certManager.enabled=$manager
    ! grep -qE 'peer-tls|https://[^ ]*:2380' "$T/manifests" || wrong 'members use TLS with tls.only=clients'
    renders --listen-peer-urls=https --set tls.only=members,tls.certManager.enabled=$manager
    ! grep -qE 'server-tls|https://[^ ]*:2379' "$T/manifests" || wrong 'clients use TLS with tls.only=members'
done
# Values in Kubernetes' form arrive in their places.
cat > "$T/values" << 'END'
service: { type: LoadBalancer, port: 12379, nodePort: 32379, annotations: { a: b }, loadBalancerSourceRanges: [192.0.2.0/24] }
nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms: [{ matchExpressions: [{ key: a, operator: Exists }] }] } }
initContainers: [{ name: first, image: a }]
sidecars: [{ name: beside, image: b }]
extraEnvFrom: [{ configMapRef: { name: more } }]
extraVolumes: [{ name: ca, configMap: { name: ca } }, { name: for-sidecar, emptyDir: {} }]
extraVolumeMounts: [{ name: ca, mountPath: /etc/ca }, { name: data, mountPath: /logs, subPath: logs }]
backup: { bucket: s3://b/p, secret: keys }
podAffinity: { requiredDuringSchedulingIgnoredDuringExecution: [{ topologyKey: a }] }
podAntiAffinity: { requiredDuringSchedulingIgnoredDuringExecution: [{ topologyKey: b }] }
extraPodSpec: { schedulerName: a, runtimeClassName: b }
containerSecurityContext: { readOnlyRootFilesystem: false }
startupProbe: { failureThreshold: 9 }
livenessProbe: { httpGet: { path: /health } }
readinessProbe: { exec: { command: [a] } }
terminationGracePeriodSeconds: 20
updateStrategy: { rollingUpdate: { partition: 2 } }
storage: { labels: { a: b }, annotations: { c: d }, selector: { matchLabels: { e: f } }, retentionPolicy: { whenScaled: Delete } }
networkPolicy: { enabled: true, egress: [{ ports: [{ port: 443 }] }] }
monitoring: { podMonitor: true, scrape: { interval: 5s } }
END
render --values "$T/values" || wrong "$(cat "$T/helm.log")"
/usr/bin/python3 - "$T/values" "$T/manifests" << 'END' || wrong 'a value is not in its place'
import sys, yaml
values = yaml.safe_load(open(sys.argv[1]))
# Of the two Services, the clients' one is the later.
last = {one["kind"]: one for one in yaml.load_all(open(sys.argv[2]), yaml.CSafeLoader) if one}
service = last["Service"]["spec"]
assert values["service"] == {
    "type": service["type"],
    "port": service["ports"][0]["port"],
    "nodePort": service["ports"][0]["nodePort"],
    "annotations": last["Service"]["metadata"]["annotations"],
    "loadBalancerSourceRanges": service["loadBalancerSourceRanges"],
}
owners = last["StatefulSet"], last["Job"], last["CronJob"]["spec"]["jobTemplate"]
member, scaling, verification = (owner["spec"]["template"]["spec"] for owner in owners)
assert all(pod["affinity"]["nodeAffinity"] == values["nodeAffinity"] for pod in (member, scaling, verification))
assert service["ports"][0]["targetPort"] == 2379 and scaling["containers"][0]["args"][2].endswith(":12379")
assert member["affinity"]["podAffinity"] == values["podAffinity"]
(terms,) = member["affinity"]["podAntiAffinity"].values()
assert [term["topologyKey"] for term in terms] == ["kubernetes.io/hostname", "b"]
for pod in member, scaling, verification:
    security = pod["containers"][0]["securityContext"]
    assert values["extraPodSpec"].items() <= pod.items()
    assert security["readOnlyRootFilesystem"] is False and security["capabilities"] == {"drop": ["ALL"]}
startup, liveness, readiness = (member["containers"][0][kind + "Probe"] for kind in ("startup", "liveness", "readiness"))
assert (startup["failureThreshold"], startup["periodSeconds"]) == (9, 2)
assert liveness["httpGet"] == {"path": "/health", "port": "metrics"}
assert "exec" in readiness and "httpGet" not in readiness
assert member["terminationGracePeriodSeconds"] == 20
owner = last["StatefulSet"]["spec"]
(claim,) = owner["volumeClaimTemplates"]
assert owner["updateStrategy"] == {"type": "RollingUpdate", **values["updateStrategy"]}
assert values["storage"] == {
    "labels": claim["metadata"]["labels"],
    "annotations": claim["metadata"]["annotations"],
    "selector": claim["spec"]["selector"],
    "retentionPolicy": owner["persistentVolumeClaimRetentionPolicy"],
}
policy = last["NetworkPolicy"]["spec"]
assert "Egress" in policy["policyTypes"] and policy["egress"][2:] == values["networkPolicy"]["egress"]
assert last["PodMonitor"]["spec"]["podMetricsEndpoints"][0]["interval"] == "5s"
assert member["initContainers"] == values["initContainers"] and member["containers"][1:] == values["sidecars"]
for pod in member, verification:
    sources = pod["containers"][0]["envFrom"]
    assert sources[:1] == values["extraEnvFrom"] and sources[-1] == {"secretRef": {"name": "keys"}}
    mounts = pod["containers"][0]["volumeMounts"]
    assert values["extraVolumes"][0] in pod["volumes"] and values["extraVolumeMounts"][0] in mounts
assert {mount["name"] for mount in mounts} == {volume["name"] for volume in verification["volumes"]}
END
# The verification goes to a member's node if it shares a claim, which may be ReadWriteOnce.
renders podAffinityTerm --show-only templates/verification.yaml --set members=1,backup.bucket=s3://b/p \
    --set-json 'extraVolumes=[{"name": "a", "persistentVolumeClaim": {"claimName": "a"}}],extraVolumeMounts=[{"name": "a", "mountPath": "/a"}]'
# Argo CD renders the chart at each sync, and cannot read Secrets.
for nth in 1 2; do renders 'kind: Certificate' --set tls.certManager.enabled=true,auth.rootSecret=root && cp "$T/manifests" "$T/sync$nth"; done
cmp -s "$T/sync1" "$T/sync2" || wrong 'the manifests differ from one sync to the next'

# The defaults: three members, TLS and authentication with Secrets that the chart makes.
quick=(--set 'extraArgs={--bcrypt-cost=4,--shards=1},extraEnv[0].name=ETCDCTL_COMMAND_TIMEOUT,extraEnv[0].value=60s')
render "${quick[@]}" --set monitoring.podMonitor=true,monitoring.alerts=true,monitoring.dashboard=true || wrong "$(cat "$T/helm.log")"
grep -q 'up{job="store/urd"}' "$T/manifests" && grep -q 'replacement: "store/urd"' "$T/manifests" || wrong 'the alerts have another job'
for pod in urd-0 urd-1 urd-2; do start $pod; done
ready urd-0 urd-1 urd-2
patiently inside urd-0 urdctl put key value > /dev/null || wrong 'root cannot write'
has_value urd-2

server=$T/urd-0/volumes/server
curl -s --cacert "$server/ca.crt" --resolve "urd-client.store.svc:2379:${address[urd-0]}" -d '{"key": "a2V5"}' \
    https://urd-client.store.svc:2379/v3/kv/range | grep -q 'user name is empty' || wrong 'a guest is not refused by name'
# answers PORT [DIRECTORY_WITH_A_CERTIFICATE]
answers() { curl -fks -o /dev/null ${2:+--cert "$2/tls.crt" --key "$2/tls.key"} "https://${address[urd-0]}:$1/version"; }
answers 2380 "$T/urd-0/volumes/peer" && ! answers 2380 "$server" || wrong 'the peer port does not tell the certificates apart'

# A volume is lost, and the pod replaces its former member.
lose urd-2
start urd-2
ready urd-2
has_value urd-2

# One member with the user's Secrets, and certificates of clients. The password ends with a line feed.
secret() { printf -- '---\n{kind: Secret, metadata: {name: %s}, data: {%s}}\n' "$1" "$2"; }
files=$(for file in ca.crt tls.crt tls.key; do printf '%s: "%s", ' $file "$(base64 -w 0 "$server/$file")"; done)
{ secret mine "$files" && secret password "etcd-root-password: $(echo 'a:b c' | base64)"; } > "$T/secrets"
for pod in urd-0 urd-1 urd-2; do lose $pod; done
render "${quick[@]}" --set members=1,tls.serverSecret=mine,tls.peerSecret=mine,tls.clientSecret=mine \
    --set auth.rootSecret=password,auth.rootSecretKey=etcd-root-password
start urd-0
ready urd-0
runc exec --env 'ETCDCTL_PASSWORD=a:b c' "urd-0-$$" urdctl user list > /dev/null || wrong 'root has another password'
inside urd-0 urdctl user list > /dev/null || wrong "the pod's urdctl cannot log in"
answers 2379 "$server" && ! answers 2379 || wrong 'a client needs no certificate'

# Five members without TLS and authentication. Two of them have the profile that allows io_uring.
lose urd-0
render "${quick[@]}" --set members=5,tls.enabled=false,auth.enabled=false
for pod in urd-{0..2}; do start "$pod"; done
for pod in urd-{3..4}; do SECCOMP=$top/packaging/container/seccomp.json start "$pod"; done
ready urd-{0..4}
io() { curl -sm 5 "http://${address[$1]}:2379/metrics" | grep -o 'io="[a-z]*"'; }
[ "$(io urd-0) $(io urd-4)" = 'io="epoll" io="uring"' ] || wrong "the members run on $(io urd-0) and $(io urd-4)"
patiently inside urd-0 urdctl put key value > /dev/null || wrong 'a guest cannot write'
has_value urd-4
