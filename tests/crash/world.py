"""A network in a real folder with real homes, at a moment; and what one process does then.

`World(base)` has everything below `base`: homes, share, ledger, the time. It is copied by copying
the folder to the same place, so one is queued once and struck many times. `Act` is the work of one
process; `World.run` does it in this one, and says on `say` what a command would have printed.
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

from peer.core import keys
from peer.core.clock import Clock, ClockReading, SystemClock
from peer.core.context import Context, open_peer
from peer.core.shared_folder import open_share
from peer.health.doctor.checks import run_diagnostics
from peer.knowledge.beliefs import Beliefs
from peer.mail.attachments import AttachmentSource
from peer.membership import repair
from peer.membership.join import join_network
from peer.stewards.admission import admit_peer
from peer.stewards.charters import build_next_charter, get_base_charter
from peer.stewards.create_network import create_network
from peer.stewards.decisions import (
    find_decision_subject,
    list_incoming_request_notices,
    sign_decision,
)
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.storage.paths import list_identities, select_identity
from peer.tick.phases import run_tick
from peer.voting import proposals, tally
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError
from soma_protocol.governance.documents import Rule, VotableKey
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
VOTE_KEY = "pace"
QUARTER_DAY_MS = DAY_MS // 4
MAX_RECOVERY_ROUNDS = 10
_NO_PROCESS = 2**22 + 1
_SQLITE_TESTCTRL_PRNG_SEED = 28

Reporter = Callable[..., None]
ShareWrapper = Callable[[Share], Share]


class OffsetClock(SystemClock):
    """The machine's clock, and so many ms later."""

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
    """A clock that moves by a ms whenever it is read: the same act sees the same times again."""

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
    """SQLite salts its log by chance. Where this cannot be done no two worlds are the same."""
    with suppress(OSError, AttributeError):
        library = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
        library.sqlite3_test_control(_SQLITE_TESTCTRL_PRNG_SEED, 1, None)


@dataclass(frozen=True)
class Operation:
    """What one process does: `what` is the name of a method of `World`, without the `_`.

    `scene` is the line of the table it counts in. `again`: a person who saw it fail does it again.
    """

    scene: str
    kind: str
    peer_name: str
    to: tuple[str, ...] = ()
    text: str = ""

    @property
    def is_retried(self) -> bool:
        return self.kind in ("repair", "join", "admit", "approve")

    def __str__(self) -> str:
        words = [self.kind, self.peer_name, ",".join(self.to), self.text]
        return " ".join(word for word in words if word)


def unwrapped_share(share: Share) -> Share:
    return share


