"""Shows certificates as an S3 server, and prints those that urdutl or curl judge unlike the table.

    bucket.py PATH/urdutl

The servers listen on 127.0.0.1. The name b.localhost must lead there.
"""

import os
import socket
import ssl
import subprocess
import sys
import tempfile

urdutl = os.path.abspath(sys.argv[1])
sys.dont_write_bytecode = True
directory = tempfile.TemporaryDirectory()
os.chdir(directory.name)

from forge import Certificate, basic, constraints, date, integer, key, key_usage, names, purposes, write

HOST = "b.localhost"
HERE = names(f"DNS:{HOST}")


def root(*extensions, **options):
    return Certificate(None, *extensions, own=key(use="root"), **options)


CA = root(basic(True))
BETWEEN = Certificate(CA, basic(True), own=key(use="between"))
NARROW = root(basic(True), constraints(["DNS:other.example"]))
OWN = Certificate(None, basic(True), HERE)
PINNED = Certificate(CA, HERE)

# The verdict, a description, the server's certificate, and the trusted one if that is not the root of its chain.
ROWS = [
    (True, "issued by a CA", PINNED),
    (True, "self-signed with CA:TRUE", OWN),
    (True, "self-signed with only a common name", Certificate(None, basic(True), name=HOST)),
    (True, "issued with CA:TRUE", Certificate(CA, basic(True), HERE)),
    (True, "version 1", Certificate(CA, name=HOST, version=1)),
    (True, "a negative serial number", Certificate(CA, HERE, serial=integer(-5))),
    (True, "a CA without basic constraints", Certificate(root(key_usage(5)), HERE)),
    (True, "a trusted intermediate", Certificate(BETWEEN, HERE), BETWEEN),
    (True, "trusted itself, without its CA", PINNED, PINNED),
    (False, "another self-signed one", OWN, CA),
    (False, "another host", Certificate(None, basic(True), names("DNS:other.example"))),
    (False, "the common name beside another host", Certificate(CA, names("DNS:other.example"), name=HOST)),
    (False, "a common name that the CA may not issue", Certificate(NARROW, name=HOST)),
    (False, "trusted itself, but expired", Certificate(None, basic(True), HERE, end=date(-1))),
    (False, "for clients", Certificate(CA, HERE, purposes("client"))),
]


def request_of(command, certificate, version, variables):
    """The request that a program sends after the handshake. Empty if it refuses the server."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = version
    context.load_cert_chain(write("".join(it.pem for it in certificate.chain())), certificate.key.file)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        arguments = [argument.replace("PORT", str(listener.getsockname()[1])) for argument in command]
        process = subprocess.Popen(arguments, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            with listener.accept()[0] as plain, context.wrap_socket(plain, server_side=True) as stream:
                return stream.recv(4096).decode()
        except (ssl.SSLError, ConnectionError):
            return ""
        finally:
            process.kill()
            process.wait()


faults = []
for verdict, what, certificate, *trusted in ROWS:
    bundle = write((trusted or certificate.chain())[-1].pem)
    variables = {"PATH": os.environ["PATH"], "AWS_CA_BUNDLE": bundle, "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
    curl = ["curl", "--cacert", bundle, f"https://{HOST}:PORT/?list"]
    own = [urdutl, "archive", "list", "s3://b/p?endpoint=https://localhost:PORT&style=virtual"]
    for command in [curl, own]:
        for version in [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]:
            request = request_of(command, certificate, version, variables)
            if (request.startswith("GET /?") and f"Host: {HOST}:" in request) != verdict:
                faults.append(f"{command[0]} with {version.name}, {what}: {'accepted' if request else 'refused'}")
sys.exit("\n".join(faults) or 0)
