"""Real NATS servers for tests, which are skipped where there are none."""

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

from peer.demo.nats_servers import LocalNatsServers
from soma_protocol.errors import UsageError


def start_servers(folder: Path, count: int = 1, extra_config: str = "") -> LocalNatsServers:
    """See `Servers`; whoever calls has to close them."""
    pytest.importorskip("nats")
    try:
        return LocalNatsServers(str(folder), count, extra_config)
    except UsageError as error:
        pytest.skip(str(error))


@contextmanager
def running_servers(
    folder: Path, count: int = 1, extra_config: str = ""
) -> Iterator[LocalNatsServers]:
    """The same, for as long as they are needed."""
    some = start_servers(folder, count, extra_config)
    try:
        yield some
    finally:
        some.close()


@lru_cache(maxsize=1)
def get_shared_server() -> LocalNatsServers:
    """The server that all tests of a process share, each with a stream of its own."""
    folder = Path(tempfile.mkdtemp(prefix="nats-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    server = start_servers(folder)
    atexit.register(server.close)  # before that
    return server


def write_certificate(file: Path) -> str:
    """A new key and its own certificate for this machine, in one file."""
    key = Ed25519PrivateKey.generate()
    name = x509.Name.from_rfc4514_string(f"CN={file.stem}")
    since, until = (datetime(year, 1, 1, tzinfo=UTC) for year in (2000, 2200))
    here = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    draft = x509.CertificateBuilder(name, name, key.public_key(), 1, since, until)
    made = draft.add_extension(here, critical=False).sign(key, None)
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    file.write_bytes(made.public_bytes(Encoding.PEM) + secret)
    return str(file)


def build_operator_config(creds: Path) -> str:
    """Lines for a server that lets in one user alone, whose credentials are written to a file."""
    keys = {who: Ed25519PrivateKey.generate() for who in ("O", "A", "A-system", "U")}

    def nkey(raw: bytes) -> str:
        return b32encode(raw + crc_hqx(raw, 0).to_bytes(2, "little")).decode().rstrip("=")

    def name(who: str) -> str:
        first = (ord(who[0]) - ord("A")) << 3
        return nkey(bytes([first]) + keys[who].public_key().public_bytes_raw())

    def jwt(who: str, by: str, **says: object) -> str:
        claims = {"sub": name(who), "iss": name(by), "nats": {"version": 2, **says}}
        parts = ({"typ": "JWT", "alg": "ed25519-nkey"}, claims)
        text = b".".join(urlsafe_b64encode(json.dumps(one).encode()).rstrip(b"=") for one in parts)
        return (text + b"." + urlsafe_b64encode(keys[by].sign(text)).rstrip(b"=")).decode()

    free = dict.fromkeys(("subs", "data", "payload", "conn", "disk_storage", "streams"), -1)
    seed = nkey(b"\x95\0" + keys["U"].private_bytes_raw())
    blocks = {"NATS USER JWT": jwt("U", "A", type="user", **free), "USER NKEY SEED": seed}
    creds.write_text("".join(f"-----BEGIN {what}-----\n{it}\n" for what, it in blocks.items()))
    accounts = {
        name(who): jwt(who, "O", type="account", limits=limits)
        for who, limits in (("A", free), ("A-system", {}))
    }
    return (
        f"operator: {jwt('O', 'O', type='operator')}\nsystem_account: {name('A-system')}\n"
        f"resolver: MEMORY\nresolver_preload: {json.dumps(accounts)}"
    )
