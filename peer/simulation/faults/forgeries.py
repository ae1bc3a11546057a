"""Documents that are false: signed by somebody who may not, or changed after they were signed."""

from __future__ import annotations

from typing import Any

from peer.simulation.instance import Instance
from peer.simulation.rng import SeededRng
from peer.simulation.world import World
from soma_protocol import canonical, peer_documents
from soma_protocol.errors import RuleError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    Charter,
    Decision,
    Delegation,
    Member,
    MemberKey,
    Order,
    Revocation,
    Role,
    Root,
    Roster,
    Rule,
    Steward,
)
from soma_protocol.governance.trust import ROLES, StewardBody
from soma_protocol.messages import Body, Item, ItemHead, build_item
from soma_protocol.page import PageHeader, build_page
from soma_protocol.peer_documents import Card
from soma_protocol.signing import Signer, pre_auth_encode
from soma_registry import layout


def replace_signature(data: bytes, signer: Signer, *, use_signer_key: bool) -> bytes | None:
    """A document with another signature: under the key of its signer, or under the old one's."""
    value = _decode_envelope(data)
    if value is None:
        return None
    signed = value["signed"]
    old = value["signatures"][0]["key"]
    if use_signer_key and "key" in signed:
        signed["key"] = signer.key
    _sign_envelope(value, signer, signer.key if use_signer_key else old)
    return canonical.encode(value)


def tamper_with_field(data: bytes, rng: SeededRng) -> tuple[bytes, str] | None:
    """A document with another word in what was signed, under the old signature."""
    value = _decode_envelope(data)
    if value is None:
        return None
    signed = value["signed"]
    words = [word for word in sorted(signed) if word != "items"]
    word = rng.choice(words)
    signed[word] = _mutate_value(signed[word], rng)
    return canonical.encode(value), word


def _mutate_value(value: Any, rng: SeededRng) -> Any:
    if isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return max(0, value + rng.choice((-1, 1, 1_000)))
    if isinstance(value, str) and value:
        return rng.choice((value[1:] + value[0], value[:-1] + "q", "all", "soma/receipt/1"))
    if isinstance(value, list) and value:
        return value[:-1]
    return rng.choice((None, 7, "x"))


def _decode_envelope(data: bytes) -> dict[str, Any] | None:
    try:
        value = canonical.decode(data)
        value["signed"]["type"], value["signatures"][0]["key"]
    except (RuleError, KeyError, TypeError, IndexError):
        return None  # something else has struck there
    return value if isinstance(value, dict) else None


def _sign_envelope(value: dict[str, Any], signer: Signer, key: str = "") -> None:
    message = pre_auth_encode(value["signed"]["type"], canonical.encode(value["signed"]))
    value["signatures"] = [
        {"key": key or signer.key, "sig": canonical.encode_base64(signer.sign(message))}
    ]


def forge_item(author: str, body: Body, rng: SeededRng, timestamp_ms: int, **head: Any) -> Item:
    """An item that says it is by a full address."""
    salt = canonical.encode_base32(rng.random_bytes(16))
    return build_item(
        ItemHead(author=author, kind=body.kind, salt=salt, at=timestamp_ms, **head), body
    )


def forge_page(
    world: World, signer: Signer, position: tuple[str, str, str, int], items: list[Item]
) -> bytes:
    """A page at (author, epoch, audience, seq) that is sound but for who signed it."""
    author, epoch, audience, seq = position
    header = PageHeader(
        network=world.steward.network,
        author=author,
        key=signer.key,
        epoch=epoch,
        audience=audience,
        seq=seq,
        prev=None if seq == 1 else "0" * 64,
        at=_steward_time_ms(world),
    )
    return build_page(header, [item.data for item in items], signer).data


def forge_card(world: World, signer: Signer, name: str) -> bytes:
    """A card that asks for a name under somebody else's key."""
    card = Card(
        network=world.steward.network,
        name=name,
        cluster=world.cluster,
        key=signer.key,
        at=_steward_time_ms(world),
    )
    return peer_documents.sign_peer_document(card, signer)


