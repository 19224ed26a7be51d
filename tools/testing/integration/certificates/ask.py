"""Tries the rows of `shapes.py`, and prints those with another verdict than the table has.

    ask.py urd  PATH/urd  PATH/urdctl
    ask.py etcd PATH/etcd PATH/etcdctl      # checks the table itself

Servers listen on free ports of 127.0.0.1.
"""

import contextlib
import itertools
import os
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import time

PATIENCE = 60
VERSIONS = [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]
# Such as UnknownIssuer. The names of X.509 and Go that error texts may have begin with a small letter.
TYPE_NAME = re.compile(r"\b[A-Z][a-z]+[A-Z]\w+")
side, server, client = sys.argv[1], os.path.abspath(sys.argv[2]), os.path.abspath(sys.argv[3])
sys.dont_write_bytecode = True
directory = tempfile.TemporaryDirectory()
os.chdir(directory.name)

import shapes
from forge import write

faults = []


def judge(group, row, is_accepted, error=None):
    """`error` returns what the program has printed about this row."""
    expected = row["etcd"] if side == "etcd" or row.get("urd") is None else row["urd"]
    if is_accepted != expected:
        faults.append(f"{group}, {row['what']}: {'accepted' if is_accepted else 'refused'} {error() if error and expected else ''}")
    elif side == "urd" and error and not is_accepted:
        text = error()
        if (row.get("says") or "") not in text or TYPE_NAME.search(text):
            faults.append(f"{group}, {row['what']}: the error is {text!r}")


def context(protocol, shape):
    """Shows any certificate, and checks none."""
    chain = shape if isinstance(shape, list) else shape.chain()[:-1]
    made = ssl.SSLContext(protocol)
    made.check_hostname, made.verify_mode = False, ssl.CERT_NONE
    made.set_ciphers("DEFAULT:@SECLEVEL=0")
    made.load_cert_chain(write("".join(certificate.pem for certificate in chain)), chain[0].key.file)
    return made


def is_served(port, made, **options):
    """In TLS 1.3 a client learns of a refusal only when it reads. Returns the session, or None."""
    try:
        with socket.create_connection(("127.0.0.1", port), PATIENCE) as plain, made.wrap_socket(plain, **options) as stream:
            stream.sendall(b"GET /version HTTP/1.0\r\n\r\n")
            if b" 200 " in stream.recv(100) and ("session" not in options or stream.session_reused):
                return stream.session
    except (ssl.SSLError, ConnectionError):
        pass
    return None


class Log:
    def __init__(self, path):
        self.path = path

    def text(self):
        with open(self.path, encoding="utf-8", errors="replace") as file:
            return file.read()

    def refusal(self, port, made, expected):
        """Repeats a refused handshake until its reason is logged, since a member logs only a few in each second."""
        end, before = time.time() + PATIENCE, len(self.text())
        for attempt in itertools.count():
            if attempt % 25 == 0:
                is_served(port, made)
            time.sleep(0.01)
            found = " ".join(re.findall(r'rejected connection on client endpoint.*"error":"(.*)"', self.text()[before:]))
            found = found.replace('\\"', '"')
            if expected in found or time.time() > end:
                return found[-500:]


@contextlib.contextmanager
def member(*flags):
    """Yields the client port, the peer port and the log."""
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as two:
        ports = [one.getsockname()[1], two.getsockname()[1]]
    clients, peers = (f"https://127.0.0.1:{port}" for port in ports)
    files = {"cert-file": write(shapes.SERVER.pem), "key-file": shapes.SERVER.key.file, "trusted-ca-file": TRUSTED}
    log = Log(write(""))
    with open(log.path, "w") as output:
        process = subprocess.Popen([
            server, "--name=m", f"--data-dir={log.path}.data", f"--listen-client-urls={clients}", f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={peers}", f"--initial-advertise-peer-urls={peers}", f"--initial-cluster=m={peers}",
            "--heartbeat-interval=20", "--election-timeout=200", "--peer-skip-client-san-verification", *flags,
            *(f"--{prefix}{flag}={path}" for flag, path in files.items() for prefix in ["", "peer-"]),
        ], stderr=output)
    try:
        end, plain = time.time() + PATIENCE, context(ssl.PROTOCOL_TLS_CLIENT, shapes.PLAIN)
        while not is_served(ports[0], plain):
            if process.poll() is not None or time.time() > end:
                sys.exit(f"the server does not start: {log.text()[-500:]}")
            time.sleep(0.05)
        yield *ports, log
    finally:
        process.kill()
        process.wait()


