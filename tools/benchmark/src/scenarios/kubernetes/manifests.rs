//! Made-up objects in the forms in which API servers store them: Pods as protobuf, custom resources
//! as JSON.
//!
//! Names, ids, images, environment, times and addresses are drawn; the rest is what all objects of
//! a kind have in common. So they can be compressed about as well as the objects of a real cluster.

use prost::encoding::encode_varint;
use serde_json::{Map, Value, json};
use std::fmt::Write;

use crate::generate::{scale_below, seeded_random};

/// The magic bytes with which Kubernetes' API servers begin each object that they store as
/// protobuf.
const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
const EARLIEST_UNIX_SECONDS: u64 = 1_700_000_000;

const SYLLABLES: [&str; 24] = [
    "ac", "be", "cor", "da", "el", "fin", "ga", "hub", "in", "jo", "ka", "lo", "me", "nor", "or",
    "pay", "qu", "re", "ser", "ti", "un", "ver", "wi", "zen",
];

struct Random {
    seed: u64,
    draws: u64,
}

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.draws += 1;
        scale_below(seeded_random(self.seed, self.draws), bound)
    }

    fn letters(&mut self, count: usize, alphabet: &[u8]) -> String {
        let mut letter = |_| char::from(alphabet[self.below(alphabet.len() as u64) as usize]);
        (0..count).map(&mut letter).collect()
    }

    fn hex(&mut self, count: usize) -> String {
        self.letters(count, b"0123456789abcdef")
    }

    fn word(&mut self) -> String {
        (0..self.below(3) + 2).map(|_| SYLLABLES[self.below(24) as usize]).collect()
    }

    fn sentence(&mut self) -> String {
        let words = self.below(24) + 10;
        (0..words).map(|_| self.word()).collect::<Vec<_>>().join(" ")
    }

    fn uid(&mut self) -> String {
        [8, 4, 4, 4, 12].map(|count| self.hex(count)).join("-")
    }

    fn time(&mut self) -> u64 {
        EARLIEST_UNIX_SECONDS + self.below(30_000_000)
    }

    fn ip_address(&mut self) -> String {
        format!("10.{}.{}.{}", self.below(256), self.below(256), self.below(256))
    }

    /// A realistic value of an environment variable.
    fn env_value(&mut self) -> String {
        match self.below(6) {
            0 => format!(
                "http://{}.{}.svc.cluster.local:{}",
                self.word(),
                self.word(),
                self.below(65_536)
            ),
            1 => self.below(100_000).to_string(),
            2 => ["true", "false", "info", "debug"][self.below(4) as usize].to_owned(),
            3 => format!("{}ms", 100 * self.below(600)),
            4 => format!("/var/lib/{}/{}", self.word(), self.word()),
            _ => {
                self.letters(24, b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789")
            }
        }
    }
}

struct Container {
    name: String,
    image: String,
    port: u64,
    env: Vec<(String, String)>,
    /// Paths at which volumes are mounted.
    mounts: Vec<String>,
}

impl Container {
    fn new(random: &mut Random) -> Container {
        let name = format!("{}-{}", random.word(), random.word());
        let major = random.below(9);
        let minor = random.below(30);
        let image = format!("registry.{}.io/{name}:v{major}.{minor}", random.word());
        let env_count = random.below(12) + 5;
        let mut env_variable = |_| {
            let name = format!("{}_{}", random.word(), random.word()).to_uppercase();
            (name, random.env_value())
        };
        let env = (0..env_count).map(&mut env_variable).collect();
        let mounts = (0..random.below(4)).map(|_| format!("/etc/{}", random.word())).collect();
        Container { name, image, port: 8000 + random.below(2000), env, mounts }
    }

