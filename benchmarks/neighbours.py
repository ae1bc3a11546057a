"""Reading the heartbeats of 1,000 peers when none has changed and when all have changed."""

from __future__ import annotations

import os
from dataclasses import replace
from hashlib import sha256

from benchmarks.measure import Target, Trial, compare, measure
from benchmarks.network import Network, temporary_network
from peer.kernel.base.encryption.keyring import get_writing_key
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.tick_report import TickReport
from peer.kernel.delivery.read_heartbeats import read_member_heartbeats
from peer.kernel.health.liveness import update_liveness
from peer.kernel.tick.phases import run_tick
from peer.trust.governance import authorization as governance_authorization
from peer.trust.stewards.signing import load_current_roster
from soma_protocol import canonical, limits, peer_documents
from soma_protocol.encrypted_fields import (
    build_heartbeat_context,
    decrypt_fields,
    encrypt_heartbeat,
)
from soma_protocol.governance.documents import Member, MemberKey, Roster
from soma_protocol.peer_documents import Heartbeat
from soma_protocol.signing import Signer, parse_envelope

ROUNDS = 15
PEERS = 1_000  # This includes the measured peer.
UNCHANGED = "nothing changed"
STATS = "scandir of peers/ and a stat each"
CHANGED = "all changed"
LOOP = "read and verify in a loop"
TARGETS = (
    f"{UNCHANGED}: at most 4 times as long as a {STATS}",
    f"{CHANGED}: at most 1.5 times as long as to {LOOP}",
)


def run(rounds: int) -> None:
    """Print the comparisons for unchanged and changed heartbeats."""
    with temporary_network(("core",)) as network:
        neighbours = _FakeNeighbours(network)
        core = network.peers["core"]
        neighbours.write_heartbeats()
        run_tick(core)
        unchanged_trials: dict[str, Trial] = {
            UNCHANGED: lambda: _measure_scan(core, expected_changes=0),
            STATS: lambda: measure(lambda: _stat_heartbeats(neighbours.folder)),
        }
        title = f"Reading {PEERS - 1} unchanged heartbeats"
        compare(title, STATS, unchanged_trials, [Target(UNCHANGED, at_most=4)], rounds)

        def measure_changed() -> float:
            neighbours.write_heartbeats()
            return _measure_scan(core, expected_changes=len(neighbours.signers))

        changed_trials: dict[str, Trial] = {
            CHANGED: measure_changed,
            LOOP: lambda: measure(neighbours.verify),
        }
        title = f"Reading {PEERS - 1} new heartbeats"
        compare(title, LOOP, changed_trials, [Target(CHANGED, at_most=1.5)], rounds)


def _measure_scan(peer: LocalPeer, expected_changes: int) -> float:
    """Time reading heartbeats and updating liveness, and check how many heartbeats changed."""
    authorization = governance_authorization.get_authorization(peer)
    report = TickReport(peer.name)
    before = {name: row.seq for name, row in peer.home.neighbours.all().items()}

    def work() -> None:
        read_member_heartbeats(peer, authorization, report)
        update_liveness(peer, authorization, report)

    seconds = measure(work)
    after = peer.home.neighbours.all()
    changes = sum(row.seq != before.get(name) for name, row in after.items())
    if changes != expected_changes or report.problems:
        raise RuntimeError(
            f"{changes} heartbeats changed, not {expected_changes}: {report.problems[:1]}"
        )
    return seconds


def _stat_heartbeats(folder: str) -> None:
    with os.scandir(folder) as entries:
        for entry in entries:
            os.stat(f"{entry.path}/heartbeat.json")


class _FakeNeighbours:
    """Members that exist only as roster entries and heartbeat files."""

    def __init__(self, network: Network) -> None:
        self.folder = os.path.join(network.share, "peers")
        self.core = network.peers["core"]
        self.seq = 0
        self.signers = {
            f"peer-{number:03}": Signer(sha256(b"%d" % number).digest())
            for number in range(1, PEERS)
        }
        members = [
            Member(name=name, keys=(MemberKey(key=signer.key),))
            for name, signer in self.signers.items()
        ]
        current = load_current_roster(network.signing)
        assert isinstance(current.body, Roster)
        all_members = sorted([*current.body.members, *members], key=lambda member: member.name)
        network.signing.sign(
            replace(
                current.body,
                version=current.number + 1,
                prev=current.hash,
                members=tuple(all_members),
            )
        )
        for name in self.signers:
            os.mkdir(os.path.join(self.folder, name))
        run_tick(self.core)  # This loads the roster, whose signed head the heartbeats include.

    def write_heartbeats(self) -> None:
        """Write every member's next heartbeat, without fsync because this is not measured."""
        self.seq += 1
        now = self.core.clock.wall_ms()
        heads = governance_authorization.get_heartbeat_heads(self.core)
        for name, signer in self.signers.items():
            heartbeat = Heartbeat(
                network=self.core.identity.network,
                author=self.core.full_address(name),
                key=signer.key,
                epoch=canonical.encode_base32(signer.public[:16]),
                seq=self.seq,
                tick=self.seq,
                at=now,
                next_tick_ms=self.core.next_tick_ms,
                lifecycle="idle",
                heads=heads,
            )
            heartbeat = encrypt_heartbeat(heartbeat, get_writing_key(self.core))
            path = os.path.join(self.folder, name, "heartbeat.json")
            with open(path + ".new", "wb") as file:
                file.write(peer_documents.sign_peer_document(heartbeat, signer))
            os.replace(path + ".new", path)

    def verify(self) -> None:
        """Read and parse each heartbeat and verify and decrypt it, as a baseline."""
        key = get_writing_key(self.core)
        assert key is not None
        for name, signer in self.signers.items():
            with open(os.path.join(self.folder, name, "heartbeat.json"), "rb") as file:
                data = file.read(limits.document_bytes_max + 1)
            envelope = parse_envelope(data, (peer_documents.HEARTBEAT,), limits.document_bytes_max)
            if not envelope.is_signed_by(signer.key):
                raise RuntimeError(f"the heartbeat of {name} does not verify")
            context = build_heartbeat_context(self.core.identity.network, envelope.signed["author"])
            decrypt_fields(key, context, envelope.signed["encrypted"])
