"""Verifying what stewards signed: a roster of 1,000 and a chain of 50 roots, 3 of 5 keys each."""

from __future__ import annotations

from dataclasses import dataclass, replace

from benchmarks.measure import Target, Turn, contest, timed, typical
from benchmarks.network import memory, network
from peer.core.context import Context
from peer.governance.refresh import read_shared_documents
from soma_protocol import canonical
from soma_protocol.canonical import decode_base64, sha256_hex
from soma_protocol.encryption import derive_decryption_key
from soma_protocol.governance.documents import Member, MemberKey, Role, Root, Roster, Steward
from soma_protocol.governance.trust import ROLES, StewardBody, Trust, build_root_trust
from soma_protocol.governance.verify import (
    sign_document,
    verify_first_root,
    verify_next_root,
    verify_non_root_document,
)
from soma_protocol.signing import Signer, pre_auth_encode, verify_signature
from soma_registry import layout, steward_documents

ROUNDS = 100  # with 25 the ratio differs by a tenth from run to run
MEMBERS = 1_000
ROOTS = 50
KEYS = 5
THRESHOLD = 3
FACTOR = 1.5
LOOKS = 5
BARE = "the signatures alone"
TICK = "of a network with one of each"
OURS = "roster and roots, verified"
ROSTER = "the roster alone"
CHAIN = "the roots alone"
TARGETS = (
    f"a roster of {MEMBERS:,} members and a chain of {ROOTS} roots: at most {FACTOR} times as long"
    " as the same signatures alone",
)

Check = tuple[bytes, bytes, bytes]  # key, message, signature


@dataclass(frozen=True, slots=True)
class Signed:
    """The chain of roots, then the roster, as bytes; and each signature that they carry."""

    roots: tuple[bytes, ...]
    roster: bytes

    def checks(self) -> list[Check]:
        """What a bare check of all signatures is handed."""
        return [one for data in (*self.roots, self.roster) for one in _checks(data)]


def run(rounds: int) -> None:
    """Print the tables: verifying all of it anew, and a look at a share that shows nothing new."""
    signed = _signed()
    checks = signed.checks()
    last = _last(signed.roots)

    def bare() -> None:
        for check in checks:
            assert verify_signature(*check)

    turns: dict[str, Turn] = {
        BARE: lambda: timed(bare),
        OURS: lambda: timed(lambda: verify_non_root_document(signed.roster, _last(signed.roots))),
        CHAIN: lambda: timed(lambda: _last(signed.roots)),
        ROSTER: lambda: timed(lambda: verify_non_root_document(signed.roster, last)),
    }
    title = f"{len(checks)} signatures over {MEMBERS:,} members and {ROOTS} roots"
    contest(title, BARE, turns, [Target(OURS, at_most=FACTOR)], rounds)
    _second_look(signed, rounds)


def _second_look(signed: Signed, rounds: int) -> None:
    """What all of it costs a tick that finds nothing new, beside a network of one of each."""
    with network(("core",), within=memory()) as small, network(("core",), within=memory()) as big:
        peers = {TICK: small.peers["core"], "after all of it": big.peers["core"]}
        _learn(big.peers["core"], signed)
        turns: dict[str, Turn] = {
            name: lambda peer=peer: typical(lambda: read_shared_documents(peer), LOOKS)  # type: ignore[misc]
            for name, peer in peers.items()
        }
        contest("A look at a share that shows nothing new", TICK, turns, [], rounds)


def _learn(peer: Context, signed: Signed) -> None:
    """Another network's documents in this home and on its share, as if they were its own."""
    network_id = verify_first_root(signed.roots[0]).digest
    peer.identity = replace(peer.identity, network=network_id, cluster="lab.eu")
    for data in (*signed.roots, signed.roster):
        head = canonical.decode(data)["head"]["signed"]
        peer.share.write(layout.document_path(head["of"], head["number"], head["hash"]), data)
    for path in steward_documents.iter_document_paths(peer.share):
        if steward_documents.fetch_document(peer.share, path) not in (*signed.roots, signed.roster):
            peer.share.remove(path)
    with peer.home.transaction():
        peer.home.db.write("DELETE FROM document")
        peer.home.documents.save(verify_first_root(signed.roots[0]), peer.clock.wall_ms())
    assert not read_shared_documents(peer)
    assert len(peer.home.documents.get_digests()) == ROOTS + 1


def _checks(data: bytes) -> list[Check]:
    """Each signature of a document and of its head."""
    value = canonical.decode(data)
    return [
        (
            decode_base64(entry["key"], 32),
            pre_auth_encode(part["signed"]["type"], canonical.encode(part["signed"])),
            decode_base64(entry["sig"], 64),
        )
        for part in (value, value["head"])
        for entry in part["signatures"]
    ]


def _last(roots: tuple[bytes, ...]) -> Trust:
    """The trust that a chain of roots ends with, each verified by the one before."""
    document = verify_first_root(roots[0])
    network_id = document.digest
    trust = _trust(network_id, document.body, document.digest)
    for data in roots[1:]:
        document = verify_next_root(data, trust)
        trust = _trust(network_id, document.body, document.digest)
    return trust


def _trust(network_id: str, body: StewardBody, digest: str) -> Trust:
    assert isinstance(body, Root)
    return build_root_trust(network_id, body, digest)


def _signed() -> Signed:
    """Each root has one key more than the one before, and one less; three sign for both."""
    signers = [Signer(bytes((n, 1)) * 16) for n in range(ROOTS + KEYS)]
    roots: list[bytes] = []
    network_id = ""
    prev = None
    for n in range(ROOTS):
        mine = signers[n : n + KEYS]
        body = _root(n + 1, network_id, prev, mine)
        data = sign_document(body, network_id, *mine[:THRESHOLD])
        prev = canonical.decode(data)["head"]["signed"]["hash"]
        network_id = network_id or prev
        roots.append(data)
    body_ = Roster(network=network_id, cluster="lab.eu", version=1, at=0, members=_members())
    return Signed(tuple(roots), sign_document(body_, network_id, *mine[:THRESHOLD]))


def _root(version: int, network_id: str, prev: str | None, signers: list[Signer]) -> Root:
    keys = tuple(sorted(one.key for one in signers))
    return Root(
        version=version,
        network=network_id,
        prev=prev,
        at=0,
        stewards=tuple(Steward(name=f"s{n}", key=key) for n, key in enumerate(keys)),
        roles=tuple(Role(role=role, keys=keys, threshold=THRESHOLD) for role in ROLES),
    )


def _members() -> tuple[Member, ...]:
    signers = [Signer(sha256_hex(str(n).encode()).encode()[:32]) for n in range(MEMBERS)]
    return tuple(
        Member(
            name=f"peer-{n:04}",
            keys=(MemberKey(key=one.key, encryption=derive_decryption_key(one).key),),
        )
        for n, one in enumerate(signers)
    )