    /// The container's entry in Kubernetes' `managedFields`, in the form of `fieldsV1`: "f:" names
    /// a field, "k:" the key of a list's element, and "." the enclosing element itself.
    fn managed_fields(&self) -> Value {
        let probe = json!({
            ".": {}, "f:failureThreshold": {},
            "f:httpGet": {".": {}, "f:path": {}, "f:port": {}, "f:scheme": {}},
            "f:initialDelaySeconds": {}, "f:periodSeconds": {}, "f:successThreshold": {}, "f:timeoutSeconds": {},
        });
        let port = format!("k:{{\"containerPort\":{},\"protocol\":\"TCP\"}}", self.port);
        json!({
            ".": {},
            "f:env": managed_list_fields("name", self.env.iter().map(|(name, _)| name), &json!({".": {}, "f:name": {}, "f:value": {}})),
            "f:image": {}, "f:imagePullPolicy": {}, "f:livenessProbe": probe, "f:name": {},
            "f:ports": {".": {}, port: {".": {}, "f:containerPort": {}, "f:name": {}, "f:protocol": {}}},
            "f:readinessProbe": probe,
            "f:resources": {".": {}, "f:limits": {".": {}, "f:memory": {}}, "f:requests": {".": {}, "f:cpu": {}, "f:memory": {}}},
            "f:securityContext": {
                ".": {}, "f:allowPrivilegeEscalation": {}, "f:capabilities": {".": {}, "f:drop": {}},
                "f:readOnlyRootFilesystem": {}, "f:runAsNonRoot": {},
            },
            "f:terminationMessagePath": {}, "f:terminationMessagePolicy": {},
            "f:volumeMounts": managed_list_fields("mountPath", self.mounts.iter(), &json!({".": {}, "f:mountPath": {}, "f:name": {}, "f:readOnly": {}})),
        })
    }
}

/// Kubernetes' `managedFields` (`fieldsV1`) of a list. Each of `names` is an element's value of the
/// field `key`, and all elements have the same `fields`.
fn managed_list_fields<'a>(
    key: &str,
    names: impl Iterator<Item = &'a String>,
    fields: &Value,
) -> Value {
    let element = |name| (format!("k:{{\"{key}\":\"{name}\"}}"), fields.clone());
    let list = [(".".to_owned(), json!({}))].into_iter().chain(names.map(element));
    Value::Object(list.collect())
}

/// Kubernetes' `managedFields` (`fieldsV1`) of the labels and the spec of an object with these
/// `containers`.
fn managed_fields_of(containers: &[Container]) -> Value {
    let key = |container: &Container| format!("k:{{\"name\":\"{}\"}}", container.name);
    let fields = containers
        .iter()
        .map(|container| (key(container), container.managed_fields()))
        .collect::<Map<_, _>>();
    json!({
        "f:metadata": {"f:labels": {".": {}, "f:app": {}, "f:pod-template-hash": {}}},
        "f:spec": {"f:containers": fields, "f:dnsPolicy": {}, "f:restartPolicy": {}, "f:schedulerName": {}},
    })
}

/// Generates a Pod (even `number`) or a custom resource (odd) of at least `bytes_min` bytes. Equal
/// arguments give equal bytes.
pub(super) fn object(seed: u64, number: u64, bytes_min: usize) -> Vec<u8> {
    let make = if number.is_multiple_of(2) { pod } else { custom_resource };
    // Begin with one container for each 4 KiB, and add more until the object is large enough.
    let mut container_count = bytes_min as u64 / 4096 + 1;
    loop {
        let object =
            make(&mut Random { seed: seeded_random(seed, number), draws: 0 }, container_count);
        if object.len() >= bytes_min {
            return object;
        }
        container_count += 1;
    }
}

