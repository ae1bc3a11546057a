"""Fuzz key boxes, tickets, join requests, admissions and the encrypted fields of documents.

A signature shields most of these from the host, so their rightful signer signs the mutation. Such
a document may take effect, but must crash no peer, disclose nothing and admit no key without the
code. After the steward has replaced the cluster key, and the key of any member that the mutation
left without a box (KEY-7), every message must arrive.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, fields
from functools import cache
from random import Random
from typing import Any

from peer.home.encryption.keyring import get_writing_key
from peer.membership.stewards.key_rotation import rotate_cluster_key
from peer.membership.stewards.roster_keys import list_holders
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.tickets import issue_ticket
from peer.membership.tickets import build_request, publish_request
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.ticket_codes import TicketCode
from soma_protocol import canonical
from soma_protocol.encrypted_fields import (
    build_heartbeat_context,
    decrypt_fields,
)
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.file_encryption import encrypt_file
from soma_protocol.governance.documents import Roster
from soma_protocol.governance.verify import has_unknown_fields
from soma_protocol.signing import Signer, pre_auth_encode, sign_envelope
from soma_registry import layout
from tests.fuzz.content_mutations import BYTE_MUTATIONS, JSON_MUTATIONS, flip_bit, list_locations
from tests.fuzz.signature_mutations import (
    FORGERIES,
    SMALL_ORDER_POINTS,
    AttackerKeys,
    apply_forgery,
)
from tests.support.governance.rosters import load_current_roster
from tests.support.network import CLUSTER, DAY_MS, Network, get_document_path, sign_halt

ADMITTER = "smith"
MEMBERS = ("core", ADMITTER)
JOINER = "guest"
SECRET = "not for the host"
_MIN_BINARY_CHARS = 43  # The length of a key in base64url.


@dataclass(frozen=True, slots=True)
class _Scene:
    """A network with an open ticket, whose request and admission are not in the folder yet."""

    network: Network
    code: TicketCode
    request: bytes
    admission: bytes
    excluded: list[str]  # The members whose boxes a mutation has removed.

    def place(self, kind: layout.TicketFileKind, data: bytes) -> None:
        """Write a request or an admission under the name that matches its content."""
        self.network.memory.write(layout.ticket_file_path(kind, self.code.signer.key, data), data)

    def list_admitted_keys(self) -> list[str]:
        """Return the keys that each member lists for the joiner, one member after the other."""
        peers = (self.network.peers[name] for name in MEMBERS)
        members = (get_authorization(peer).find_member(JOINER) for peer in peers)
        return [entry.key for member in members if member for entry in member.keys]


@cache
def _build_base_scene() -> _Scene:
    network = Network(MEMBERS, seed=7)
    network.send("core", "all", "first")
    network.run_rounds(2)
    rotate_cluster_key(network.signing)
    code = issue_ticket(network.signing, JOINER, 30 * DAY_MS, admitter=ADMITTER)
    network.run_rounds(1)
    joiner = network.add_peer(JOINER)
    request = build_request(code, joiner.identity, joiner.signer)
    trial = network.copy()
    publish_request(trial.memory, request)
    trial.tick(ADMITTER)
    [path] = [path for path in trial.list_files(layout.CHARTER) if "/admission." in path]
    return _Scene(network, code, request, trial.read_file(path), [])


def _open_real_session(network: Network) -> SigningSession:
    """Return a session that, unlike the test network's, also reads the shared folder."""
    arguments = {
        field.name: getattr(network.signing, field.name)
        for field in fields(SigningSession)
        if field.init
    }
    return SigningSession(**arguments)


def _mutate_value(value: Any, rng: Random) -> Any:
    """Return a changed copy of a JSON value that is still canonical, so that it can be signed."""
    data = canonical.encode(value)
    while True:
        with suppress(RuleError):
            mutate = (
                _mutate_binary if rng.random() < 0.6 else rng.choice([*JSON_MUTATIONS.values()])
            )
            if (changed := canonical.decode(mutate(data, rng))) != value:
                return changed


def _mutate_binary(data: bytes, rng: Random) -> bytes:
    """Change the bytes of a key, a box or an encrypted field, and keep its encoding valid."""
    values = [container[key] for container, key in list_locations(canonical.decode(data))]
    texts = [text for text in values if isinstance(text, str) and len(text) >= _MIN_BINARY_CHARS]
    text = rng.choice(texts)
    raw = canonical.decode_base64(text)
    variants = [flip_bit(raw, rng), rng.choice(SMALL_ORDER_POINTS) + raw[32:], raw[:-16]]
    similar = rng.choice([other for other in texts if len(other) == len(text)])
    changed = rng.choice([*map(canonical.encode_base64, variants), similar])
    return data.replace(text.encode(), changed.encode(), 1)


def _sign_mutated(data: bytes, signers: list[Signer], rng: Random) -> bytes:
    body = canonical.decode(data)["signed"]
    document_type = body.pop("type")
    return sign_envelope(document_type, _mutate_value(body, rng) | {"type": document_type}, signers)


def _publish_as_steward(network: Network, value: dict[str, Any]) -> None:
    """Sign a changed steward document and its head, without validating them."""
    body = value["signed"]
    digest = canonical.sha256_hex(pre_auth_encode(body["type"], canonical.encode(body)))
    number = body.get("version", 0)
    head = value["head"]["signed"] | {"hash": digest, "number": number}
    signed_body, signed_head = (
        canonical.decode(sign_envelope(part["type"], part, [network.steward]))
        for part in (body, head)
    )
    data = canonical.encode(signed_body | {"head": signed_head})
    network.memory.write(layout.document_path(body["type"], number, digest), data)


