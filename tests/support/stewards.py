"""Several stewards over a network of peers in memory: they sign as told, right or wrong.

`Stewards` follows the roots that it made, and places whatever it is asked to, also what no honest
steward's program would sign. It asserts nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from peer.governance.authorization import load_effective_documents
from peer.stewards.signing import SigningSession
from peer.storage.paths import Identity
from soma_protocol import canonical
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    Charter,
    Delegation,
    Goal,
    KeyState,
    Member,
    MemberKey,
    Order,
    Revocation,
    Role,
    Root,
    Roster,
    Steward,
)
from soma_protocol.governance.trust import ROLES, StewardBody, get_document_scope
from soma_protocol.signing import Signer
from soma_registry import layout
from tests.support.network import CLUSTER, DocumentList, Network, SeededEntropy

NAMES = ("kay", "lee", "max", "ned", "ola", "eve", "fay")


def get_path_and_digest(data: bytes) -> tuple[str, str]:
    """Where the bytes of a document belong, and its hash, as its head has it."""
    head = canonical.decode(data)["head"]["signed"]
    return layout.document_path(head["of"], head["number"], head["hash"]), head["hash"]


class Stewards:
    """`network.steward` is kay, who signed root 1 alone; the others come with later roots."""

    def __init__(self, network: Network) -> None:
        self.network = network
        self.keys = {name: Signer(name.encode() * 10 + b"xx") for name in NAMES}
        self.keys["kay"] = network.steward
        body = network.root.body
        assert isinstance(body, Root)
        self.root = body
        self.digest = network.root.digest
        self.last: dict[tuple[str, str], tuple[int, str]] = {}
        for document in network.signing.archive:
            self.last[(document.type, document.scope)] = (document.number, document.digest)

    # ------------------------------------------------------------------------------ making

    def common_fields(self) -> dict[str, Any]:
        """What every document says."""
        return {"network": self.network.network, "at": self.network.clock.wall_ms()}

    def sign_to_bytes(self, body: StewardBody, *by: str) -> bytes:
        """The document under these stewards' signatures, whoever they are."""
        signers = [self.keys[name] for name in by]
        return verify.sign_document(body, self.network.network, *signers)

    def publish(self, data: bytes) -> str:
        """Put a document where everybody looks for it; its path."""
        path, _ = get_path_and_digest(data)
        self.network.memory.write(path, data)
        return path

    def sign(self, body: StewardBody, *by: str) -> str:
        """Encrypt and place; its hash. The next version of the same is built on it."""
        data = self.sign_to_bytes(body, *by)
        self.publish(data)
        _, digest = get_path_and_digest(data)
        number = getattr(body, "version", 0)
        self.last[(body.type, get_document_scope(body))] = (number, digest)
        return digest

    def next_version_fields(self, type_: str, scope: str) -> dict[str, Any]:
        """`version` and `prev` of the next document of a type and scope."""
        number, digest = self.last.get((type_, scope), (0, None))
        return {"version": number + 1, "prev": digest}

    def next_root(self, names: Iterable[str], threshold: int = 1, **overrides: Any) -> Root:
        """The root after the present one, whose stewards have every role."""
        named = tuple(Steward(name=name, key=self.keys[name].key) for name in names)
        keys = tuple(sorted(steward.key for steward in named))
        roles = tuple(Role(role=role, keys=keys, threshold=threshold) for role in ROLES)
        values: dict[str, Any] = {
            **self.common_fields(),
            "version": self.root.version + 1,
            "prev": self.digest,
            "stewards": named,
            "roles": roles,
            **overrides,
        }
        return Root(**values)

    def rotate(self, names: Iterable[str], threshold: int, *by: str, **overrides: Any) -> str:
        """Sign the next root, and go on from it; its path."""
        body = self.next_root(names, threshold, **overrides)
        data = self.sign_to_bytes(body, *by)
        self.root = body
        _, self.digest = get_path_and_digest(data)
        return self.publish(data)

    def charter(self, text: str = "a goal", scope: str = "*", **overrides: Any) -> Charter:
        """The next charter, with one goal."""
        values = {
            **self.common_fields(),
            **self.next_version_fields("soma/charter/1", scope),
            **overrides,
        }
        return Charter(scope=scope, goals=(Goal(id="goal", text=text),), **values)

    def roster(self, *extra_names: str, without: str = "", **overrides: Any) -> Roster:
        """The next roster: every peer of the network that was admitted, and these."""
        listed: dict[str, dict[str, KeyState]] = self.network.members()
        for name in extra_names:
            listed[name] = {self.network.peers[name].signer.key: "active"}
        listed.pop(without, None)
        members = tuple(
            Member(
                name=name,
                keys=tuple(
                    MemberKey(key=key, state=state, encryption=self.network.encryption.get(key))
                    for key, state in keys.items()
                ),
            )
            for name, keys in sorted(listed.items())
        )
        version = self.next_version_fields("soma/roster/1", CLUSTER)
        values: dict[str, Any] = {
            **self.common_fields(),
            **version,
            "members": members,
            **overrides,
        }
        return Roster(cluster=CLUSTER, **values)

    def order(self, order_type: str, scope: str = "*", **overrides: Any) -> Order:
        """A halt, a pause, or a resume."""
        salt = canonical.encode_base32(self.network.entropy.random_bytes(16))
        values: dict[str, Any] = {
            **self.common_fields(),
            "order": order_type,
            "scope": scope,
            **overrides,
        }
        return Order(salt=salt, **values)

    def delegation(self, scope: str, *to: str, **overrides: Any) -> Delegation:
        """The next delegation of a scope, of every role unless told otherwise."""
        named = tuple(Steward(name=name, key=self.keys[name].key) for name in to)
        values = {
            "roles": ROLES[1:],
            **self.common_fields(),
            **self.next_version_fields("soma/delegation/1", scope),
        }
        return Delegation(**values | {"scope": scope, "stewards": named} | overrides)

    def revocation(self, key: str, scope: str = "*") -> Revocation:
        """A key counts for nothing."""
        return Revocation(**self.common_fields(), scope=scope, key=key)

    # ------------------------------------------------------------------------------ desks

    def signing(self, name: str) -> SigningSession:
        """A steward at his own desk, with a shelf of his own."""
        signer = self.keys[name]
        network = self.network
        identity = Identity(
            name=name, cluster=CLUSTER, network=network.network, share="memory", key=signer.key
        )
        return SigningSession(
            home="",
            identity=identity,
            archive=DocumentList(),
            share=network.memory,
            clock=network.clock,
            unlock=lambda: signer,
            entropy=SeededEntropy("desk", name),
        )

    # ------------------------------------------------------------------------------ looking

    def get_effective_digest(
        self, name: str, type_: str = "soma/charter/1", scope: str = "*"
    ) -> str | None:
        """The hash of what a peer holds in force."""
        peer = self.network.peers[name]
        return load_effective_documents(peer.home, self.network.network).newest.get((type_, scope))

    def is_effective_everywhere(self, type_: str, scope: str, digest: str) -> bool:
        """Whether every peer holds this one in force."""
        return all(
            self.get_effective_digest(name, type_, scope) == digest for name in self.network.peers
        )

    def get_root_version(self, name: str) -> int:
        """The version of the root that a peer follows."""
        peer = self.network.peers[name]
        return load_effective_documents(peer.home, self.network.network).trust.root.version

    def tick(self, minutes: int = 10) -> dict[str, str]:
        """Everybody ticks once; what state each is in then."""
        self.network.clock.advance(minutes * 60_000)
        return {name: self.network.tick(name).state for name in sorted(self.network.peers)}


def replace_fields(body: Any, **fields: Any) -> Any:
    """The same document, but for some members."""
    return replace(body, **fields)