/// A random custom resource in JSON, as an API server stores it.
fn custom_resource(random: &mut Random, container_count: u64) -> Vec<u8> {
    let name = random.word();
    let uid = random.uid();
    let containers: Vec<_> = (0..container_count).map(|_| Container::new(random)).collect();
    let time = |random: &mut Random| format!("{}", random.time());
    let container_specs = containers.iter().map(|it| {
        let env = it.env.iter().map(|(name, value)| json!({"name": name, "value": value}));
        let probe = json!({
            "failureThreshold": 3, "httpGet": {"path": "/healthz", "port": it.port, "scheme": "HTTP"},
            "initialDelaySeconds": 5, "periodSeconds": 10, "successThreshold": 1, "timeoutSeconds": 1,
        });
        // A mount's name is its path without "/etc/".
        let mounts = it.mounts.iter().map(|path| json!({"mountPath": path, "name": path[5..], "readOnly": true}));
        json!({
            "description": random.sentence(), "env": env.collect::<Vec<_>>(), "image": it.image, "imagePullPolicy": "IfNotPresent", "livenessProbe": probe,
            "name": it.name, "ports": [{"containerPort": it.port, "name": "http", "protocol": "TCP"}], "readinessProbe": probe,
            "resources": {"limits": {"memory": "512Mi"}, "requests": {"cpu": "100m", "memory": "128Mi"}},
            "securityContext": {
                "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}, "readOnlyRootFilesystem": true,
                "runAsNonRoot": true,
            },
            "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
            "volumeMounts": mounts.collect::<Vec<_>>(),
        })
    });
    let container_specs: Vec<_> = container_specs.collect();
    let conditions = ["Available", "Progressing", "Degraded"].map(|kind| {
        json!({"lastTransitionTime": time(random), "message": random.sentence(), "reason": "AsExpected", "status": "True", "type": kind})
    });
    let object = json!({
        "apiVersion": "benchmark.example/v1",
        "kind": "Workload",
        "metadata": {
            "creationTimestamp": time(random), "generation": random.below(100), "labels": {"app": name},
            "managedFields": [{
                "apiVersion": "benchmark.example/v1", "fieldsType": "FieldsV1", "fieldsV1": managed_fields_of(&containers),
                "manager": "workload-controller", "operation": "Update", "time": time(random),
            }],
            "name": name, "namespace": random.word(), "uid": uid,
        },
        "spec": {"template": {"containers": container_specs}},
        "status": {"conditions": conditions, "podIP": random.ip_address()},
    });
    object.to_string().into_bytes()
}

/// A builder that encodes a protobuf message field by field.
#[derive(Default)]
struct Message {
    encoded: Vec<u8>,
}

impl Message {
    /// Appends a length-delimited protobuf field (wire type 2) with the number `field`.
    fn bytes(mut self, field: u64, bytes: &[u8]) -> Message {
        encode_varint(field << 3 | 2, &mut self.encoded);
        encode_varint(bytes.len() as u64, &mut self.encoded);
        self.encoded.extend_from_slice(bytes);
        self
    }

    fn text(self, field: u64, text: &str) -> Message {
        self.bytes(field, text.as_bytes())
    }

    fn message(self, field: u64, message: Message) -> Message {
        self.bytes(field, &message.encoded)
    }

    /// Appends a varint protobuf field (wire type 0) with the number `field`.
    fn number(mut self, field: u64, number: u64) -> Message {
        encode_varint(field << 3, &mut self.encoded);
        encode_varint(number, &mut self.encoded);
        self
    }

    /// Appends a Kubernetes `Time`: seconds and nanoseconds.
    fn time(self, field: u64, seconds: u64) -> Message {
        self.message(field, Message::default().number(1, seconds).number(2, 0))
    }

    /// Appends a message of two strings, such as an entry of a map.
    fn entry(self, field: u64, key: &str, value: &str) -> Message {
        self.message(field, Message::default().text(1, key).text(2, value))
    }
}

/// A random Pod in protobuf, as an API server stores it. The field numbers are those of
/// `k8s.io.api.core.v1.Pod`.
fn pod(random: &mut Random, container_count: u64) -> Vec<u8> {
    let containers: Vec<_> = (0..container_count).map(|_| Container::new(random)).collect();
    let pod = Message::default()
        .message(1, pod_metadata(random, &containers))
        .message(2, pod_spec(random, &containers))
        .message(3, pod_status(random, &containers));
    let type_meta = Message::default().text(1, "v1").text(2, "Pod");
    // Kubernetes' `runtime.Unknown`: 1 typeMeta, 2 the object, 3 contentEncoding, 4 contentType.
    let envelope = Message::default().message(1, type_meta).message(2, pod).text(3, "").text(4, "");
    [PROTOBUF_PREFIX, &envelope.encoded].concat()
}

