"""Real NATS servers for tests. Tests are skipped if the server is not installed."""

from __future__ import annotations

import atexit
import json
import shutil
import tempfile
from base64 import b32encode, urlsafe_b64encode
from binascii import crc_hqx
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import lru_cache
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from soma_protocol.errors import UsageError
from tests.support.harness.process_tags import permanent_tags, record_tags
from tests.support.servers.local_nats import LocalNatsServers


def start_servers(folder: Path, count: int = 1, extra_config: str = "") -> LocalNatsServers:
    """Start local NATS servers, which the caller must close."""
    pytest.importorskip("nats")
    try:
        return LocalNatsServers(str(folder), count, extra_config)
    except UsageError as error:
        pytest.skip(str(error))


@contextmanager
def running_servers(
    folder: Path, count: int = 1, extra_config: str = ""
) -> Iterator[LocalNatsServers]:
    """Run local NATS servers for the duration of the context."""
    servers = start_servers(folder, count, extra_config)
    try:
        yield servers
    finally:
        servers.close()


@lru_cache(maxsize=1)
def get_shared_server() -> LocalNatsServers:
    """Return the server that all tests of this process share, each with its own stream."""
    folder = Path(tempfile.mkdtemp(prefix="nats-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    with record_tags(permanent_tags):
        server = start_servers(folder)
    atexit.register(server.close)  # Exit handlers run in reverse, so this runs first.
    return server


def write_certificate(file: Path) -> str:
    """Write a new key and a self-signed certificate for 127.0.0.1 to one file."""
    key = Ed25519PrivateKey.generate()
    name = x509.Name.from_rfc4514_string(f"CN={file.stem}")
    since, until = (datetime(year, 1, 1, tzinfo=UTC) for year in (2000, 2200))
    alt_names = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, since, until)
    certificate = builder.add_extension(alt_names, critical=False).sign(key, None)
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    file.write_bytes(certificate.public_bytes(Encoding.PEM) + secret)
    return str(file)


def build_operator_config(creds: Path) -> str:
    """Return a server config that admits a single user, and write that user's `creds` file."""
    keys = {entity: Ed25519PrivateKey.generate() for entity in ("O", "A", "A-system", "U")}

    def nkey(raw: bytes) -> str:
        return b32encode(raw + crc_hqx(raw, 0).to_bytes(2, "little")).decode().rstrip("=")

    def name(entity: str) -> str:
        prefix = (ord(entity[0]) - ord("A")) << 3
        return nkey(bytes([prefix]) + keys[entity].public_key().public_bytes_raw())

    def jwt(entity: str, issuer: str, **nats_claims: object) -> str:
        claims = {"sub": name(entity), "iss": name(issuer), "nats": {"version": 2, **nats_claims}}
        parts = ({"typ": "JWT", "alg": "ed25519-nkey"}, claims)
        text = b".".join(
            urlsafe_b64encode(json.dumps(part).encode()).rstrip(b"=") for part in parts
        )
        return (text + b"." + urlsafe_b64encode(keys[issuer].sign(text)).rstrip(b"=")).decode()

    unlimited = dict.fromkeys(("subs", "data", "payload", "conn", "disk_storage", "streams"), -1)
    seed = nkey(b"\x95\0" + keys["U"].private_bytes_raw())
    blocks = {"NATS USER JWT": jwt("U", "A", type="user", **unlimited), "USER NKEY SEED": seed}
    creds.write_text(
        "".join(f"-----BEGIN {label}-----\n{content}\n" for label, content in blocks.items())
    )
    accounts = {
        name(entity): jwt(entity, "O", type="account", limits=limits)
        for entity, limits in (("A", unlimited), ("A-system", {}))
    }
    return (
        f"operator: {jwt('O', 'O', type='operator')}\nsystem_account: {name('A-system')}\n"
        f"resolver: MEMORY\nresolver_preload: {json.dumps(accounts)}"
    )
