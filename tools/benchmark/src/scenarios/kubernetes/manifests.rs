//! Made-up objects in the forms in which API servers store them: Pods as protobuf, custom resources as JSON.
//!
//! Names, ids, images, environment, times and addresses are drawn; the rest is what all objects of a kind have in common. So
//! they can be compressed about as well as the objects of a real cluster.

use prost::encoding::encode_varint;
use serde_json::{Map, Value, json};
use std::fmt::Write;

use crate::generate::{below, mixed};

/// The magic bytes with which Kubernetes' API servers begin each object that they store as protobuf.
const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
/// The earliest timestamp in generated objects, in seconds of Unix time.
const CREATED: u64 = 1_700_000_000;

const SYLLABLES: [&str; 24] = [
    "ac", "be", "cor", "da", "el", "fin", "ga", "hub", "in", "jo", "ka", "lo", "me", "nor", "or",
    "pay", "qu", "re", "ser", "ti", "un", "ver", "wi", "zen",
];

struct Random {
    seed: u64,
    nth: u64,
}

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.nth += 1;
        below(mixed(self.seed, self.nth), bound)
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
        CREATED + self.below(30_000_000)
    }

    fn address(&mut self) -> String {
        format!("10.{}.{}.{}", self.below(256), self.below(256), self.below(256))
    }

    /// A realistic value of an environment variable.
    fn setting(&mut self) -> String {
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

/// The random properties of one container in a generated Pod or custom resource.
struct Container {
    name: String,
    image: String,
    port: u64,
    settings: Vec<(String, String)>,
    /// Paths at which volumes are mounted.
    mounts: Vec<String>,
}

impl Container {
    fn new(random: &mut Random) -> Container {
        let name = format!("{}-{}", random.word(), random.word());
        let major = random.below(9);
        let minor = random.below(30);
        let image = format!("registry.{}.io/{name}:v{major}.{minor}", random.word());
        let count = random.below(12) + 5;
        let mut setting = |_| {
            let name = format!("{}_{}", random.word(), random.word()).to_uppercase();
            (name, random.setting())
        };
        let settings = (0..count).map(&mut setting).collect();
        let mounts = (0..random.below(4)).map(|_| format!("/etc/{}", random.word())).collect();
        Container { name, image, port: 8000 + random.below(2000), settings, mounts }
    }

    /// The container's managed fields, in the form of `fieldsV1`.
    fn fields(&self) -> Value {
        let probe = json!({
            ".": {}, "f:failureThreshold": {},
            "f:httpGet": {".": {}, "f:path": {}, "f:port": {}, "f:scheme": {}},
            "f:initialDelaySeconds": {}, "f:periodSeconds": {}, "f:successThreshold": {}, "f:timeoutSeconds": {},
        });
        let port = format!("k:{{\"containerPort\":{},\"protocol\":\"TCP\"}}", self.port);
        json!({
            ".": {},
            "f:env": listed("name", self.settings.iter().map(|(name, _)| name), &json!({".": {}, "f:name": {}, "f:value": {}})),
            "f:image": {}, "f:imagePullPolicy": {}, "f:livenessProbe": probe, "f:name": {},
            "f:ports": {".": {}, port: {".": {}, "f:containerPort": {}, "f:name": {}, "f:protocol": {}}},
            "f:readinessProbe": probe,
            "f:resources": {".": {}, "f:limits": {".": {}, "f:memory": {}}, "f:requests": {".": {}, "f:cpu": {}, "f:memory": {}}},
            "f:securityContext": {
                ".": {}, "f:allowPrivilegeEscalation": {}, "f:capabilities": {".": {}, "f:drop": {}},
                "f:readOnlyRootFilesystem": {}, "f:runAsNonRoot": {},
            },
            "f:terminationMessagePath": {}, "f:terminationMessagePolicy": {},
            "f:volumeMounts": listed("mountPath", self.mounts.iter(), &json!({".": {}, "f:mountPath": {}, "f:name": {}, "f:readOnly": {}})),
        })
    }
}

/// The `fieldsV1` of a list whose elements are identified by the field `key`.
fn listed<'a>(key: &str, names: impl Iterator<Item = &'a String>, fields: &Value) -> Value {
    let element = |name| (format!("k:{{\"{key}\":\"{name}\"}}"), fields.clone());
    let list = [(".".to_owned(), json!({}))].into_iter().chain(names.map(element));
    Value::Object(list.collect())
}