/// The `ObjectMeta` of a random Pod of a ReplicaSet, in protobuf. The numbers are Kubernetes' field
/// numbers.
fn pod_metadata(random: &mut Random, containers: &[Container]) -> Message {
    let app = random.word();
    let template_hash = random.hex(10);
    let created = random.time();
    // OwnerReference: 1 kind, 3 name, 4 uid, 5 apiVersion, 6 controller, 7 blockOwnerDeletion.
    let owner = Message::default().text(1, "ReplicaSet").text(3, &format!("{app}-{template_hash}"));
    let owner = owner.text(4, &random.uid()).text(5, "apps/v1").number(6, 1).number(7, 1);
    // ManagedFieldsEntry: 1 manager, 2 operation, 3 apiVersion, 4 time, 6 fieldsType, 7 fieldsV1.
    let managed_fields_entry = |manager: &str, fields: &str| {
        let entry = Message::default().text(1, manager).text(2, "Update").text(3, "v1");
        entry.time(4, created).text(6, "FieldsV1").message(7, Message::default().text(1, fields))
    };
    // The fields that the kubelet manages, as JSON.
    let mut status_fields = String::from("{\"f:status\":{\"f:conditions\":{");
    for kind in ["ContainersReady", "Initialized", "Ready"] {
        let fields = "{\".\":{},\"f:lastProbeTime\":{},\"f:lastTransitionTime\":{},\"f:status\":{},\"f:type\":{}},";
        write!(status_fields, "\"k:{{\\\"type\\\":\\\"{kind}\\\"}}\":{fields}")
            .expect("a String takes any text");
    }
    status_fields.push_str("},\"f:containerStatuses\":{},\"f:hostIP\":{},\"f:phase\":{},\"f:podIP\":{},\"f:startTime\":{}}}");
    // 1 name, 2 generateName, 3 namespace, 5 uid, 8 creationTimestamp, 11 labels, 13
    // ownerReferences, 17 managedFields.
    Message::default()
        .text(1, &format!("{app}-{template_hash}-{}", random.hex(5)))
        .text(2, &format!("{app}-{template_hash}-"))
        .text(3, &random.word())
        .text(5, &random.uid())
        .time(8, created)
        .entry(11, "app", &app)
        .entry(11, "pod-template-hash", &template_hash)
        .message(13, owner)
        .message(
            17,
            managed_fields_entry(
                "kube-controller-manager",
                &managed_fields_of(containers).to_string(),
            ),
        )
        .message(17, managed_fields_entry("kubelet", &status_fields))
}

/// A random `PodSpec` in protobuf. Its fields: 1 volumes, 2 containers, 3 restartPolicy, 4
/// terminationGracePeriodSeconds, 6 dnsPolicy, 8 serviceAccountName, 10 nodeName.
fn pod_spec(random: &mut Random, containers: &[Container]) -> Message {
    let volume = format!("kube-api-access-{}", random.hex(5));
    let mut spec = Message::default().message(1, Message::default().text(1, &volume));
    for container in containers {
        spec = spec.message(2, container_spec(container, &volume));
    }
    spec.text(3, "Always")
        .number(4, 30)
        .text(6, "ClusterFirst")
        .text(8, "default")
        .text(10, &random.word())
}