def forge_order(
    world: World, signer: Signer, rng: SeededRng, instance: Instance
) -> tuple[str, bytes]:
    """(path, bytes) of a halt, or of a resume of everything, that no steward signed."""
    halts = [path[7:23] for path in world.drive.list_files(layout.ORDERS)]
    resume = bool(halts) and rng.roll_permille(400)
    body = Order(
        network=world.steward.network,
        order="resume" if resume else "halt",
        scope=rng.choice(("*", f"{instance.name}@{world.cluster}")),
        salt=canonical.encode_base32(rng.random_bytes(16)),
        at=_steward_time_ms(world),
        lifts=tuple(sorted(world.ledger.signed))[:60] if resume else (),
    )
    return _sign_as_steward(world, body, signer)


def forge_roster(world: World, signer: Signer, version: int) -> tuple[str, bytes]:
    """(path, bytes) of a roster that knows only its signer."""
    body = Roster(
        network=world.steward.network,
        cluster=world.cluster,
        version=version,
        prev="0" * 64,
        at=_steward_time_ms(world),
        members=(Member(name="mallory", keys=(MemberKey(key=signer.key),)),),
    )
    return _sign_as_steward(world, body, signer)


def _sign_as_steward(world: World, body: StewardBody, signer: Signer) -> tuple[str, bytes]:
    data = verify.sign_document(body, world.steward.network, signer)
    return _get_document_path(canonical.decode(data)), data


ForgedFile = tuple[str, bytes, str]
IMPOSTOR = "mallory"


def forge_steward_document(
    world: World, instance: Instance, rng: SeededRng, signer: Signer
) -> ForgedFile:
    """A document that says what a usurper wants, signed in one way or another."""
    body = rng.choice(
        (
            _make_delegation,
            _make_revocation,
            _make_root,
            _make_decision,
            _make_decision,
            _make_charter,
            _make_halt,
        )
    )(world, instance, rng, signer)
    value = canonical.decode(verify.sign_document(body, world.steward.network, signer))
    how = rng.choice(
        ("a key of no steward", "a key of no steward", "a steward's key, not by it", "both keys")
    )
    if how != "a key of no steward":
        value = _attach_stolen_signatures(world, value, keep=how == "both keys")
    words = f"a {body.type.split('/')[1]} signed with {how}"
    return _encode_document_or_part(value, signer, rng, words)


def tamper_with_steward_document(world: World, rng: SeededRng, signer: Signer) -> ForgedFile | None:
    """What a steward did sign, said otherwise, or with another signature."""
    value = canonical.decode(rng.choice(sorted(world.ledger.signed.values())))
    signed = value["signed"]
    how = rng.randrange(3)
    if how:
        word = rng.choice([w for w in ("scope", "at", "of", "key", "cluster") if w in signed])
        signed[word] = _mutate_steward_field(signed[word], signer, world.cluster)
        value["head"]["signed"]["hash"] = _compute_digest(value["signed"])
    if how < 2:  # the head as well
        _sign_envelope(value, signer)
        _sign_envelope(value["head"], signer)
    what = "as it was" if not how else f"with another {word}"
    return _encode_document_or_part(value, signer, rng, f"what a steward signed, {what}")


def misplace_steward_document(world: World, rng: SeededRng) -> ForgedFile | None:
    """The very bytes of a steward at the name of another document, or as a part."""
    signed = sorted(world.ledger.signed.values())
    data = rng.choice(signed)
    other = canonical.decode(rng.choice(signed))
    path = _get_document_path(other)
    if rng.roll_permille(300):
        number = other["signed"].get("version", 0)
        key = other["signatures"][0]["key"]
        path = layout.partial_document_path(
            other["signed"]["type"], number, _compute_digest(other["signed"]), key
        )
    elif rng.roll_permille(400) and "version" in other["signed"]:
        number = other["signed"]["version"] + 1 + rng.randrange(3)
        path = layout.document_path(
            other["signed"]["type"], number, _compute_digest(other["signed"])
        )
    return path, data, "the bytes of a steward, replayed"


def _make_delegation(
    world: World, instance: Instance, rng: SeededRng, signer: Signer
) -> StewardBody:
    return Delegation(
        network=world.steward.network,
        scope=world.cluster,
        version=1,
        at=_steward_time_ms(world),
        stewards=(Steward(name=IMPOSTOR, key=signer.key),),
        roles=tuple(role for role in ROLES if role != "root"),
    )


