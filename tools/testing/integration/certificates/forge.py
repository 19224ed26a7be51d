"""Writes certificates byte by byte, also such that no tool would issue. `openssl` makes the keys and the signatures.

Dates are relative to now, so nothing expires. Files are written to the working directory.
"""

import base64
import functools
import ipaddress
import itertools
import subprocess
import time

DAY = 24 * 3600
COUNTER = itertools.count(1)


def openssl(*arguments, given=b""):
    return subprocess.run(["openssl", *arguments], input=given, capture_output=True, check=True).stdout


def write(contents):
    """Writes a new file and returns its name."""
    name = f"file-{next(COUNTER)}"
    with open(name, "w", encoding="utf-8", newline="") as file:
        file.write(contents)
    return name


def pem(label, der):
    return f"-----BEGIN {label}-----\n{base64.encodebytes(der).decode()}-----END {label}-----\n"


def tagged(tag, *parts):
    body = b"".join(part.encode() if isinstance(part, str) else part for part in parts)
    size = len(body).to_bytes(1 if len(body) < 256 else 2, "big")
    return bytes([tag]) + (size if len(body) < 128 else bytes([0x80 + len(size)]) + size) + body


def sequence(*parts):
    return tagged(0x30, *parts)


def integer(number, tag=2):
    return tagged(tag, number.to_bytes(number.bit_length() // 8 + 1, "big", signed=True))


def oid(text):
    first, second, *rest = map(int, text.split("."))
    body = b""
    for number in [40 * first + second, *rest]:
        shifts = range((max(number.bit_length(), 1) - 1) // 7 * 7, -1, -7)
        body += bytes(number >> shift & 0x7F | (0x80 if shift else 0) for shift in shifts)
    return tagged(6, body)


NULL, TRUE = tagged(5), tagged(1, b"\xff")


def date(days, form="%y%m%d%H%M%SZ"):
    return tagged(0x18 if "%Y" in form else 0x17, time.strftime(form, time.gmtime(time.time() + days * DAY)))


def subject(*values):
    """A name with common names. A string is UTF-8, and bytes are DER."""
    values = [tagged(12, value) if isinstance(value, str) else value for value in values]
    return sequence(*(tagged(0x31, sequence(oid("2.5.4.3"), value)) for value in values))


def extension(identifier, value, critical=False):
    identifier = f"2.5.29.{identifier}" if isinstance(identifier, int) else identifier
    return sequence(oid(identifier), TRUE if critical else b"", tagged(4, value))


def basic(is_ca, length=None):
    return extension(19, sequence(TRUE if is_ca else b"", b"" if length is None else integer(length)), True)


def key_usage(*bits):
    value = sum(0x80 >> bit for bit in bits)
    return extension(15, tagged(3, bytes([7 - max(bits), value]) if bits else b"\0"), True)


def purposes(*names):
    known = {"server": "1.3.6.1.5.5.7.3.1", "client": "1.3.6.1.5.5.7.3.2", "any": "2.5.29.37.0"}
    return extension(37, sequence(*(oid(known.get(name, name)) for name in names)))


def general_name(name):
    """From a text such as `DNS:a.example` or `IP:10.0.0.0/8`. Bytes are DER."""
    if isinstance(name, bytes):
        return name
    kind, value = name.split(":", 1)
    if kind == "IP" and "/" in value:
        network = ipaddress.ip_network(value)
        return tagged(0x87, network.network_address.packed, network.netmask.packed)
    if kind == "IP":
        return tagged(0x87, ipaddress.ip_address(value).packed)
    return tagged(0xA4, subject(value)) if kind == "dir" else tagged({"email": 0x81, "DNS": 0x82, "URI": 0x86}[kind], value)


def names(*all, critical=False):
    return extension(17, sequence(*map(general_name, all)), critical)


def constraints(permitted=(), excluded=(), critical=True):
    lists = [(0xA0, permitted), (0xA1, excluded)]
    lists = [tagged(tag, *(sequence(general_name(name)) for name in all)) for tag, all in lists if all]
    return extension(30, sequence(*lists), critical)


def policy(number):
    return oid(f"1.2.3.{number}" if number else "2.5.29.32.0")


def policies(*numbers, critical=False):
    """0 is anyPolicy."""
    return extension(32, sequence(*(sequence(policy(number)) for number in numbers)), critical)


def mapping(old, new):
    return extension(33, sequence(sequence(policy(old), policy(new))), True)


def policy_constraints(explicit, inhibit_mapping=None):
    inhibit = b"" if inhibit_mapping is None else integer(inhibit_mapping, 0x81)
    return extension(36, sequence(integer(explicit, 0x80), inhibit), True)


class Key:
    def __init__(self, kind):
        self.family = "RSA" if kind.startswith("RSA") else kind if kind.startswith("ED") else "EC"
        options = {"RSA": [f"rsa_keygen_bits:{kind[4:]}"], "EC": [f"ec_paramgen_curve:{kind}"]}.get(self.family, [])
        options = [part for option in options for part in ("-pkeyopt", option)]
        self.pem = openssl("genpkey", "-algorithm", self.family, *options).decode()
        self.file = write(self.pem)
        self.public = self.export("-pubout", "-outform", "DER")

    def export(self, *options):
        return openssl("pkey", "-in", self.file, *options)

    def algorithm(self, digest, salt):
        if self.family.startswith("ED"):
            return sequence(oid({"ED25519": "1.3.101.112", "ED448": "1.3.101.113"}[self.family]))
        if self.family == "EC":
            return sequence(oid("1.2.840.10045.4." + {"sha1": "1", "sha224": "3.1", "sha256": "3.2", "sha384": "3.3", "sha512": "3.4"}[digest]))
        if salt is None:
            return sequence(oid("1.2.840.113549.1.1." + {"md5": "4", "sha1": "5", "sha256": "11", "sha384": "12", "sha512": "13"}[digest]), NULL)
        hashed = sequence(oid("2.16.840.1.101.3.4.2." + {"sha256": "1", "sha384": "2", "sha512": "3"}[digest]), NULL)
        mask = sequence(oid("1.2.840.113549.1.1.8"), hashed)
        return sequence(oid("1.2.840.113549.1.1.10"), sequence(tagged(0xA0, hashed), tagged(0xA1, mask), tagged(0xA2, integer(salt))))

    def sign(self, message, digest, salt):
        if self.family.startswith("ED"):
            with open("message", "wb") as file:
                file.write(message)
            return openssl("pkeyutl", "-sign", "-rawin", "-inkey", self.file, "-in", "message")
        padding = [] if salt is None else ["-sigopt", "rsa_padding_mode:pss", "-sigopt", f"rsa_pss_saltlen:{salt}"]
        return openssl("dgst", f"-{digest}", *padding, "-sign", self.file, given=message)


@functools.cache
def key(kind="P-256", use="leaf"):
    """The same key for the same arguments, since making one costs time."""
    return Key(kind)


class Certificate:
    """Signed by `issuer`, or by itself without one. `salt` selects RSA-PSS. The other options replace parts by DER.

    `edit` changes the list of the encoded fields before they are signed.
    """

    def __init__(self, issuer, *extensions, name=None, own=None, version=3, serial=None, start=None, end=None,
                 digest="sha256", salt=None, signer=None, issuer_name=None, public=None, inner=None, edit=None, algorithm=None):
        self.issuer, self.key = issuer, own or key()
        name = f"certificate {next(COUNTER)}" if name is None else name
        self.name = subject(name) if isinstance(name, str) else name
        signer = signer or (issuer or self).key
        algorithm = algorithm or signer.algorithm(digest, salt)
        fields = [
            tagged(0xA0, integer(version - 1)) if version > 1 else b"",
            serial or integer(next(COUNTER)),
            inner or algorithm,
            issuer_name or (issuer or self).name,
            sequence(start or date(-2), end or date(2)),
            self.name,
            public or self.key.public,
            tagged(0xA3, sequence(*extensions)) if extensions else b"",
        ]
        signed = sequence(*(edit(fields) if edit else fields))
        self.der = sequence(signed, algorithm, tagged(3, b"\0", signer.sign(signed, digest, salt)))
        self.pem = pem("CERTIFICATE", self.der)

    def chain(self):
        """This certificate and its issuers. The last one is self-signed."""
        return [self] + (self.issuer.chain() if self.issuer else [])