class World:
    """See above."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.home = base / "home"
        self.share = base / "share"
        self.ledger = Ledger(base / "ledger")
        self._offset_file = base / "later_ms"
        self._clock: Clock | None = None

    # ------------------------------------------------------------------------------ making

    def set_up_network(self) -> None:
        """Three admitted peers, and nothing said yet."""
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
        """What is shared needs a steward's yes from now on, and peers vote on one key."""
        self.run(Operation("", "join", MAILBOX), seed=MAILBOX)
        signing = self.open_signing("govern")
        roster, _ = admit_peer(
            signing, MAILBOX, None, reuse=False, confirm=lambda shown: False, steward=True
        )
        says = {
            "policy": (Rule(effect="publish", kind="insight", verdict="approve"),),
            "votable": (VotableKey(key=VOTE_KEY, cluster="lab", roster=roster.version),),
        }
        signing.sign(build_next_charter(signing, "*", says, get_base_charter(signing, "*")))
        install_audit_triggers(self.home)

    def advance_time(self, ms: int) -> None:
        """Time goes by for everybody."""
        self._offset_file.write_text(str(int(self._offset_file.read_text()) + ms))

    def clock(self) -> Clock:
        """What processes of this world take for the time."""
        return self._clock or OffsetClock(int(self._offset_file.read_text()))

    def make_repeatable(self, start: ClockReading) -> None:
        """In this process, from now on, the same act writes the same bytes."""
        self._clock = CountingClock(start)
        _seed_sqlite()
        os.getpid = lambda: _NO_PROCESS  # it stands in the names of temporary files

    def digest(self) -> bytes:
        """SHA-256 of every name, mode and byte in it."""
        whole = hashlib.sha256()
        for path in sorted(self.base.rglob("*"), key=str):
            data = path.read_bytes() if path.is_file() else b""
            whole.update(f"{path}\0{path.lstat().st_mode} {len(data)}\0".encode())
            whole.update(data)
        return whole.digest()

    def copy_to(self, base: Path) -> None:
        """Everything as it is now, in place of whatever stands at `base`."""
        shutil.rmtree(base, ignore_errors=True)
        shutil.copytree(self.base, base, symlinks=True)

    # ------------------------------------------------------------------------------ acting

    def open_context(
        self, name: str, seed: object = None, wrap_share: ShareWrapper = unwrapped_share
    ) -> Context:
        """A peer as another process opens it."""
        folder, identity = select_identity(str(self.home), "peers", name, None)
        entropy = None if seed is None else SeededEntropy("act", name, seed)
        peer = open_peer(folder, identity, clock=self.clock(), entropy=entropy)
        peer.share = wrap_share(peer.share)
        return peer

    def open_signing(
        self, seed: object, wrap_share: ShareWrapper = unwrapped_share
    ) -> SigningSession:
        """The steward at work."""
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
        """Do it here; `say` is called once, when a command would have ended with 0."""
        done = getattr(self, f"_{operation.kind}")(operation, seed, wrap_share)
        if report is not None:
            report(**done)

    def record_attempt(self, operation: Operation) -> Operation:
        """Write down what may soon be written, before a process begins."""
        if operation.text:
            self.ledger.append(
                "tried", by=operation.peer_name, text=operation.text, readers=operation.to
            )
        return operation

    def record_success(self, operation: Operation, output: dict[str, Any]) -> None:
        """Write down what a process said at its end."""
        if operation.kind == "admit":
            self.ledger.append("admitted", name=operation.peer_name)
        if operation.text:
            readers = sorted(find_databases(self.home))
            self.ledger.append(
                "told", by=operation.peer_name, text=operation.text, readers=readers, **output
            )

    def run_all(self, *operations: Operation) -> None:
        """What happens undisturbed."""
        for number, act in enumerate(operations):
            said: dict[str, Any] = {}
            self.record_attempt(act)
            self.run(act, seed=f"calm {number} {act}", report=said.update)
            self.record_success(act, said)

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
            operation, Dispute(because=operation.text), seed, wrap_share, about="insight"
        )

    def _retract(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper
    ) -> dict[str, Any]:
        return self._write(
            operation, Retraction(because=operation.text), seed, wrap_share, about="insight"
        )

    def _propose(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper
    ) -> dict[str, Any]:
        peer = self.open_context(operation.peer_name, seed, wrap_share)
        sent = proposals.publish_proposal(peer, VOTE_KEY, operation.text)
        peer.home.close()
        return {"ids": sent.ids, "to": sent.to}

    def _vote(self, operation: Operation, seed: object, wrap_share: ShareWrapper) -> dict[str, Any]:
        peer = self.open_context(operation.peer_name, seed, wrap_share)
        (proposal,) = proposals.list_proposals(peer)
        sent = proposals.cast_vote(peer, proposal.id, yes=True)
        peer.home.close()
        return {"ids": sent.ids, "to": sent.to}

    def _approve(
        self, operation: Operation, seed: object, wrap_share: ShareWrapper
    ) -> dict[str, Any]:
        peer = self.open_context(operation.peer_name, seed)
        signing = self.open_signing(seed, wrap_share)
        for row in list_incoming_request_notices(peer):
            sign_decision(signing, peer, find_decision_subject(peer, row["id"]), approve=True)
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
        done = repair.repair_home(folder, identity, self.clock(), SeededEntropy("repair", seed))
        return {"epoch": done.epoch}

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

    # ------------------------------------------------------------------------------ afterwards

    def run_recovery_rounds(self) -> list[str]:
        """Calm rounds of everybody until nothing waits; what is not well after them."""
        install_audit_triggers(self.home)
        names = [identity.name for _, identity in list_identities(str(self.home), "peers")]
        for number in range(MAX_RECOVERY_ROUNDS):
            self.advance_time(QUARTER_DAY_MS)
            waits = False
            for name in names:
                peer = self.open_context(name, f"heal {number} {time.monotonic_ns()}")
                try:
                    run_tick(peer)
                    waits |= bool(homes.list_pending_audiences(peer))
                finally:
                    peer.home.close()
            if MAILBOX in names:
                self.run(Operation("", "approve", MAILBOX), seed=f"heal {number}")
            if number >= 2 and not waits:
                break
        return []

    def list_doctor_problems(self) -> list[str]:
        """What `peer doctor` finds bad."""
        mine = list_identities(str(self.home), "peers")
        found = run_diagnostics(str(self.home), mine, self.clock())
        bad = [f"doctor: {f.check}: {f.text}" for f in found if f.level == "bad"]
        if self.has_peer(MAILBOX):
            believed = {name: self.describe_beliefs(name) for name in PEERS}
            if len(set(believed.values())) > 1:
                bad.append(f"not all believe the same: {believed}")
        return bad

    def describe_beliefs(self, name: str) -> str:
        """What a peer holds to be agreed on, and what it takes for true."""
        peer = self.open_context(name)
        agreed = {key: one.value for key, one in tally.get_agreed_values(peer).items()}
        nodes = homes.list_nodes(peer, "insight")
        beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms()).compute_beliefs(nodes)
        peer.home.close()
        return f"{agreed} {sorted((id_, one.state, one.doubters) for id_, one in beliefs.items())}"

    def verify(self, *, strict: bool = True) -> Findings:
        """See `ledger.judge`."""
        return verify_homes(self.home, self.share, self.ledger, strict=strict)

    def has_peer(self, name: str) -> bool:
        """Whether there is such a peer in the home."""
        try:
            select_identity(str(self.home), "peers", name, None)
        except NotFoundError:
            return False
        return True
