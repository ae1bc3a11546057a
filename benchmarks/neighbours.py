"""Looking after 1,000 peers: whose heartbeats did not change, and all of whose did."""

from __future__ import annotations

import os
from dataclasses import replace
from hashlib import sha256

from benchmarks.measure import Target, Turn, contest, timed
from benchmarks.network import Network, network
from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.delivery.read_heartbeats import read_member_heartbeats
from peer.governance import authorization as governance_authorization
from peer.health.liveness import update_liveness
from peer.stewards.signing import load_current_roster
from peer.tick.phases import run_tick
from soma_protocol import canonical, limits, peer_documents
from soma_protocol.governance.documents import Member, MemberKey, Roster
from soma_protocol.peer_documents import HEARTBEAT as TYPE
from soma_protocol.peer_documents import Heartbeat
from soma_protocol.signing import Signer, parse_envelope

ROUNDS = 15
PEERS = 1_000  # one of them looks
SAME = "nothing changed"
STATS = "scandir of peers/ and a stat each"
NEW = "all changed"
LOOP = "read and verify in a loop"
TARGETS = (
    f"{SAME}: at most 4 times as long as a {STATS}",
    f"{NEW}: at most 1.5 times as long as to {LOOP}",
)


def run(rounds: int) -> None:
    """Print both tables."""
    with network(("core",)) as made:
        crowd = _Crowd(made)
        core = made.peers["core"]
        crowd.beat()
        run_tick(core)
        same: dict[str, Turn] = {
            SAME: lambda: _watch(core, changed=0),
            STATS: lambda: timed(lambda: _stats(crowd.folder)),
        }
        title = f"Looking after {PEERS - 1} neighbours who did not beat"
        contest(title, STATS, same, [Target(SAME, at_most=4)], rounds)

        def all_new() -> float:
            crowd.beat()
            return _watch(core, changed=len(crowd.signers))

        new: dict[str, Turn] = {NEW: all_new, LOOP: lambda: timed(crowd.verify)}
        title = f"Looking after {PEERS - 1} neighbours who all beat"
        contest(title, LOOP, new, [Target(NEW, at_most=1.5)], rounds)


def _watch(peer: Context, changed: int) -> float:
    """The seconds of listening and looking; checks how many heartbeats were new."""
    authorization = governance_authorization.get_authorization(peer)
    report = TickReport(peer.name)
    before = {name: row.seq for name, row in peer.home.neighbours.all().items()}

    def work() -> None:
        read_member_heartbeats(peer, authorization, report)
        update_liveness(peer, authorization, report)

    seconds = timed(work)
    after = peer.home.neighbours.all()
    found = sum(row.seq != before.get(name) for name, row in after.items())
    if found != changed or report.problems:
        raise RuntimeError(f"{found} heartbeats changed, not {changed}: {report.problems[:1]}")
    return seconds


def _stats(folder: str) -> None:
    with os.scandir(folder) as found:
        for entry in found:
            os.stat(f"{entry.path}/heartbeat.json")


class _Crowd:
    """Neighbours that only beat: their keys are in the roster, their heartbeats on the share."""

    def __init__(self, made: Network) -> None:
        self.folder = os.path.join(made.share, "peers")
        self.core = made.peers["core"]
        self.seq = 0
        self.signers = {
            f"peer-{number:03}": Signer(sha256(b"%d" % number).digest())
            for number in range(1, PEERS)
        }
        members = [
            Member(name=name, keys=(MemberKey(key=signer.key),))
            for name, signer in self.signers.items()
        ]
        current = load_current_roster(made.signing)
        assert isinstance(current.body, Roster)
        everybody = sorted([*current.body.members, *members], key=lambda member: member.name)
        made.signing.sign(
            replace(
                current.body,
                version=current.number + 1,
                prev=current.digest,
                members=tuple(everybody),
            )
        )
        for name in self.signers:
            os.mkdir(os.path.join(self.folder, name))
        run_tick(self.core)  # learns the roster, whose signed head the heartbeats then carry

    def beat(self) -> None:
        """Everybody's next heartbeat; nothing is synced, this is not what is measured."""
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
                next_beat_ms=self.core.next_beat_ms,
                lifecycle="idle",
                heads=heads,
            )
            path = os.path.join(self.folder, name, "heartbeat.json")
            with open(path + ".new", "wb") as file:
                file.write(peer_documents.sign_peer_document(heartbeat, signer))
            os.replace(path + ".new", path)

    def verify(self) -> None:
        """Open, decode canonically and check the signature of each, and nothing else."""
        for name, signer in self.signers.items():
            with open(os.path.join(self.folder, name, "heartbeat.json"), "rb") as file:
                data = file.read(limits.document_bytes_max + 1)
            if not parse_envelope(data, (TYPE,), limits.document_bytes_max).is_signed_by(
                signer.key
            ):
                raise RuntimeError(f"the heartbeat of {name} does not verify")
