"""Verifying a roster of 1,000 members and a chain of 50 roots with five stewards each."""

from __future__ import annotations

from dataclasses import dataclass, replace

from benchmarks.measure import Target, Trial, compare, measure, measure_median
from benchmarks.network import find_tmpfs, temporary_network
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.governance.refresh import read_shared_documents
from soma_protocol import canonical
from soma_protocol.canonical import decode_base64, sha256_hex
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.governance.documents import Member, MemberKey, Role, Root, Roster, Steward
from soma_protocol.governance.trust import ROLES, StewardBody, Trust, build_root_trust
from soma_protocol.governance.verify import (
    sign_document,
    verify_document,
    verify_first_root,
    verify_next_root,
)
from soma_protocol.signing import Signer, pre_auth_encode, verify_signature
from soma_registry import layout, steward_documents

ROUNDS = 100  # With 25 rounds, the ratio varies by 10% between runs.
MEMBERS = 1_000
ROOTS = 50
KEYS = 5
FACTOR = 1.5
SCANS = 5
SIGNATURES_ONLY = "signature checks only"
SMALL_NETWORK = "one root, one member"
FULL_VERIFICATION = "roster and roots"
ROSTER = "roster only"
CHAIN = "roots only"
TARGETS = (
    (
        f"a roster of {MEMBERS:,} members and a chain of {ROOTS} roots: at most {FACTOR} times as "
        "long as checking only their signatures"
    ),
)

SignatureCheck = tuple[bytes, bytes, bytes]  # key, message, signature


@dataclass(frozen=True, slots=True)
class SignedDocuments:
    """A serialized chain of roots and a roster."""

    roots: tuple[bytes, ...]
    roster: bytes

    def checks(self) -> list[SignatureCheck]:
        """Return the inputs for verifying every signature in the documents."""
        return [
            check for data in (*self.roots, self.roster) for check in _list_signature_checks(data)
        ]


def run(rounds: int) -> None:
    """Print the time of a full verification and of a scan that finds no new documents."""
    signed = _build_documents()
    checks = signed.checks()
    trust = _verify_root_chain(signed.roots)

    def check_signatures() -> None:
        for check in checks:
            assert verify_signature(*check)

    trials: dict[str, Trial] = {
        SIGNATURES_ONLY: lambda: measure(check_signatures),
        FULL_VERIFICATION: lambda: measure(
            lambda: verify_document(signed.roster, _verify_root_chain(signed.roots))
        ),
        CHAIN: lambda: measure(lambda: _verify_root_chain(signed.roots)),
        ROSTER: lambda: measure(lambda: verify_document(signed.roster, trust)),
    }
    title = f"{len(checks)} signatures over {MEMBERS:,} members and {ROOTS} roots"
    compare(title, SIGNATURES_ONLY, trials, [Target(FULL_VERIFICATION, at_most=FACTOR)], rounds)
    _compare_idle_scans(signed, rounds)


def _compare_idle_scans(signed: SignedDocuments, rounds: int) -> None:
    """Compare scans that find no new documents in a large and a minimal network."""
    with (
        temporary_network(("core",), parent=find_tmpfs()) as small,
        temporary_network(("core",), parent=find_tmpfs()) as big,
    ):
        peers = {
            SMALL_NETWORK: small.peers["core"],
            f"{ROOTS} roots, {MEMBERS:,} members": big.peers["core"],
        }
        _install_documents(big.peers["core"], signed)
        trials: dict[str, Trial] = {
            name: lambda peer=peer: measure_median(lambda: read_shared_documents(peer), SCANS)  # type: ignore[misc]
            for name, peer in peers.items()
        }
        compare("Scanning a shared folder without new documents", SMALL_NETWORK, trials, [], rounds)


def _install_documents(peer: LocalPeer, signed: SignedDocuments) -> None:
    """Replace the steward documents in a peer's home and shared folder with the given ones."""
    network_id = verify_first_root(signed.roots[0]).hash
    peer.identity = replace(peer.identity, network=network_id, cluster="lab.eu")
    for data in (*signed.roots, signed.roster):
        head = canonical.decode(data)["head"]["signed"]
        peer.share.write(
            layout.document_path(head["document_type"], head["number"], head["hash"]), data
        )
    for path in steward_documents.iter_document_paths(peer.share):
        if steward_documents.fetch_document(peer.share, path) not in (*signed.roots, signed.roster):
            peer.share.remove(path)
    with peer.home.transaction():
        peer.home.db.write("DELETE FROM document")
        peer.home.documents.save(verify_first_root(signed.roots[0]), peer.clock.wall_ms())
    assert not read_shared_documents(peer)
    assert len(peer.home.documents.get_digests()) == ROOTS + 1


def _list_signature_checks(data: bytes) -> list[SignatureCheck]:
    """Return the signature checks for a document and its head."""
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


def _verify_root_chain(roots: tuple[bytes, ...]) -> Trust:
    """Verify each root against its predecessor and return the resulting trust."""
    document = verify_first_root(roots[0])
    network_id = document.hash
    trust = _build_trust(network_id, document.body, document.hash)
    for data in roots[1:]:
        document = verify_next_root(data, trust)
        trust = _build_trust(network_id, document.body, document.hash)
    return trust


def _build_trust(network_id: str, body: StewardBody, digest: str) -> Trust:
    assert isinstance(body, Root)
    return build_root_trust(network_id, body, digest)


def _build_documents() -> SignedDocuments:
    """Build the roots and the roster. Each root replaces one key of its predecessor."""
    signers = [Signer(bytes((index, 1)) * 16) for index in range(ROOTS + KEYS)]
    roots: list[bytes] = []
    network_id = ""
    prev = None
    for index in range(ROOTS):
        root_signers = signers[index : index + KEYS]
        body = _build_root(index + 1, network_id, prev, root_signers)
        data = sign_document(body, network_id, root_signers[0])
        prev = canonical.decode(data)["head"]["signed"]["hash"]
        network_id = network_id or prev
        roots.append(data)
    roster = Roster(network=network_id, cluster="lab.eu", version=1, at=0, members=_build_members())
    return SignedDocuments(tuple(roots), sign_document(roster, network_id, root_signers[0]))


def _build_root(version: int, network_id: str, prev: str | None, signers: list[Signer]) -> Root:
    keys = tuple(sorted(signer.key for signer in signers))
    return Root(
        version=version,
        network=network_id,
        prev=prev,
        at=0,
        stewards=tuple(Steward(name=f"s{index}", key=key) for index, key in enumerate(keys)),
        roles=tuple(Role(role=role, keys=keys) for role in ROLES),
    )


def _build_members() -> tuple[Member, ...]:
    signers = [Signer(sha256_hex(str(index).encode()).encode()[:32]) for index in range(MEMBERS)]
    return tuple(
        Member(
            name=f"peer-{index:04}",
            keys=(MemberKey(key=signer.key, encryption=derive_decryption_key(signer).key),),
        )
        for index, signer in enumerate(signers)
    )