fn fields_of(containers: &[Container]) -> Value {
    let key = |container: &Container| format!("k:{{\"name\":\"{}\"}}", container.name);
    let fields = containers.iter().map(|it| (key(it), it.fields())).collect::<Map<_, _>>();
    json!({
        "f:metadata": {"f:labels": {".": {}, "f:app": {}, "f:pod-template-hash": {}}},
        "f:spec": {"f:containers": fields, "f:dnsPolicy": {}, "f:restartPolicy": {}, "f:schedulerName": {}},
    })
}

/// Generates a Pod (even `number`) or a custom resource (odd) of at least `bytes_min` bytes. Equal arguments give equal bytes.
pub(super) fn object(seed: u64, number: u64, bytes_min: usize) -> Vec<u8> {
    let make = if number.is_multiple_of(2) { pod } else { custom_resource };
    let mut containers = bytes_min as u64 / 4096 + 1;
    loop {
        let object = make(&mut Random { seed: mixed(seed, number), nth: 0 }, containers);
        if object.len() >= bytes_min {
            return object;
        }
        containers += 1;
    }
}

fn custom_resource(random: &mut Random, containers: u64) -> Vec<u8> {
    let name = random.word();
    let uid = random.uid();
    let containers: Vec<_> = (0..containers).map(|_| Container::new(random)).collect();
    let time = |random: &mut Random| format!("{}", random.time());
    let parts = containers.iter().map(|it| {
        let env = it.settings.iter().map(|(name, value)| json!({"name": name, "value": value}));
        let probe = json!({
            "failureThreshold": 3, "httpGet": {"path": "/healthz", "port": it.port, "scheme": "HTTP"},
            "initialDelaySeconds": 5, "periodSeconds": 10, "successThreshold": 1, "timeoutSeconds": 1,
        });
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
    let parts: Vec<_> = parts.collect();
    let conditions = ["Available", "Progressing", "Degraded"].map(|kind| {
        json!({"lastTransitionTime": time(random), "message": random.sentence(), "reason": "AsExpected", "status": "True", "type": kind})
    });
    let object = json!({
        "apiVersion": "benchmark.example/v1",
        "kind": "Workload",
        "metadata": {
            "creationTimestamp": time(random), "generation": random.below(100), "labels": {"app": name},
            "managedFields": [{
                "apiVersion": "benchmark.example/v1", "fieldsType": "FieldsV1", "fieldsV1": fields_of(&containers),
                "manager": "workload-controller", "operation": "Update", "time": time(random),
            }],
            "name": name, "namespace": random.word(), "uid": uid,
        },
        "spec": {"template": {"containers": parts}},
        "status": {"conditions": conditions, "podIP": random.address()},
    });
    object.to_string().into_bytes()
}

/// A builder that encodes a protobuf message field by field.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn bytes(mut self, field: u64, bytes: &[u8]) -> Message {
        encode_varint(field << 3 | 2, &mut self.0);
        encode_varint(bytes.len() as u64, &mut self.0);
        self.0.extend_from_slice(bytes);
        self
    }

    fn text(self, field: u64, text: &str) -> Message {
        self.bytes(field, text.as_bytes())
    }

    fn message(self, field: u64, message: Message) -> Message {
        self.bytes(field, &message.0)
    }

    fn number(mut self, field: u64, number: u64) -> Message {
        encode_varint(field << 3, &mut self.0);
        encode_varint(number, &mut self.0);
        self
    }

    fn time(self, field: u64, seconds: u64) -> Message {
        self.message(field, Message::default().number(1, seconds).number(2, 0))
    }

    fn entry(self, field: u64, key: &str, value: &str) -> Message {
        self.message(field, Message::default().text(1, key).text(2, value))
    }
}

/// A random Pod in protobuf, as an API server stores it. The field numbers are those of `k8s.io.api.core.v1.Pod`.
fn pod(random: &mut Random, containers: u64) -> Vec<u8> {
    let containers: Vec<_> = (0..containers).map(|_| Container::new(random)).collect();
    let pod = Message::default()
        .message(1, metadata(random, &containers))
        .message(2, spec(random, &containers))
        .message(3, status(random, &containers));
    let kind = Message::default().text(1, "v1").text(2, "Pod");
    let stored = Message::default().message(1, kind).message(2, pod).text(3, "").text(4, "");
    [PROTOBUF_PREFIX, &stored.0].concat()
}

