"""A network with a real shared folder and real homes, and the operations to run in it.

A `World` keeps everything under one base folder: homes, shared folder, ledger and clock offset. It
can therefore be prepared once and restored by copying for each trial. An `Operation` is the work of
one command, and `World.run` performs it in the current process.
"""

from __future__ import annotations

import _sqlite3
import ctypes
import hashlib
import itertools
import os
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from peer.bus.mail.attachments import AttachmentSource
from peer.home import keys
from peer.home.clock import Clock, ClockReading, SystemClock
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.shared_folder import open_share
from peer.home.storage.paths import list_identities, select_identity
from peer.interfaces.views.action_items import list_action_items
from peer.knowledge.insights.beliefs import Beliefs
from peer.membership import repair
from peer.membership.join import join_network
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.charters import build_next_charter, get_base_charter
from peer.membership.stewards.create_network import create_network
from peer.membership.stewards.decisions import sign_decision
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.store import FolderArchive
from peer.service.doctor.checks import run_diagnostics
from peer.service.tick.phases import run_tick
from peer.trust.approvals.decisions import find_approval
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Body, Dispute, Note, Question, Retraction
from soma_registry.interface import Share
from tests.crash.ledger import (
    Findings,
    Ledger,
    find_databases,
    install_audit_triggers,
    verify_homes,
)
from tests.support import homes
from tests.support.network import SeededEntropy, make_insight, send_items

PEERS = ("core", "scout", "smith")
MAILBOX = "kay"
QUARTER_DAY_MS = DAY_MS // 4
MAX_RECOVERY_ROUNDS = 10
_NO_PROCESS = 2**22 + 1
_SQLITE_TESTCTRL_PRNG_SEED = 28

Reporter = Callable[..., None]
ShareWrapper = Callable[[Share], Share]


class OffsetClock(SystemClock):
    """The system clock, shifted forward by a fixed number of milliseconds."""

    def __init__(self, offset_ms: int) -> None:
        super().__init__()
        self.offset_ms = offset_ms

    def wall_ms(self) -> int:
        return super().wall_ms() + self.offset_ms

    def monotonic_ms(self) -> int:
        return super().monotonic_ms() + self.offset_ms

    def boot_id(self) -> str:
        return "the only one"


class CountingClock:
    """A clock that advances 1 ms per reading, so that a repeated operation sees the same times."""

    def __init__(self, start: ClockReading) -> None:
        self._start = start
        self._readings = itertools.count()

    def wall_ms(self) -> int:
        return self._start.wall_ms + next(self._readings)

    def monotonic_ms(self) -> int:
        return self._start.monotonic_ms + next(self._readings)

    def boot_id(self) -> str:
        return self._start.boot_id


def _seed_sqlite() -> None:
    """Seed SQLite's random WAL salt, without which no two worlds are byte-identical."""
    with suppress(OSError, AttributeError):
        library = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
        library.sqlite3_test_control(_SQLITE_TESTCTRL_PRNG_SEED, 1, None)


@dataclass(frozen=True)
class Operation:
    """One command run by one peer.

    Attributes:
        scene: The row of the results table in which it is counted.
        kind: The name of a `World` method, without the leading underscore.
    """

    scene: str
    kind: str
    peer_name: str
    to: tuple[str, ...] = ()
    text: str = ""

    @property
    def is_retried(self) -> bool:
        """Whether a user who sees this command fail runs it again."""
        return self.kind in ("repair", "join", "admit", "approve")

    def __str__(self) -> str:
        parts = [self.kind, self.peer_name, ",".join(self.to), self.text]
        return " ".join(part for part in parts if part)


def unwrapped_share(share: Share) -> Share:
    return share


