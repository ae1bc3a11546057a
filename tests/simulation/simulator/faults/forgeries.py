"""Builders for forged documents: signed with the wrong key, or modified after signing."""

from __future__ import annotations

from typing import Any

from soma_protocol import canonical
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
from soma_protocol.governance.trust import DELEGABLE_ROLES, ROLES, StewardBody
from soma_protocol.messages import Body, Item, ItemHead, build_item
from soma_protocol.page import PageHeader, build_page
from soma_protocol.signing import Signer, pre_auth_encode
from soma_registry import layout
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World


def replace_signature(data: bytes, signer: Signer, *, use_signer_key: bool) -> bytes | None:
    """Re-sign a document with another key.

    Args:
        data: The encoded document.
        signer: The attacker's key.
        use_signer_key: True to name the signer's key in the document; False to claim that the
            original key made the signature.

    Returns:
        The re-signed document, or None if `data` is not a signed document.
    """
    value = _decode_envelope(data)
    if value is None:
        return None
    signed = value["signed"]
    original_key = value["signatures"][0]["key"]
    if use_signer_key and "key" in signed:
        signed["key"] = signer.key
    _sign_envelope(value, signer, signer.key if use_signer_key else original_key)
    return canonical.encode(value)


def tamper_with_field(data: bytes, rng: SeededRng) -> tuple[bytes, str] | None:
    """Change one signed field of a document while keeping the old signature.

    Returns:
        The new bytes and the name of the field, or None if `data` is not a signed document.
    """
    value = _decode_envelope(data)
    if value is None:
        return None
    signed = value["signed"]
    fields = [field for field in sorted(signed) if field != "items"]
    field = rng.choice(fields)
    signed[field] = _mutate_value(signed[field], rng)
    return canonical.encode(value), field


def advance_number(data: bytes) -> bytes:
    """Raise a document's sequence number, so that a reader would not skip it as a replay."""
    value = _decode_envelope(data)
    if value is None or not isinstance(value["signed"].get("seq"), int):
        return data
    value["signed"]["seq"] += 1_000
    return canonical.encode(value)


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
    """Decode a signed document, or return None if it is malformed."""
    try:
        value = canonical.decode(data)
        value["signed"]["type"], value["signatures"][0]["key"]
    except RuleError, KeyError, TypeError, IndexError:
        return None  # Another fault has already damaged the file.
    return value if isinstance(value, dict) else None


def _sign_envelope(value: dict[str, Any], signer: Signer, key: str = "") -> None:
    message = pre_auth_encode(value["signed"]["type"], canonical.encode(value["signed"]))
    value["signatures"] = [
        {"key": key or signer.key, "sig": canonical.encode_base64(signer.sign(message))}
    ]


def forge_item(author: str, body: Body, rng: SeededRng, timestamp_ms: int, **head: Any) -> Item:
    """Build a message that claims to be from any given author, to test forgery detection.

    Args:
        author: The full address to claim.
        body: The content of the item.
        rng: The source of random choices.
        timestamp_ms: The creation time to claim.
        **head: Further fields of the item's header.
    """
    salt = canonical.encode_base32(rng.random_bytes(16))
    return build_item(
        ItemHead(author=author, kind=body.kind, salt=salt, at=timestamp_ms, **head), body
    )


def forge_page(
    world: World, signer: Signer, position: tuple[str, str, str, int], items: list[Item]
) -> bytes:
    """Build a well-formed page signed with an arbitrary key.

    Args:
        world: The simulated network.
        signer: The attacker's key.
        position: The (author, epoch, audience, seq) to claim.
        items: The items to include.
    """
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


def forge_order(
    world: World, signer: Signer, rng: SeededRng, instance: Instance
) -> tuple[str, bytes]:
    """Return (path, bytes) of a halt or resume order that no steward signed.

    Args:
        world: The simulated network.
        signer: The attacker's key.
        rng: The source of random choices.
        instance: The peer that the order targets, unless it targets all peers.
    """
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
    """Return (path, bytes) of a roster whose only member is its signer.

    Args:
        world: The simulated network.
        signer: The attacker's key.
        version: The roster version to claim.
    """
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
    return get_document_path(canonical.decode(data)), data


ForgedFile = tuple[str, bytes, str]
IMPOSTOR = "mallory"


def forge_steward_document(
    world: World, instance: Instance, rng: SeededRng, signer: Signer
) -> ForgedFile:
    """Forge a random delegation, revocation, root, decision, charter or halt.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.
        signer: The attacker's key.

    Returns:
        The path, the content and a description of the forgery.
    """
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
    signature = rng.choice(("own", "own", "stolen", "both"))
    if signature != "own":
        value = _attach_stolen_signatures(world, value, keep=signature == "both")
    labels = {"own": "a non-steward's key", "stolen": "a copied signature", "both": "both keys"}
    description = f"a {body.type.split('/')[1]} signed with {labels[signature]}"
    return get_document_path(value), canonical.encode(value), description