def try_clients(group, rows, port, log=None):
    for row in rows:
        made = context(ssl.PROTOCOL_TLS_CLIENT, row["shape"])
        for version in VERSIONS:
            made.maximum_version = version
            error = (lambda: log.refusal(port, made, row["says"])) if log and row.get("says") and version == VERSIONS[0] else None
            judge(f"{group} with {version.name}", row, bool(is_served(port, made)), error)


def try_server_names(port):
    for version in VERSIONS:
        made = context(ssl.PROTOCOL_TLS_CLIENT, shapes.PLAIN)
        made.maximum_version = version
        for row in shapes.server_names():
            session = is_served(port, made, server_hostname=row["shape"])
            judge(f"server name with {version.name}", row, bool(session))
        if side == "urd" and not (session and is_served(port, made, server_hostname=row["shape"], session=session)):
            faults.append(f"a session of {version.name} with an invalid server name is not resumed")
    # Neither server has X448, so the client must send its ClientHello again. That one is split into several records.
    options = ["-servername", "a.example:1", "-groups", "X448:P-256", "-max_send_frag", "512", "-alpn", "http/1.1" + ",x" * 400]
    printed = subprocess.run(
        ["openssl", "s_client", "-quiet", "-connect", f"127.0.0.1:{port}", "-cert", write(shapes.PLAIN.pem), "-key", shapes.PLAIN.key.file, *options],
        input=b"GET /version HTTP/1.0\r\n\r\n", capture_output=True, timeout=PATIENCE).stdout
    judge("server name", shapes.row(True, "a second ClientHello in pieces", None), b"etcdserver" in printed)


def try_server(row):
    """urdctl prints the reason of a refusal only when its time is up. On a busy machine, a short time may end too early."""
    for seconds in [0.3, 3, 30] if row.get("says") and side == "urd" else [None]:
        is_accepted, error = run_client(row, seconds)
        if is_accepted or (row.get("says") or "") in error:
            break
    judge("server", row, is_accepted, lambda: error)


def run_client(row, seconds):
    """The client has accepted the server if it sends something after the handshake. Without `seconds` it is killed then."""
    files = {flag: write(text) for flag, text in row["files"].items()} if "files" in row else {"cacert": TRUSTED}
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}
    if variables := row.get("variables"):
        folders = [tempfile.mkdtemp(dir=".") for _ in variables["SSL_CERT_DIR"]]
        for folder, text in zip(folders, variables["SSL_CERT_DIR"]):
            os.symlink(os.path.abspath(write(text)), f"{folder}/any name")
        environment.update(SSL_CERT_FILE=write(variables["SSL_CERT_FILE"]), SSL_CERT_DIR=":".join(["missing", *folders]))
    made = context(ssl.PROTOCOL_TLS_SERVER, row["shape"])
    made.set_alpn_protocols(["h2"])
    is_accepted = False
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(0.01)
        command = [client, f"--endpoints=https://127.0.0.1:{listener.getsockname()[1]}"]
        command += [f"--{flag}-timeout={seconds or PATIENCE}s" for flag in ["dial", "command"]]
        command += [f"--{flag}={path}" for flag, path in files.items()]
        process = subprocess.Popen([*command, "get", "a"], env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        while process.poll() is None:
            try:
                plain, _ = listener.accept()
                plain.settimeout(PATIENCE)
                with plain, made.wrap_socket(plain, server_side=True) as stream:
                    is_accepted = bool(stream.recv(1))
            except TimeoutError:
                continue
            except (ssl.SSLError, ConnectionError):
                pass
            if is_accepted or not seconds:
                process.kill()
                break
        return is_accepted, process.communicate()[1]


clients, servers = list(shapes.clients()), list(shapes.servers())
TRUSTED = write("".join(certificate.pem for certificate in shapes.TRUSTED))
with member(f"--peer-cert-allowed-hostname={shapes.ALLOWED_HOSTS}") as (client_port, peer_port, log):
    try_clients("client", clients, client_port, log if side == "urd" else None)
    try_server_names(client_port)
    try_clients("host of a peer", shapes.hosts(), peer_port)
    if side == "urd" and (found := TYPE_NAME.search(" ".join(re.findall(r"rejected connection.*", log.text())))):
        faults.append(f"the log has the name of a type: {found[0]}")
with member(f"--peer-cert-allowed-cn={shapes.ALLOWED_COMMON_NAME}") as (_, peer_port, _):
    try_clients("common name of a peer", shapes.common_names(), peer_port)
for row in servers:
    try_server(row)
sys.exit("\n".join(faults) or 0)
