"""Cost of `admit`, `halt` and `join` after 1,000 single admissions.

Each admission calls the function behind `peer member admit`, and a peer in the steward's home reads
every version. Each trial runs the real command on a fresh copy of its network and counts its CPU
time. A roster holds at most 1,000 members, so the measured `admit` is the thousandth.
"""

from __future__ import annotations

import os
import resource
import shutil
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from benchmarks.measure import Target, compare, format_seconds, print_verdict
from benchmarks.network import Network
from peer.governance.refresh import read_shared_documents
from peer.stewards.admission import admit_peer, apply_card, sign_member_changes
from peer.stewards.describe import format_key_fingerprint
from peer.stewards.signing import get_roster_and_draft
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.peer_documents import Card, sign_peer_document
from soma_protocol.signing import Signer
from soma_registry import layout, peer_folder

ROUNDS = 7
MEMBERS = 1_000
SINGLY = "1,000 admitted singly"
AT_ONCE = "1,000 admitted at once"
SMALL = "10 members"
HISTORY_TARGET = Target(SINGLY, at_most=1.5)
SIZE_TARGET = Target(SINGLY, at_most=3)
MAX_CHARTER_MB = 5
TARGETS = (
    f"admit, halt and join: {SINGLY} ÷ {AT_ONCE} {HISTORY_TARGET.format_bound()}",
    f"halt: {SINGLY} ÷ {SMALL} {SIZE_TARGET.format_bound()}",
    f"charter/, including the packed history, under {MAX_CHARTER_MB} MB",
)


class Cluster:
    """A saved network that is one admission short of its size."""

    def __init__(self, folder: Path, size: int, *, singly: bool) -> None:
        """Create the network in `folder`, with one roster per member if `singly` is set."""
        self.live = folder / "live"
        self.saved = folder / "saved"
        self.live.mkdir(parents=True)
        network = Network(str(self.live), ["core"])
        signing = network.signing
        last, *cards = (_publish_card(network) for _ in range(size - 1))
        if singly:
            for card in cards:
                admit_peer(signing, card.name, None, reuse=False, confirm=lambda _: True)
                read_shared_documents(network.peers["core"])
        else:
            current, draft = get_roster_and_draft(signing, signing.load_catalog())
            members = {card.name: apply_card(None, card, None) for card in cards}
            sign_member_changes(signing, current, draft, members)
            read_shared_documents(network.peers["core"])
        network.close()
        shutil.copytree(self.live, self.saved)
        guest = ["--home", str(self.live / "guest")]
        self.commands = {
            "admit": [
                "member",
                "admit",
                last.name,
                "--fingerprint",
                format_key_fingerprint(last.key),
            ],
            "halt": ["halt", "--reason", "drill"],
            "join": ["join", network.share, "--name", "guest", *guest],
            "audit": ["steward", "audit", "--network", network.share, *guest],
        }

    def run_command(self, command: str) -> float:
        """Restore the saved network, run a command and return its CPU time in seconds."""
        for part in (
            "guest",
            "home/stewards",
            "share/charter",
            "share/orders",
            "share/peers/guest",
        ):
            shutil.rmtree(self.live / part, ignore_errors=True)
            if (self.saved / part).exists():
                shutil.copytree(self.saved / part, self.live / part)
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run(
            [sys.executable, "-m", "peer", *self.commands[command]],
            env=os.environ | {"PEER_HOME": str(self.live / "home")},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=True,
        )
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def _publish_card(network: Network) -> Card:
    """Publish a request to join. Names are random, because sorted ones would pack better."""
    signer = Signer(network.entropy.random_bytes(32))
    card = Card(
        network=network.signing.identity.network,
        name=f"agent-{network.entropy.random_bytes(5).hex()}",
        cluster=network.signing.identity.cluster,
        key=signer.key,
        at=network.clock.wall_ms(),
        encryption=derive_decryption_key(signer).key,
    )
    share = network.signing.share
    share.make_folder(layout.peer_folder(card.name))
    peer_folder.write_card(share, card.name, sign_peer_document(card, signer))
    return card


def report_costs(clusters: dict[str, Cluster], rounds: int) -> None:
    """Print the commands' CPU times, the size of `charter/` and the time of a full audit."""
    comparisons = [(command, AT_ONCE, HISTORY_TARGET) for command in ("admit", "halt", "join")]
    for command, baseline, target in (*comparisons, ("halt", SMALL, SIZE_TARGET)):
        trials = {row: partial(clusters[row].run_command, command) for row in (baseline, SINGLY)}
        compare(f"CPU time of `peer {command}`", baseline, trials, [target], rounds)
    cluster = clusters[SINGLY]
    cluster.run_command("admit")
    files = list((cluster.live / "share" / layout.CHARTER).iterdir())
    size_mb = sum(file.stat().st_size for file in files) / 1e6
    print_verdict(
        "charter/ with its packs",
        f"under {MAX_CHARTER_MB} MB",
        f"{size_mb:.2f} MB in {len(files)} files",
        size_mb < MAX_CHARTER_MB,
    )
    print(
        f"\n  `peer steward audit` by a non-member: {format_seconds(cluster.run_command('audit'))}"
    )


def run(rounds: int) -> None:
    """Build the three networks, which takes a few minutes, and print their costs."""
    with tempfile.TemporaryDirectory(prefix="soma-benchmark-") as folder:
        clusters = {
            SMALL: Cluster(Path(folder, "small"), 10, singly=True),
            AT_ONCE: Cluster(Path(folder, "at-once"), MEMBERS, singly=False),
            SINGLY: Cluster(Path(folder, "singly"), MEMBERS, singly=True),
        }
        report_costs(clusters, rounds)