/// A Pod's `Container` in protobuf, which mounts the service account's `volume`. Its fields: 1
/// name, 2 image, 6 ports, 7 env, 8 resources, 9 volumeMounts, 10 livenessProbe, 11 readinessProbe,
/// 13 terminationMessagePath, 14 imagePullPolicy, 15 securityContext, 20 terminationMessagePolicy.
fn container_spec(container: &Container, volume: &str) -> Message {
    let message_with = |text| Message::default().text(1, text);
    // ContainerPort: 1 name, 2 hostPort, 3 containerPort, 4 protocol, 5 hostIP.
    let port =
        message_with("http").number(2, 0).number(3, container.port).text(4, "TCP").text(5, "");
    let mut spec = message_with(&container.name).text(2, &container.image).message(6, port);
    for (name, value) in &container.env {
        spec = spec.entry(7, name, value);
    }
    let add_quantity = |resources: Message, field, name, amount| {
        resources.message(field, message_with(name).message(2, message_with(amount)))
    };
    // ResourceRequirements: 1 limits, 2 requests.
    let resources = add_quantity(Message::default(), 1, "memory", "512Mi");
    let resources = add_quantity(add_quantity(resources, 2, "cpu", "100m"), 2, "memory", "128Mi");
    spec = spec.message(8, resources);
    // VolumeMount: 1 name (the path without "/etc/"), 2 readOnly, 3 mountPath, 4 subPath.
    for path in &container.mounts {
        spec = spec.message(9, message_with(&path[5..]).number(2, 1).text(3, path).text(4, ""));
    }
    let mount =
        message_with(volume).number(2, 1).text(3, "/var/run/secrets/kubernetes.io/serviceaccount");
    spec = spec.message(9, mount.text(4, ""));
    for field in [10, 11] {
        // HTTPGetAction: 1 path, 2 port (an IntOrString), 3 host, 4 scheme.
        let port = Message::default().number(1, 0).number(2, container.port).text(3, "");
        let get = message_with("/healthz").message(2, port).text(3, "").text(4, "HTTP");
        // Probe: 1 handler, 2 initialDelaySeconds, 3 timeoutSeconds, 4 periodSeconds, 5
        // successThreshold, 6 failureThreshold.
        let probe = Message::default().message(1, Message::default().message(2, get));
        let probe = probe.number(2, 5).number(3, 1).number(4, 10).number(5, 1).number(6, 3);
        spec = spec.message(field, probe);
    }
    // SecurityContext: 1 capabilities (2 drop), 5 runAsNonRoot, 6 readOnlyRootFilesystem, 7
    // allowPrivilegeEscalation.
    let capabilities = Message::default().text(2, "ALL");
    let security =
        Message::default().message(1, capabilities).number(5, 1).number(6, 1).number(7, 0);
    spec.text(13, "/dev/termination-log")
        .text(14, "IfNotPresent")
        .message(15, security)
        .text(20, "File")
}

/// The `PodStatus` of a running Pod in protobuf. Its fields: 1 phase, 2 conditions, 5 hostIP, 6
/// podIP, 7 startTime, 8 containerStatuses, 9 qosClass.
fn pod_status(random: &mut Random, containers: &[Container]) -> Message {
    let mut status = Message::default().text(1, "Running");
    for kind in ["Initialized", "Ready", "ContainersReady", "PodScheduled"] {
        // PodCondition: 1 type, 2 status, 4 lastTransitionTime.
        let condition = Message::default().text(1, kind).text(2, "True").time(4, random.time());
        status = status.message(2, condition);
    }
    status =
        status.text(5, &random.ip_address()).text(6, &random.ip_address()).time(7, random.time());
    for container in containers {
        // ContainerStatus: 1 name, 2 state, 4 ready, 5 restartCount, 6 image, 7 imageID, 8
        // containerID.
        let running = Message::default().message(2, Message::default().time(1, random.time()));
        let container_status =
            Message::default().text(1, &container.name).message(2, running).number(4, 1);
        let digest = format!("{}@sha256:{}", container.image, random.hex(64));
        let container_status =
            container_status.number(5, random.below(9)).text(6, &container.image).text(7, &digest);
        status = status
            .message(8, container_status.text(8, &format!("containerd://{}", random.hex(64))));
    }
    status.text(9, "Burstable")
}