class World:
    """A network of real homes and a shared folder under one base directory."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.home = base / "home"
        self.share = base / "share"
        self.ledger = Ledger(base / "ledger")
        self._offset_file = base / "later_ms"
        self._clock: Clock | None = None

    # ------------------------------------------------------------------------------ setup

    def set_up_network(self) -> None:
        """Create a network with three admitted peers and no messages."""
        self.base.mkdir(parents=True, exist_ok=True)
        self._offset_file.write_text("0")
        create_network(
            *(str(self.home), str(self.share), "lab", "kay", None),
            *(self.clock(), SeededEntropy("kay")),
        )
        for name in PEERS:
            self.run(Operation("", "join", name), seed=name)
            self.run(Operation("", "admit", name), seed=name)
        install_audit_triggers(self.home)

    def enable_governance(self) -> None:
        """Require steward approval for insights."""
        self.run(Operation("", "join", MAILBOX), seed=MAILBOX)
        signing = self.open_signing("govern")
        admit_peer(signing, MAILBOX, None, reuse=False, confirm=lambda shown: False, steward=True)
        sections = {
            "policy": (Rule(effect="publish", kind="insight", verdict="approve"),),
        }
        signing.sign(build_next_charter(signing, "*", sections, get_base_charter(signing, "*")))
        install_audit_triggers(self.home)

    def advance_time(self, ms: int) -> None:
        """Advance the clock of every process in this world by `ms` milliseconds."""
        self._offset_file.write_text(str(int(self._offset_file.read_text()) + ms))

    def clock(self) -> Clock:
        """Return the clock that processes in this world use."""
        return self._clock or OffsetClock(int(self._offset_file.read_text()))

    def make_repeatable(self, start: ClockReading) -> None:
        """Fix time, randomness and the pid, so that an operation always writes the same bytes."""
        self._clock = CountingClock(start)
        _seed_sqlite()
        os.getpid = lambda: _NO_PROCESS  # The pid appears in temporary file names.

    def digest(self) -> bytes:
        """Return the SHA-256 hash of all file names, modes and contents in the world."""
        hasher = hashlib.sha256()
        for path in sorted(self.base.rglob("*"), key=str):
            data = path.read_bytes() if path.is_file() else b""
            hasher.update(f"{path}\0{path.lstat().st_mode} {len(data)}\0".encode())
            hasher.update(data)
        return hasher.digest()

    def copy_to(self, base: Path) -> None:
        """Copy the whole world to another folder, replacing that folder."""
        shutil.rmtree(base, ignore_errors=True)
        shutil.copytree(self.base, base, symlinks=True)

    # ------------------------------------------------------------------------------ operations

    def open_context(
        self, name: str, seed: object = None, wrap_share: ShareWrapper = unwrapped_share
    ) -> LocalPeer:
        """Open a peer the way a new process would."""
        folder, identity = select_identity(str(self.home), "peers", name, None)
        entropy = None if seed is None else SeededEntropy("act", name, seed)
        peer = open_peer(folder, identity, clock=self.clock(), entropy=entropy)
        peer.raw_share = wrap_share(peer.raw_share)
        return peer

    def open_signing(
        self, seed: object, wrap_share: ShareWrapper = unwrapped_share
    ) -> SigningSession:
        """Open a signing session for the steward."""
        folder, identity = select_identity(str(self.home), "stewards", None, None)
        return SigningSession(
            home=str(self.home),
            identity=identity,
            archive=FolderArchive(folder),
            share=wrap_share(open_share(str(self.share), "kay")),
            clock=self.clock(),
            entropy=SeededEntropy("desk", seed),
            unlock=lambda: keys.load_key(folder),
        )

    def run(
        self,
        operation: Operation,
        *,
        seed: object,
        report: Reporter | None = None,
        wrap_share: ShareWrapper = unwrapped_share,
    ) -> None:
        """Run an operation in this process and pass its output to `report` if it succeeds."""
        output = getattr(self, f"_{operation.kind}")(operation, seed, wrap_share)
        if report is not None:
            report(**output)

    def record_attempt(self, operation: Operation) -> Operation:
        """Record in the ledger that an operation is about to send a message."""
        if operation.text:
            self.ledger.append(
                "attempted", by=operation.peer_name, text=operation.text, recipients=operation.to
            )
        return operation

    def record_success(self, operation: Operation, output: dict[str, Any]) -> None:
        """Record in the ledger what an operation reported as done."""
        if operation.kind == "admit":
            self.ledger.append("admitted", name=operation.peer_name)
        if operation.text:
            recipients = sorted(find_databases(self.home))
            self.ledger.append(
                "confirmed",
                by=operation.peer_name,
                text=operation.text,
                recipients=recipients,
                **output,
            )

    def run_all(self, *operations: Operation) -> None:
        """Run operations without faults and record them in the ledger."""
        for number, operation in enumerate(operations):
            output: dict[str, Any] = {}
            self.record_attempt(operation)
            self.run(operation, seed=f"calm {number} {operation}", report=output.update)
            self.record_success(operation, output)

    def _send(self, operation: Operation, seed: object, wrap_share: ShareWrapper) -> dict[str, Any]:
        return self._write(operation, Note(text=operation.text), seed, wrap_share)

    def _share(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper
    ) -> dict[str, Any]:
        return self._write(operation, make_insight(operation.text), seed, wrap_share)

    def _ask(self, operation: Operation, seed: object, wrap_share: ShareWrapper) -> dict[str, Any]:
        return self._write(
            operation, Question(text=operation.text, topics=("metal",)), seed, wrap_share
        )

    def _dispute(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper
    ) -> dict[str, Any]:
        return self._write(
            operation, Dispute(reason=operation.text), seed, wrap_share, about="insight"
        )

    def _retract(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper
    ) -> dict[str, Any]:
        return self._write(
            operation, Retraction(reason=operation.text), seed, wrap_share, about="insight"
        )

    def _approve(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper
    ) -> dict[str, Any]:
        peer = self.open_context(operation.peer_name, seed)
        signing = self.open_signing(seed, wrap_share)
        for item in list_action_items(peer, offline=True):
            if item.kind == "approval":
                assert item.id is not None
                sign_decision(signing, peer, find_approval(peer, item.id), approve=True)
        peer.home.close()
        return {}

    def _write(
        self,
        operation: Operation,
        body: Body,
        seed: object,
        wrap_share: ShareWrapper,
        about: str | None = None,
    ) -> dict[str, Any]:
        peer = self.open_context(operation.peer_name, seed, wrap_share)
        content = operation.text.encode() * 10_000
        files = (
            [AttachmentSource("data", lambda: [content])] if "with a file" in operation.text else []
        )
        re = homes.list_nodes(peer, about)[0].id if about else None
        sent = send_items(peer, list(operation.to), [body], files=files, re=re)
        peer.home.close()
        return {"ids": sent.ids, "to": sent.to}

    def _tick(self, operation: Operation, seed: object, wrap_share: ShareWrapper) -> dict[str, Any]:
        peer = self.open_context(operation.peer_name, seed, wrap_share)
        report = run_tick(peer)
        peer.home.close()
        return {"state": report.state}

    def _repair(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper
    ) -> dict[str, Any]:
        folder, identity = select_identity(str(self.home), "peers", operation.peer_name, None)
        result = repair.repair_home(folder, identity, self.clock(), SeededEntropy("repair", seed))
        return {"epoch": result.epoch}

    def _join(self, operation: Operation, seed: object, wrap_share: ShareWrapper) -> dict[str, Any]:
        entropy = SeededEntropy("join", operation.peer_name, seed)
        join_network(
            str(self.home), str(self.share), operation.peer_name, None, self.clock(), entropy
        )
        return {}

    def _admit(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper
    ) -> dict[str, Any]:
        signing = self.open_signing(seed, wrap_share)
        admit_peer(signing, operation.peer_name, None, reuse=False, confirm=lambda shown: False)
        return {}

    # ------------------------------------------------------------------------------ verification

    def run_recovery_rounds(self) -> None:
        """Tick all peers without faults until no message is pending."""
        install_audit_triggers(self.home)
        names = [identity.name for _, identity in list_identities(str(self.home), "peers")]
        for number in range(MAX_RECOVERY_ROUNDS):
            self.advance_time(QUARTER_DAY_MS)
            has_pending = False
            for name in names:
                peer = self.open_context(name, f"heal {number} {time.monotonic_ns()}")
                try:
                    run_tick(peer)
                    has_pending |= bool(homes.list_pending_audiences(peer))
                finally:
                    peer.home.close()
            if MAILBOX in names:
                self.run(Operation("", "approve", MAILBOX), seed=f"heal {number}")
            if number >= 2 and not has_pending:
                break

    def list_doctor_problems(self) -> list[str]:
        """Return the errors that `peer doctor` finds, and any disagreement between the peers."""
        identities = list_identities(str(self.home), "peers")
        findings = run_diagnostics(str(self.home), identities, self.clock())
        problems = [
            f"doctor: {finding.check}: {finding.text}"
            for finding in findings
            if finding.severity == "critical"
        ]
        if self.has_peer(MAILBOX):
            beliefs = {name: self.describe_beliefs(name) for name in PEERS}
            if len(set(beliefs.values())) > 1:
                problems.append(f"the peers' beliefs differ: {beliefs}")
        return problems

    def describe_beliefs(self, name: str) -> str:
        """Summarise a peer's beliefs about insights, for comparison."""
        peer = self.open_context(name)
        nodes = homes.list_nodes(peer, "insight")
        beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms()).compute_beliefs(nodes)
        peer.home.close()
        states = sorted(
            (item_id, entry.state, entry.doubters) for item_id, entry in beliefs.items()
        )
        return str(states)

    def verify(self, *, strict: bool = True) -> Findings:
        """Check all homes against the ledger; see `verify_homes`."""
        return verify_homes(self.home, self.share, self.ledger, strict=strict)

    def has_peer(self, name: str) -> bool:
        """Return whether the home directory contains a peer with this name."""
        try:
            select_identity(str(self.home), "peers", name, None)
        except NotFoundError:
            return False
        return True