fn metadata(random: &mut Random, containers: &[Container]) -> Message {
    let app = random.word();
    let hash = random.hex(10);
    let created = random.time();
    let owner = Message::default().text(1, "ReplicaSet").text(3, &format!("{app}-{hash}"));
    let owner = owner.text(4, &random.uid()).text(5, "apps/v1").number(6, 1).number(7, 1);
    let managed = |manager: &str, fields: &str| {
        let entry = Message::default().text(1, manager).text(2, "Update").text(3, "v1");
        entry.time(4, created).text(6, "FieldsV1").message(7, Message::default().text(1, fields))
    };
    let mut status = String::from("{\"f:status\":{\"f:conditions\":{");
    for kind in ["ContainersReady", "Initialized", "Ready"] {
        let fields = "{\".\":{},\"f:lastProbeTime\":{},\"f:lastTransitionTime\":{},\"f:status\":{},\"f:type\":{}},";
        write!(status, "\"k:{{\\\"type\\\":\\\"{kind}\\\"}}\":{fields}")
            .expect("a String takes any text");
    }
    status.push_str("},\"f:containerStatuses\":{},\"f:hostIP\":{},\"f:phase\":{},\"f:podIP\":{},\"f:startTime\":{}}}");
    Message::default()
        .text(1, &format!("{app}-{hash}-{}", random.hex(5)))
        .text(2, &format!("{app}-{hash}-"))
        .text(3, &random.word())
        .text(5, &random.uid())
        .time(8, created)
        .entry(11, "app", &app)
        .entry(11, "pod-template-hash", &hash)
        .message(13, owner)
        .message(17, managed("kube-controller-manager", &fields_of(containers).to_string()))
        .message(17, managed("kubelet", &status))
}

fn spec(random: &mut Random, containers: &[Container]) -> Message {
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

fn container_spec(container: &Container, volume: &str) -> Message {
    let text = |text| Message::default().text(1, text);
    let port = text("http").number(2, 0).number(3, container.port).text(4, "TCP").text(5, "");
    let mut part = text(&container.name).text(2, &container.image).message(6, port);
    for (name, value) in &container.settings {
        part = part.entry(7, name, value);
    }
    let quantity = |part: Message, field, name, amount| {
        part.message(field, text(name).message(2, text(amount)))
    };
    let resources = quantity(Message::default(), 1, "memory", "512Mi");
    let resources = quantity(quantity(resources, 2, "cpu", "100m"), 2, "memory", "128Mi");
    part = part.message(8, resources);
    for path in &container.mounts {
        part = part.message(9, text(&path[5..]).number(2, 1).text(3, path).text(4, ""));
    }
    let mount = text(volume).number(2, 1).text(3, "/var/run/secrets/kubernetes.io/serviceaccount");
    part = part.message(9, mount.text(4, ""));
    for field in [10, 11] {
        let port = Message::default().number(1, 0).number(2, container.port).text(3, "");
        let get = text("/healthz").message(2, port).text(3, "").text(4, "HTTP");
        let probe = Message::default().message(1, Message::default().message(2, get));
        let probe = probe.number(2, 5).number(3, 1).number(4, 10).number(5, 1).number(6, 3);
        part = part.message(field, probe);
    }
    let capabilities = Message::default().text(2, "ALL");
    let security =
        Message::default().message(1, capabilities).number(5, 1).number(6, 1).number(7, 0);
    part.text(13, "/dev/termination-log")
        .text(14, "IfNotPresent")
        .message(15, security)
        .text(20, "File")
}

fn status(random: &mut Random, containers: &[Container]) -> Message {
    let mut status = Message::default().text(1, "Running");
    for kind in ["Initialized", "Ready", "ContainersReady", "PodScheduled"] {
        let condition = Message::default().text(1, kind).text(2, "True").time(4, random.time());
        status = status.message(2, condition);
    }
    status = status.text(5, &random.address()).text(6, &random.address()).time(7, random.time());
    for container in containers {
        let running = Message::default().message(2, Message::default().time(1, random.time()));
        let part = Message::default().text(1, &container.name).message(2, running).number(4, 1);
        let digest = format!("{}@sha256:{}", container.image, random.hex(64));
        let part = part.number(5, random.below(9)).text(6, &container.image).text(7, &digest);
        status = status.message(8, part.text(8, &format!("containerd://{}", random.hex(64))));
    }
    status.text(9, "Burstable")
}
