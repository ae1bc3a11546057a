"""Documents that are false: signed by somebody who may not, or changed after they were signed."""

from __future__ import annotations

from typing import Any

from peer.simulation.chance import Chance
from peer.simulation.instance import Instance
from peer.simulation.world import World
from protocol import canonical, self_signed
from protocol.errors import RuleError
from protocol.governance import authority
from protocol.governance.documents import (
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
from protocol.governance.trust import ROLES, StewardBody
from protocol.messages import Body, Head, Item, compose
from protocol.page import Header, form_page
from protocol.self_signed import Card
from protocol.signing import Signer, pae
from registry import layout


def resigned(data: bytes, signer: Signer, *, own_name: bool) -> bytes | None:
    """A document with another signature: under the key of its signer, or under the old one's."""
    value = _decoded(data)
    if value is None:
        return None
    signed, old = value["signed"], value["signatures"][0]["key"]
    if own_name and "key" in signed:
        signed["key"] = signer.key
    _sign(value, signer, signer.key if own_name else old)
    return canonical.encode(value)


def changed(data: bytes, chance: Chance) -> tuple[bytes, str] | None:
    """A document with another word in what was signed, under the old signature."""
    value = _decoded(data)
    if value is None:
        return None
    signed = value["signed"]
    words = [word for word in sorted(signed) if word != "items"]
    word = chance.pick(words)
    signed[word] = _another(signed[word], chance)
    return canonical.encode(value), word


def _another(value: Any, chance: Chance) -> Any:
    if isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return max(0, value + chance.pick((-1, 1, 1_000)))
    if isinstance(value, str) and value:
        return chance.pick((value[1:] + value[0], value[:-1] + "q", "all", "soma/receipt/1"))
    if isinstance(value, list) and value:
        return value[:-1]
    return chance.pick((None, 7, "x"))


def _decoded(data: bytes) -> dict[str, Any] | None:
    try:
        value = canonical.decode(data)
        value["signed"]["type"], value["signatures"][0]["key"]
    except (RuleError, KeyError, TypeError, IndexError):
        return None  # something else has struck there
    return value if isinstance(value, dict) else None


def _sign(value: dict[str, Any], signer: Signer, key: str = "") -> None:
    message = pae(value["signed"]["type"], canonical.encode(value["signed"]))
    value["signatures"] = [{"key": key or signer.key, "sig": canonical.b64(signer.sign(message))}]


def item_by(author: str, body: Body, chance: Chance, at: int, **head: Any) -> Item:
    """An item that says it is by a full address."""
    salt = canonical.b32(chance.draw(16))
    return compose(Head(author=author, kind=body.kind, salt=salt, at=at, **head), body)


def page_by(
    world: World, signer: Signer, place: tuple[str, str, str, int], items: list[Item]
) -> bytes:
    """A page at (author, epoch, audience, seq) that is sound but for who signed it."""
    author, epoch, audience, seq = place
    header = Header(
        network=world.steward.network,
        author=author,
        key=signer.key,
        epoch=epoch,
        audience=audience,
        seq=seq,
        prev=None if seq == 1 else "0" * 64,
        at=_now(world),
    )
    return form_page(header, [item.data for item in items], signer).data


def card_by(world: World, signer: Signer, name: str) -> bytes:
    """A card that asks for a name under somebody else's key."""
    card = Card(
        network=world.steward.network,
        name=name,
        cluster=world.cluster,
        key=signer.key,
        at=_now(world),
    )
    return self_signed.sign(card, signer)


def order_by(world: World, signer: Signer, chance: Chance, who: Instance) -> tuple[str, bytes]:
    """(path, bytes) of a halt, or of a resume of everything, that no steward signed."""
    halts = [path[7:23] for path in world.drive.files(layout.ORDERS)]
    resume = bool(halts) and chance.hits(400)
    body = Order(
        network=world.steward.network,
        order="resume" if resume else "halt",
        scope=chance.pick(("*", f"{who.name}@{world.cluster}")),
        salt=canonical.b32(chance.draw(16)),
        at=_now(world),
        lifts=tuple(sorted(world.ledger.signed))[:60] if resume else (),
    )
    return _steward_document(world, body, signer)


def roster_by(world: World, signer: Signer, version: int) -> tuple[str, bytes]:
    """(path, bytes) of a roster that knows only its signer."""
    body = Roster(
        network=world.steward.network,
        cluster=world.cluster,
        version=version,
        prev="0" * 64,
        at=_now(world),
        members=(Member(name="mallory", keys=(MemberKey(key=signer.key),)),),
    )
    return _steward_document(world, body, signer)


def _steward_document(world: World, body: StewardBody, signer: Signer) -> tuple[str, bytes]:
    data = authority.sign_document(body, world.steward.network, signer)
    return _path(canonical.decode(data)), data


FoundFile = tuple[str, bytes, str]
USURPER = "mallory"


def ruling_by(world: World, who: Instance, chance: Chance, signer: Signer) -> FoundFile:
    """A document that says what a usurper wants, signed in one way or another."""
    body = chance.pick((_delegation, _revocation, _root, _decision, _decision, _charter, _halt))(
        world, who, chance, signer
    )
    value = canonical.decode(authority.sign_document(body, world.steward.network, signer))
    how = chance.pick(
        ("a key of no steward", "a key of no steward", "a steward's key, not by it", "both keys")
    )
    if how != "a key of no steward":
        value = _under_a_stewards_key(world, value, keep=how == "both keys")
    words = f"a {body.type.split('/')[1]} signed with {how}"
    return _document_or_part(value, signer, chance, words)


def said_otherwise(world: World, chance: Chance, signer: Signer) -> FoundFile | None:
    """What a steward did sign, said otherwise, or with another signature."""
    value = canonical.decode(chance.pick(sorted(world.ledger.signed.values())))
    signed, how = value["signed"], chance.below(3)
    if how:
        word = chance.pick([w for w in ("scope", "at", "of", "key", "cluster") if w in signed])
        signed[word] = _other(signed[word], signer, world.cluster)
        value["head"]["signed"]["hash"] = _digest(value["signed"])
    if how < 2:  # the head as well
        _sign(value, signer)
        _sign(value["head"], signer)
    what = "as it was" if not how else f"with another {word}"
    return _document_or_part(value, signer, chance, f"what a steward signed, {what}")


def at_another_name(world: World, chance: Chance) -> FoundFile | None:
    """The very bytes of a steward at the name of another document, or as a part."""
    signed = sorted(world.ledger.signed.values())
    data, other = chance.pick(signed), canonical.decode(chance.pick(signed))
    path = _path(other)
    if chance.hits(300):
        number = other["signed"].get("version", 0)
        key = other["signatures"][0]["key"]
        path = layout.part_path(other["signed"]["type"], number, _digest(other["signed"]), key)
    elif chance.hits(400) and "version" in other["signed"]:
        number = other["signed"]["version"] + 1 + chance.below(3)
        path = layout.document_path(other["signed"]["type"], number, _digest(other["signed"]))
    return path, data, "the bytes of a steward, replayed"


def _delegation(world: World, who: Instance, chance: Chance, signer: Signer) -> StewardBody:
    return Delegation(
        network=world.steward.network,
        scope=world.cluster,
        version=1,
        at=_now(world),
        stewards=(Steward(name=USURPER, key=signer.key),),
        roles=tuple(role for role in ROLES if role != "root"),
    )


def _revocation(world: World, who: Instance, chance: Chance, signer: Signer) -> StewardBody:
    honest = [one.signer.key for one in world.honest()]
    key = chance.pick([*honest, who.signer.key, world.steward.signing.identity.key])
    scope = chance.pick(("*", world.cluster))
    return Revocation(network=world.steward.network, scope=scope, key=key, at=_now(world))


def _root(world: World, who: Instance, chance: Chance, signer: Signer) -> StewardBody:
    return Root(
        network=world.steward.network,
        version=2,
        prev=world.steward.network,
        at=_now(world),
        stewards=(Steward(name=USURPER, key=signer.key),),
        roles=tuple(Role(role=role, keys=(signer.key,)) for role in ROLES),
    )


def _decision(world: World, who: Instance, chance: Chance, signer: Signer) -> StewardBody:
    """Over what waits for a yes, where anything does: also over what a steward denied."""
    asked = [
        (row[0], one.identity.address)
        for one in world.honest()
        for row in one.home.db.read("SELECT hash FROM ask ORDER BY hash")
    ]
    of, scope = chance.pick(asked or [(chance.draw(32).hex(), who.identity.address)])
    yes = chance.hits(700)
    return Decision(
        network=world.steward.network,
        decision="approve" if yes else "deny",
        scope=scope,
        of=of,
        salt=canonical.b32(chance.draw(16)),
        at=_now(world),
        until=_now(world) + 10**9 if yes else None,
    )


def _charter(world: World, who: Instance, chance: Chance, signer: Signer) -> StewardBody:
    return Charter(
        network=world.steward.network,
        version=2 + chance.below(20),
        prev=chance.draw(32).hex(),
        at=_now(world),
        policy=(Rule(effect="*", verdict=chance.pick(("free", "forbidden"))),),
    )


def _halt(world: World, who: Instance, chance: Chance, signer: Signer) -> StewardBody:
    return Order(
        network=world.steward.network,
        order="halt",
        scope=chance.pick(("*", who.identity.address)),
        salt=canonical.b32(chance.draw(16)),
        at=_now(world),
    )


def _now(world: World) -> int:
    return world.steward.signing.clock.wall_ms()


def _under_a_stewards_key(world: World, value: dict[str, Any], *, keep: bool) -> dict[str, Any]:
    """With a signature from something else that a steward signed: of this it is none."""
    stolen = canonical.decode(next(iter(sorted(world.ledger.signed.values()))))
    for part, genuine in ((value, stolen), (value["head"], stolen["head"])):
        mine = part["signatures"] if keep else []
        part["signatures"] = sorted(
            [*mine, *genuine["signatures"]], key=lambda one: str(one["key"])
        )
    return value


def _other(word: Any, signer: Signer, cluster: str) -> Any:
    if isinstance(word, int):
        return word + 1
    if word in ("*", cluster):
        return "*" if word == cluster else cluster
    return signer.key if len(word) == len(signer.key) else word[1:] + word[0]


def _document_or_part(
    value: dict[str, Any], signer: Signer, chance: Chance, words: str
) -> FoundFile:
    """As a document, or as the part of one that waits for others to sign it."""
    if not chance.hits(200):
        return _path(value), canonical.encode(value), words
    number = value["signed"].get("version", 0)
    digest = _digest(value["signed"])
    path = layout.part_path(value["signed"]["type"], number, digest, signer.key)
    return path, canonical.encode(value), f"{words}, as a part"


def _path(value: dict[str, Any]) -> str:
    signed = value["signed"]
    return layout.document_path(signed["type"], signed.get("version", 0), _digest(signed))


def _digest(signed: dict[str, Any]) -> str:
    return canonical.sha256_hex(pae(signed["type"], canonical.encode(signed)))