def _make_revocation(
    world: World, instance: Instance, rng: SeededRng, signer: Signer
) -> StewardBody:
    honest = [one.signer.key for one in world.list_honest_members()]
    key = rng.choice([*honest, instance.signer.key, world.steward.signing.identity.key])
    scope = rng.choice(("*", world.cluster))
    return Revocation(
        network=world.steward.network, scope=scope, key=key, at=_steward_time_ms(world)
    )


def _make_root(world: World, instance: Instance, rng: SeededRng, signer: Signer) -> StewardBody:
    return Root(
        network=world.steward.network,
        version=2,
        prev=world.steward.network,
        at=_steward_time_ms(world),
        stewards=(Steward(name=IMPOSTOR, key=signer.key),),
        roles=tuple(Role(role=role, keys=(signer.key,)) for role in ROLES),
    )


def _make_decision(world: World, instance: Instance, rng: SeededRng, signer: Signer) -> StewardBody:
    """Over what waits for a yes, where anything does: also over what a steward denied."""
    asked = [
        (row[0], one.identity.address)
        for one in world.list_honest_members()
        for row in one.home.db.read("SELECT hash FROM ask ORDER BY hash")
    ]
    of, scope = rng.choice(asked or [(rng.random_bytes(32).hex(), instance.identity.address)])
    yes = rng.roll_permille(700)
    return Decision(
        network=world.steward.network,
        decision="approve" if yes else "deny",
        scope=scope,
        of=of,
        salt=canonical.encode_base32(rng.random_bytes(16)),
        at=_steward_time_ms(world),
        until=_steward_time_ms(world) + 10**9 if yes else None,
    )


def _make_charter(world: World, instance: Instance, rng: SeededRng, signer: Signer) -> StewardBody:
    return Charter(
        network=world.steward.network,
        version=2 + rng.randrange(20),
        prev=rng.random_bytes(32).hex(),
        at=_steward_time_ms(world),
        policy=(Rule(effect="*", verdict=rng.choice(("free", "forbidden"))),),
    )


def _make_halt(world: World, instance: Instance, rng: SeededRng, signer: Signer) -> StewardBody:
    return Order(
        network=world.steward.network,
        order="halt",
        scope=rng.choice(("*", instance.identity.address)),
        salt=canonical.encode_base32(rng.random_bytes(16)),
        at=_steward_time_ms(world),
    )


def _steward_time_ms(world: World) -> int:
    return world.steward.signing.clock.wall_ms()


def _attach_stolen_signatures(world: World, value: dict[str, Any], *, keep: bool) -> dict[str, Any]:
    """With a signature from something else that a steward signed: of this it is none."""
    stolen = canonical.decode(next(iter(sorted(world.ledger.signed.values()))))
    for part, genuine in ((value, stolen), (value["head"], stolen["head"])):
        mine = part["signatures"] if keep else []
        part["signatures"] = sorted(
            [*mine, *genuine["signatures"]], key=lambda one: str(one["key"])
        )
    return value


def _mutate_steward_field(value: Any, signer: Signer, cluster: str) -> Any:
    if isinstance(value, int):
        return value + 1
    if value in ("*", cluster):
        return "*" if value == cluster else cluster
    return signer.key if len(value) == len(signer.key) else value[1:] + value[0]


def _encode_document_or_part(
    value: dict[str, Any], signer: Signer, rng: SeededRng, description: str
) -> ForgedFile:
    """As a document, or as the part of one that waits for others to sign it."""
    if not rng.roll_permille(200):
        return _get_document_path(value), canonical.encode(value), description
    number = value["signed"].get("version", 0)
    digest = _compute_digest(value["signed"])
    path = layout.partial_document_path(value["signed"]["type"], number, digest, signer.key)
    return path, canonical.encode(value), f"{description}, as a part"


def _get_document_path(value: dict[str, Any]) -> str:
    signed = value["signed"]
    return layout.document_path(signed["type"], signed.get("version", 0), _compute_digest(signed))


def _compute_digest(signed: dict[str, Any]) -> str:
    return canonical.sha256_hex(pre_auth_encode(signed["type"], canonical.encode(signed)))