def tamper_with_steward_document(world: World, rng: SeededRng, signer: Signer) -> ForgedFile:
    """Modify a genuine steward document, replace its signature, or do both.

    Args:
        world: The simulated network.
        rng: The source of random choices.
        signer: The attacker's key.

    Returns:
        The path, the content and a description of the forgery.
    """
    value = canonical.decode(rng.choice(sorted(world.ledger.signed.values())))
    signed = value["signed"]
    variant = rng.randrange(3)
    if variant:
        field = rng.choice(
            [name for name in ("scope", "at", "subject", "key", "cluster") if name in signed]
        )
        signed[field] = _mutate_steward_field(signed[field], signer, world.cluster)
        value["head"]["signed"]["hash"] = _compute_digest(value["signed"])
    if variant < 2:  # Re-sign the document and its head.
        _sign_envelope(value, signer)
        _sign_envelope(value["head"], signer)
    change = "with a replaced signature" if not variant else f"with a different {field}"
    return (
        get_document_path(value),
        canonical.encode(value),
        f"a tampered steward document, {change}",
    )


def misplace_steward_document(world: World, rng: SeededRng) -> ForgedFile:
    """Pair a genuine steward document with the path of another document.

    Returns:
        The path, the content and a description of the forgery.
    """
    signed = sorted(world.ledger.signed.values())
    data = rng.choice(signed)
    other = canonical.decode(rng.choice(signed))
    path = get_document_path(other)
    if rng.roll_permille(400) and "version" in other["signed"]:
        number = other["signed"]["version"] + 1 + rng.randrange(3)
        path = layout.document_path(
            other["signed"]["type"], number, _compute_digest(other["signed"])
        )
    return path, data, "a replayed steward document"


def _make_delegation(
    world: World, instance: Instance, rng: SeededRng, signer: Signer
) -> StewardBody:
    return Delegation(
        network=world.steward.network,
        scope=world.cluster,
        version=1,
        at=_steward_time_ms(world),
        stewards=(Steward(name=IMPOSTOR, key=signer.key),),
        roles=DELEGABLE_ROLES,
    )


def _make_revocation(
    world: World, instance: Instance, rng: SeededRng, signer: Signer
) -> StewardBody:
    honest_keys = [member.signer.key for member in world.list_honest_members()]
    key = rng.choice([*honest_keys, instance.signer.key, world.steward.signing.identity.key])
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
    """Build a decision on a real approval request if any exists, including denied ones."""
    requests = [
        (row[0], member.identity.address)
        for member in world.list_honest_members()
        for row in member.home.db.read(
            "SELECT digest FROM approval WHERE decider = 'steward' ORDER BY digest"
        )
    ]
    request_hash, scope = rng.choice(
        requests or [(rng.random_bytes(32).hex(), instance.identity.address)]
    )
    approve = rng.roll_permille(700)
    return Decision(
        network=world.steward.network,
        decision="approve" if approve else "deny",
        scope=scope,
        subject=request_hash,
        salt=canonical.encode_base32(rng.random_bytes(16)),
        at=_steward_time_ms(world),
        until=_steward_time_ms(world) + 10**9 if approve else None,
    )


def _make_charter(world: World, instance: Instance, rng: SeededRng, signer: Signer) -> StewardBody:
    return Charter(
        network=world.steward.network,
        version=2 + rng.randrange(20),
        prev=rng.random_bytes(32).hex(),
        at=_steward_time_ms(world),
        policy=(Rule(effect="*", verdict=rng.choice(("allowed", "forbidden"))),),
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
    """Add a steward's signatures from another document; they do not verify for this one."""
    stolen = canonical.decode(next(iter(sorted(world.ledger.signed.values()))))
    for part, genuine in ((value, stolen), (value["head"], stolen["head"])):
        forged = part["signatures"] if keep else []
        part["signatures"] = sorted(
            [*forged, *genuine["signatures"]], key=lambda signature: str(signature["key"])
        )
    return value


def _mutate_steward_field(value: Any, signer: Signer, cluster: str) -> Any:
    if isinstance(value, int):
        return value + 1
    if value in ("*", cluster):
        return "*" if value == cluster else cluster
    return signer.key if len(value) == len(signer.key) else value[1:] + value[0]


def get_document_path(value: dict[str, Any]) -> str:
    """Return the path at which a decoded steward document belongs."""
    signed = value["signed"]
    return layout.document_path(signed["type"], signed.get("version", 0), _compute_digest(signed))


def _compute_digest(signed: dict[str, Any]) -> str:
    return canonical.sha256_hex(pre_auth_encode(signed["type"], canonical.encode(signed)))
