"""Sign arbitrary steward documents for an in-memory network, including invalid ones."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from peer.home.effective_documents import (
    load_effective_documents,
)
from peer.home.storage.paths import Identity
from peer.membership.stewards.catalog import build_catalog
from peer.membership.stewards.reset import draft_reset, sign_reset
from peer.membership.stewards.roster_keys import attach_cluster_key
from peer.membership.stewards.signing import SigningSession
from peer.trust.governance.authorization import get_authorization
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
from soma_protocol.governance.trust import DELEGABLE_ROLES, ROLES, StewardBody, get_document_scope
from soma_protocol.signing import Signer
from soma_registry import layout
from tests.support.network import CLUSTER, DocumentList, Network, SeededEntropy

NAMES = ("kay", "lee", "max", "ned", "ola", "eve", "fay")


def get_path_and_digest(data: bytes) -> tuple[str, str]:
    """Return an encoded document's shared-folder path and digest, as claimed by its head."""
    head = canonical.decode(data)["head"]["signed"]
    return layout.document_path(head["document_type"], head["number"], head["hash"]), head["hash"]


class Stewards:
    """A set of steward keys that sign and publish any document, without checking it.

    Kay signed root 1 alone. The other keys gain authority through later roots and delegations.
    """

    def __init__(self, network: Network) -> None:
        self.network = network
        self.keys = {name: Signer(name.encode() * 10 + b"xx") for name in NAMES}
        self.keys["kay"] = network.steward
        body = network.root.body
        assert isinstance(body, Root)
        self.root = body
        self.hash = network.root.hash
        self.last: dict[tuple[str, str], tuple[int, str]] = {}
        for document in network.signing.archive:
            self.last[(document.type, document.scope)] = (document.number, document.hash)

    def common_fields(self) -> dict[str, Any]:
        """Return the network id, time and generation, which every document contains."""
        return {
            "network": self.network.network,
            "at": self.network.clock.wall_ms(),
            "generation": self.root.generation,
        }

    def sign_to_bytes(self, body: StewardBody, *signer_names: str) -> bytes:
        """Sign a document with the named stewards' keys and return it without publishing it."""
        signers = [self.keys[name] for name in signer_names]
        return verify.sign_document(body, self.network.network, *signers)

    def publish(self, data: bytes) -> str:
        """Write an encoded document to the shared folder and return its path."""
        path, _ = get_path_and_digest(data)
        self.network.files.write(path, data)
        return path

    def sign(self, body: StewardBody, *signer_names: str) -> str:
        """Sign and publish a document as the base of later versions, and return its digest."""
        data = self.sign_to_bytes(body, *signer_names)
        self.publish(data)
        _, digest = get_path_and_digest(data)
        number = getattr(body, "version", 0)
        self.last[(body.type, get_document_scope(body))] = (number, digest)
        return digest

    def next_version_fields(self, type_: str, scope: str) -> dict[str, Any]:
        """Return `version` and `prev` for the next document of a type and scope."""
        number, digest = self.last.get((type_, scope), (0, None))
        return {"version": number + 1, "prev": digest}

    def next_root(self, names: Iterable[str], **overrides: Any) -> Root:
        """Build the next root, in which the named stewards hold every role."""
        stewards = tuple(Steward(name=name, key=self.keys[name].key) for name in names)
        keys = tuple(sorted(steward.key for steward in stewards))
        roles = tuple(Role(role=role, keys=keys) for role in ROLES)
        values: dict[str, Any] = {
            **self.common_fields(),
            "version": self.root.version + 1,
            "prev": self.hash,
            "stewards": stewards,
            "roles": roles,
            **overrides,
        }
        return Root(**values)

    def rotate(self, names: Iterable[str], *signer_names: str, **overrides: Any) -> str:
        """Sign and publish the next root, make it the current one, and return its path."""
        body = self.next_root(names, **overrides)
        data = self.sign_to_bytes(body, *signer_names)
        self.root = body
        _, self.hash = get_path_and_digest(data)
        return self.publish(data)

    def charter(self, text: str = "a goal", scope: str = "*", **overrides: Any) -> Charter:
        """Build the next charter of a scope, with a single goal."""
        values = {
            **self.common_fields(),
            **self.next_version_fields("soma/charter/1", scope),
            **overrides,
        }
        return Charter(scope=scope, goals=(Goal(id="goal", text=text),), **values)

    def roster(self, *extra_names: str, without: str = "", **overrides: Any) -> Roster:
        """Build the next roster from the admitted peers, adding `extra_names`."""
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
        body = Roster(cluster=CLUSTER, **values)
        network = self.network
        if not network.encrypted or "cluster_key" in overrides:
            return body
        catalog = build_catalog((), network.memory, network.root, network.clock.wall_ms())
        return attach_cluster_key(body, catalog, list(self.keys.values()), network.entropy)

    def order(self, order_type: str, scope: str = "*", **overrides: Any) -> Order:
        """Build a halt, pause or resume order."""
        salt = canonical.encode_base32(self.network.entropy.random_bytes(16))
        values: dict[str, Any] = {
            **self.common_fields(),
            "order": order_type,
            "scope": scope,
            **overrides,
        }
        return Order(salt=salt, **values)

    def delegation(self, scope: str, *delegates: str, **overrides: Any) -> Delegation:
        """Build the next delegation of a scope, by default with every delegable role."""
        stewards = tuple(Steward(name=name, key=self.keys[name].key) for name in delegates)
        values: dict[str, Any] = {
            "roles": DELEGABLE_ROLES,
            **self.common_fields(),
            **self.next_version_fields("soma/delegation/1", scope),
        }
        values |= {"scope": scope, "stewards": stewards}
        return Delegation(**values | overrides)

    def revocation(self, key: str, scope: str = "*") -> Revocation:
        """Build a revocation of a key within a scope."""
        return Revocation(**self.common_fields(), scope=scope, key=key)

    def signing(self, name: str) -> SigningSession:
        """Return a signing session with an empty archive for the named steward."""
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

    def reset(self, steward: SigningSession, **options: Any) -> None:
        """Sign a reset with the options of `draft_reset`, and switch to the steward's new key."""
        self.keys[steward.identity.name] = reset_stewards(steward, **options)
        catalog = steward.load_catalog()
        self.root, self.hash = catalog.trust.root, catalog.trust.hash
        for slot, digest in catalog.effective.newest.items():
            self.last[slot] = (catalog.documents[digest].number, digest)

    def list_goals(self, name: str) -> list[str]:
        """Return the texts of the goals that are effective on the named peer."""
        return [goal.text for goal in get_authorization(self.network.peers[name]).policy.goals]

    def get_effective_digest(
        self, name: str, type_: str = "soma/charter/1", scope: str = "*"
    ) -> str | None:
        """Return the digest of the document that is effective on the named peer."""
        peer = self.network.peers[name]
        return load_effective_documents(peer.home, self.network.network).newest.get((type_, scope))

    def is_effective_everywhere(self, type_: str, scope: str, digest: str) -> bool:
        """Return whether this document is the effective one on every peer."""
        return all(
            self.get_effective_digest(name, type_, scope) == digest for name in self.network.peers
        )

    def get_root_version(self, name: str) -> int:
        """Return the version of the root that the named peer trusts."""
        peer = self.network.peers[name]
        return load_effective_documents(peer.home, self.network.network).trust.root.version

    def tick(self, minutes: int = 10) -> dict[str, str]:
        """Advance the clock, tick every peer once, and return their states by name."""
        self.network.clock.advance(minutes * 60_000)
        return {name: self.network.tick(name).state for name in sorted(self.network.peers)}


def reset_stewards(steward: SigningSession, **options: Any) -> Signer:
    """Sign a reset with the options of `draft_reset`, and return the session's new key."""
    signer = Signer(steward.entropy.random_bytes(32))
    sign_reset(steward, draft_reset(steward, **options), signer)
    steward.identity = replace(steward.identity, key=signer.key)
    steward.unlock = lambda: signer
    return signer


def replace_fields(body: Any, **fields: Any) -> Any:
    """Return a copy of a document body with some fields replaced."""
    return replace(body, **fields)