def _mutate_roster(scene: _Scene, field: str, rng: Random) -> None:
    current = load_current_roster(scene.network.signing)
    value = canonical.decode(current.data)
    changed = _mutate_value(value["signed"][field], rng)
    value["signed"] |= {"version": current.number + 1, "prev": current.hash, field: changed}
    _publish_as_steward(scene.network, value)
    scene.place("request", scene.request)


def _mutate_boxes(scene: _Scene, rng: Random) -> None:
    _mutate_roster(scene, "cluster_key", rng)
    roster = load_current_roster(_open_real_session(scene.network)).body
    assert isinstance(roster, Roster)
    holders = list_holders(roster)
    peers = scene.network.peers
    scene.excluded.extend(name for name in MEMBERS if peers[name].signer.key not in holders)


def _mutate_reason(scene: _Scene, rng: Random) -> None:
    network = scene.network
    halt = sign_halt(network.signing, f"{JOINER}@{CLUSTER}", SECRET)
    value = canonical.decode(network.read_file(get_document_path(halt)))
    value["signed"]["encrypted"] = _mutate_value(value["signed"]["encrypted"], rng)
    _publish_as_steward(network, value)


def _mutate_heartbeat(scene: _Scene, rng: Random) -> None:
    network = scene.network
    author = network.peers[ADMITTER]
    network.tick(ADMITTER)
    path = layout.heartbeat_path(ADMITTER)
    genuine = network.memory.read(path, 1 << 20)
    body = canonical.decode(genuine)["signed"]
    key = get_writing_key(author)
    assert key is not None
    context = build_heartbeat_context(network.network, author.address)
    private = canonical.encode(decrypt_fields(key, context, body["encrypted"]))
    variants = [
        rng.choice([*BYTE_MUTATIONS.values()])(canonical.decode_base64(body["encrypted"]), rng),
        encrypt_file(key, context, rng.choice([*BYTE_MUTATIONS.values()])(private, rng)),
        encrypt_file(key, context, rng.choice([*JSON_MUTATIONS.values()])(private, rng)),
    ]
    body["encrypted"] = canonical.encode_base64(rng.choice(variants))
    network.memory.write(path, sign_envelope(body["type"], body, [author.signer]))
    network.tick("core")
    network.memory.write(path, genuine)  # The author would take the other one for a clone's.


def _mutate_request(scene: _Scene, rng: Random) -> None:
    signers = [scene.code.signer, scene.network.peers[JOINER].signer]
    scene.place("request", _sign_mutated(scene.request, signers, rng))


def _mutate_admission(scene: _Scene, rng: Random) -> None:
    for _ in range(4):
        signers = [scene.network.peers[ADMITTER].signer]
        scene.place("admission", _sign_mutated(scene.admission, signers, rng))


def _forge_ticket_files(scene: _Scene, rng: Random) -> None:
    """Check that files without the right signatures neither use a ticket nor block it."""
    network = scene.network
    files: dict[layout.TicketFileKind, bytes] = {
        "request": scene.request,
        "admission": scene.admission,
    }
    stranger = Signer(rng.randbytes(32))
    keys = AttackerKeys(stranger, network.peers["core"].signer, stranger, [*files.values()])
    for kind, data in [*files.items()] * 3:
        damaged = rng.choice([*(BYTE_MUTATIONS | JSON_MUTATIONS).values()])(data, rng)
        forged = apply_forgery(rng.choice([*FORGERIES.values()]), data, rng, keys)
        for changed in sorted({damaged, forged} - {data}):
            scene.place(kind, changed)
    network.run_rounds(2)
    assert not scene.list_admitted_keys(), "a forged request or admission was accepted"
    scene.place("request", scene.request)
    network.run_rounds(2)
    assert len(scene.list_admitted_keys()) == len(MEMBERS), "a forgery blocked the genuine request"


KEY_MUTATIONS: dict[str, Callable[[_Scene, Random], None]] = {
    "signed: key boxes": _mutate_boxes,
    "signed: ticket": lambda scene, rng: _mutate_roster(scene, "tickets", rng),
    "signed: encrypted reason": _mutate_reason,
    "signed: encrypted heartbeat": _mutate_heartbeat,
    "signed: join request": _mutate_request,
    "signed: admission": _mutate_admission,
    "forged requests and admissions": _forge_ticket_files,
}


def run_key_case(seed: int) -> str:
    """Apply the mutation that a seed selects, assert the invariants, and return its name."""
    base = _build_base_scene()
    network = base.network.copy()
    scene = _Scene(network, base.code, base.request, base.admission, [])
    mutation = [*KEY_MUTATIONS][seed % len(KEY_MUTATIONS)]
    KEY_MUTATIONS[mutation](scene, Random(seed))
    network.run_rounds(2)
    for author, recipient in (MEMBERS, MEMBERS[::-1]):
        network.send(author, recipient, SECRET)
        network.send(author, "all", SECRET)
    for path in network.list_files():
        assert SECRET.encode() not in network.memory.read(path, 1 << 30), f"{path} is plain text"
    admitted = set(scene.list_admitted_keys())
    assert admitted <= {network.peers[JOINER].signer.key}, f"{mutation}: admitted {admitted}"
    signing = _open_real_session(network)
    try:
        rotate_cluster_key(signing)
    except UsageError:
        # Stewards do not edit the roster of a newer release, but peers must still use it (ITEM-5).
        if not has_unknown_fields(load_current_roster(signing)):
            raise
    for name in scene.excluded:
        network.admit_next_key(name)
    network.run_rounds(4)
    for author, recipient in (MEMBERS, MEMBERS[::-1]):
        count = network.processed(recipient).count(f"{author}: {SECRET}")
        assert count == 2, f"{mutation}: {recipient} has {count} of 2 messages"
    return mutation
