"""Does the kubelet's part for one pod of the chart: pod.py MANIFESTS POD DIRECTORY

MANIFESTS is the output of `helm template`, with the Secrets that it names. POD is a pod of its StatefulSet. DIRECTORY
has the image's files in `image`, and the cluster's host names in `hosts`. This script writes into DIRECTORY/POD:

  config.json  the container, for runc
  names        the pod's host names, from the Services that select it
  urls         port and path of each probe and of the PodMonitor, a line each
  volumes/     the Secrets' files; and the claims, which stay from one start to the next

The variable SECCOMP names another seccomp profile.
"""

import base64
import json
import os
import pathlib
import re
import sys

import yaml

manifests, name, directory = sys.argv[1], sys.argv[2], pathlib.Path(sys.argv[3])
with open(manifests) as file:
    objects = [one for one in yaml.load_all(file, yaml.CSafeLoader) if one]


def of_kind(kind):
    return {one["metadata"]["name"]: one for one in objects if one["kind"] == kind}


owner = of_kind("StatefulSet")[name.rpartition("-")[0]]
labels, pod = owner["spec"]["template"]["metadata"]["labels"], owner["spec"]["template"]["spec"]
(container,) = pod["containers"]
security = pod["securityContext"] | container["securityContext"]
bundle = directory / name


def selects(selector):
    return selector.items() <= labels.items()


def secret(name):
    return {key: base64.b64decode(value) for key, value in of_kind("Secret")[name]["data"].items()}


def environment():
    variables = {"PATH": "/usr/local/bin"}
    for source in container.get("envFrom", []):
        variables |= of_kind("ConfigMap")[source["configMapRef"]["name"]]["data"]
    for variable in container["env"]:
        match variable:
            case {"value": value}:
                pass
            case {"valueFrom": {"secretKeyRef": reference}}:
                value = secret(reference["name"])[reference["key"]].decode()
            case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                value = name
            case _:
                sys.exit(f"unknown kind of variable: {variable}")
        variables[variable["name"]] = value
    return variables


def give_to_group(path, mode):
    os.chown(path, 0, security["fsGroup"])
    path.chmod(mode)


def volume(name):
    """Makes a volume, and returns its directory."""
    path = bundle / "volumes" / name
    path.mkdir(parents=True, exist_ok=True)
    give_to_group(path, 0o2775)
    if all(claim["metadata"]["name"] != name for claim in owner["spec"].get("volumeClaimTemplates", [])):
        (declared,) = [one for one in pod["volumes"] if one["name"] == name]
        match declared:
            case {"secret": source}:
                files = secret(source["secretName"])
            case {"configMap": source}:
                files = {key: text.encode() for key, text in of_kind("ConfigMap")[source["name"]]["data"].items()}
            case {"emptyDir": source}:
                files = {}
            case _:
                sys.exit(f"unknown kind of volume: {declared}")
        for item in source.get("items", [{"key": key, "path": key} for key in files]):
            (path / item["path"]).write_bytes(files[item["key"]])
            give_to_group(path / item["path"], source.get("defaultMode", 0o644))
    return path


def host_names():
    for service_name, service in of_kind("Service").items():
        spec = service["spec"]
        if not selects(spec["selector"]):
            continue
        domain = f"{service_name}.{service['metadata']['namespace']}.svc"
        yield domain
        # Members need these names to become ready.
        if service_name == owner["spec"]["serviceName"] and spec["clusterIP"] == "None" and spec["publishNotReadyAddresses"]:
            yield f"{name}.{domain}"


def urls():
    ports = {port["name"]: port["containerPort"] for port in container.get("ports", [])}
    wanted = [value["httpGet"] for key, value in container.items() if key.endswith("Probe")]
    for monitor in of_kind("PodMonitor").values():
        if selects(monitor["spec"]["selector"]["matchLabels"]):
            wanted += monitor["spec"]["podMetricsEndpoints"]
    return [f"{ports[one['port']]}{one.get('path', '/metrics')}\n" for one in wanted]


def bind(source, destination, is_read_only):
    return {"source": str(source), "destination": destination, "options": ["bind", "ro" if is_read_only else "rw"]}


variables = environment()
assert security["capabilities"] == {"drop": ["ALL"]} and security["seccompProfile"] == {"type": "RuntimeDefault"}
config = {
    "ociVersion": "1.0.2",
    "root": {"path": str(directory / "image"), "readonly": security["readOnlyRootFilesystem"]},
    "process": {
        "args": [
            re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], word) for word in container["command"] + container["args"]
        ],
        "env": [f"{key}={value}" for key, value in variables.items()],
        "cwd": "/var/lib/etcd",
        "user": {"uid": security["runAsUser"], "gid": security["runAsGroup"], "additionalGids": [security["fsGroup"]]},
        "capabilities": {},
        "noNewPrivileges": not security["allowPrivilegeEscalation"],
    },
    "mounts": [
        {"source": "proc", "destination": "/proc", "type": "proc"},
        {"source": "tmpfs", "destination": "/dev", "type": "tmpfs", "options": ["mode=755"]},
        {"source": "sysfs", "destination": "/sys", "type": "sysfs", "options": ["ro"]},
        bind(directory / "hosts", "/etc/hosts", True),
        *(bind(volume(one["name"]), one["mountPath"], one.get("readOnly")) for one in container.get("volumeMounts", [])),
    ],
    "linux": {
        # The caller makes the network namespace.
        "namespaces": [{"type": kind} for kind in ["pid", "mount", "ipc"]] + [{"type": "network", "path": "/proc/self/ns/net"}],
        # Of the runtimes' default profile, only the part that matters to Urd.
        "seccomp": {
            "defaultAction": "SCMP_ACT_ALLOW",
            "syscalls": [{"names": ["io_uring_setup", "io_uring_enter", "io_uring_register"], "action": "SCMP_ACT_ERRNO"}],
        },
    },
}
if os.environ.get("SECCOMP"):
    config["linux"]["seccomp"] = json.loads(pathlib.Path(os.environ["SECCOMP"]).read_text())
bundle.mkdir(exist_ok=True)
(bundle / "config.json").write_text(json.dumps(config))
(bundle / "names").write_text(" ".join(host_names()))
(bundle / "urls").write_text("".join(urls()))
