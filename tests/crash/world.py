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
from peer.core.clock import Clock, Moment, SystemClock
from peer.core.context import Context, open_peer
from peer.core.share import open_share
from peer.health.doctor import examine
from peer.knowledge.beliefs import Beliefs
from peer.mail.attachments import Source
from peer.membership import repair
from peer.membership.join import join
from peer.stewards.admission import admit
from peer.stewards.approvals import find_answerable, open_requests, sign_answer
from peer.stewards.charters import newest_charter, next_version
from peer.stewards.create_network import create_network
from peer.stewards.signed_documents import DocumentFolder
from peer.stewards.signing import Signing
from peer.storage.paths import choose, identities
from peer.tick.session import tick
from peer.voting import proposals, tally
from protocol import DAY_MS
from protocol.errors import NotFoundError
from protocol.governance.documents import Rule, Votable
from protocol.messages import Body, Dispute, Note, Question, Retraction
from registry.share import Share
from tests import homes
from tests.crash.ledger import Ledger, Verdict, databases, judge, watch
from tests.network import SeededEntropy, insight, send

PEERS = ("core", "scout", "smith")
MAILBOX = "kay"
VOTED_ON = "pace"
QUARTER_MS = DAY_MS // 4
ROUNDS_MAX = 10
_NO_PROCESS = 2**22 + 1
_SQLITE_TESTCTRL_PRNG_SEED = 28

Say = Callable[..., None]
Through = Callable[[Share], Share]


class LaterClock(SystemClock):
    """The machine's clock, and so many ms later."""

    def __init__(self, later_ms: int) -> None:
        super().__init__()
        self.later_ms = later_ms

    def wall_ms(self) -> int:
        return super().wall_ms() + self.later_ms

    def monotonic_ms(self) -> int:
        return super().monotonic_ms() + self.later_ms

    def boot(self) -> str:
        return "the only one"


class CountingClock:
    """A clock that moves by a ms whenever it is read: the same act sees the same times again."""

    def __init__(self, start: Moment) -> None:
        self._start = start
        self._readings = itertools.count()

    def wall_ms(self) -> int:
        return self._start.wall_ms + next(self._readings)

    def monotonic_ms(self) -> int:
        return self._start.monotonic_ms + next(self._readings)

    def boot(self) -> str:
        return self._start.boot


def _seed_sqlite() -> None:
    """SQLite salts its log by chance. Where this cannot be done no two worlds are the same."""
    with suppress(OSError, AttributeError):
        library = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
        library.sqlite3_test_control(_SQLITE_TESTCTRL_PRNG_SEED, 1, None)


@dataclass(frozen=True)
class Act:
    """What one process does: `what` is the name of a method of `World`, without the `_`.

    `scene` is the line of the table it counts in. `again`: a person who saw it fail does it again.
    """

    scene: str
    what: str
    who: str
    to: tuple[str, ...] = ()
    text: str = ""

    @property
    def again(self) -> bool:
        return self.what in ("repair", "join", "admit", "approve")

    def __str__(self) -> str:
        words = [self.what, self.who, ",".join(self.to), self.text]
        return " ".join(word for word in words if word)


def _same(share: Share) -> Share:
    return share


class World:
    """See above."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.home, self.share = base / "home", base / "share"
        self.ledger = Ledger(base / "ledger")
        self._time = base / "later_ms"
        self._clock: Clock | None = None

    # ------------------------------------------------------------------------------ making

    def found(self) -> None:
        """Three admitted peers, and nothing said yet."""
        self.base.mkdir(parents=True, exist_ok=True)
        self._time.write_text("0")
        create_network(
            *(str(self.home), str(self.share), "lab", "kay", None),
            *(self.clock(), SeededEntropy("kay")),
        )
        for name in PEERS:
            self.run(Act("", "join", name), seed=name)
            self.run(Act("", "admit", name), seed=name)
        watch(self.home)

    def govern(self) -> None:
        """What is shared needs a steward's yes from now on, and peers vote on one key."""
        self.run(Act("", "join", MAILBOX), seed=MAILBOX)
        signing = self.signing("govern")
        roster, _ = admit(
            signing, MAILBOX, None, reuse=False, confirm=lambda shown: False, steward=True
        )
        says = {
            "policy": (Rule(effect="publish", kind="insight", verdict="approve"),),
            "votable": (Votable(key=VOTED_ON, cluster="lab", roster=roster.version),),
        }
        signing.sign(next_version(signing, "*", says, newest_charter(signing, "*")))
        watch(self.home)

    def go(self, ms: int) -> None:
        """Time goes by for everybody."""
        self._time.write_text(str(int(self._time.read_text()) + ms))

    def clock(self) -> Clock:
        """What processes of this world take for the time."""
        return self._clock or LaterClock(int(self._time.read_text()))

    def make_repeatable(self, start: Moment) -> None:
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

    def peer(self, name: str, seed: object = None, through: Through = _same) -> Context:
        """A peer as another process opens it."""
        folder, identity = choose(str(self.home), "peers", name, None)
        entropy = None if seed is None else SeededEntropy("act", name, seed)
        peer = open_peer(folder, identity, clock=self.clock(), entropy=entropy)
        peer.share = through(peer.share)
        return peer

    def signing(self, seed: object, through: Through = _same) -> Signing:
        """The steward at work."""
        folder, identity = choose(str(self.home), "stewards", None, None)
        return Signing(
            home=str(self.home), identity=identity, archive=DocumentFolder(folder),
            share=through(open_share(str(self.share), "kay")), clock=self.clock(),
            entropy=SeededEntropy("desk", seed), unlock=lambda: keys.load_key(folder),
        )  # fmt: skip

    def run(
        self, act: Act, *, seed: object, say: Say | None = None, through: Through = _same
    ) -> None:
        """Do it here; `say` is called once, when a command would have ended with 0."""
        done = getattr(self, f"_{act.what}")(act, seed, through)
        if say is not None:
            say(**done)

    def intend(self, act: Act) -> Act:
        """Write down what may soon be written, before a process begins."""
        if act.text:
            self.ledger.note("tried", by=act.who, text=act.text, readers=act.to)
        return act

    def believe(self, act: Act, said: dict[str, Any]) -> None:
        """Write down what a process said at its end."""
        if act.what == "admit":
            self.ledger.note("admitted", name=act.who)
        if act.text:
            readers = sorted(databases(self.home))
            self.ledger.note("told", by=act.who, text=act.text, readers=readers, **said)

    def do(self, *acts: Act) -> None:
        """What happens undisturbed."""
        for number, act in enumerate(acts):
            said: dict[str, Any] = {}
            self.intend(act)
            self.run(act, seed=f"calm {number} {act}", say=said.update)
            self.believe(act, said)

    def _send(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        return self._write(act, Note(text=act.text), seed, through)

    def _share(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        return self._write(act, insight(act.text), seed, through)

    def _ask(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        return self._write(act, Question(text=act.text, topics=("metal",)), seed, through)

    def _dispute(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        return self._write(act, Dispute(because=act.text), seed, through, about="insight")

    def _retract(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        return self._write(act, Retraction(because=act.text), seed, through, about="insight")

    def _propose(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        peer = self.peer(act.who, seed, through)
        sent = proposals.propose(peer, VOTED_ON, act.text)
        peer.home.close()
        return {"ids": sent.ids, "to": sent.to}

    def _vote(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        peer = self.peer(act.who, seed, through)
        (proposal,) = proposals.proposals(peer)
        sent = proposals.vote(peer, proposal.id, yes=True)
        peer.home.close()
        return {"ids": sent.ids, "to": sent.to}

    def _approve(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        peer, signing = self.peer(act.who, seed), self.signing(seed, through)
        for row in open_requests(peer):
            sign_answer(signing, peer, find_answerable(peer, row["id"]), yes=True)
        peer.home.close()
        return {}

    def _write(
        self, act: Act, body: Body, seed: object, through: Through, about: str | None = None
    ) -> dict[str, Any]:
        peer = self.peer(act.who, seed, through)
        content = act.text.encode() * 10_000
        files = [Source("data", lambda: [content])] if "with a file" in act.text else []
        re = homes.knowledge(peer, about)[0].id if about else None
        sent = send(peer, list(act.to), [body], files=files, re=re)
        peer.home.close()
        return {"ids": sent.ids, "to": sent.to}

    def _tick(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        peer = self.peer(act.who, seed, through)
        report = tick(peer)
        peer.home.close()
        return {"state": report.state}

    def _repair(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        folder, identity = choose(str(self.home), "peers", act.who, None)
        done = repair.repair(folder, identity, self.clock(), SeededEntropy("repair", seed))
        return {"epoch": done.epoch}

    def _join(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        entropy = SeededEntropy("join", act.who, seed)
        join(str(self.home), str(self.share), act.who, None, self.clock(), entropy)
        return {}

    def _admit(self, act: Act, seed: object, through: Through) -> dict[str, Any]:
        signing = self.signing(seed, through)
        admit(signing, act.who, None, reuse=False, confirm=lambda shown: False)
        return {}

    # ------------------------------------------------------------------------------ afterwards

    def heal(self) -> list[str]:
        """Calm rounds of everybody until nothing waits; what is not well after them."""
        watch(self.home)
        names = [identity.name for _, identity in identities(str(self.home), "peers")]
        for number in range(ROUNDS_MAX):
            self.go(QUARTER_MS)
            waits = False
            for name in names:
                peer = self.peer(name, f"heal {number} {time.monotonic_ns()}")
                try:
                    tick(peer)
                    waits |= bool(homes.undelivered(peer))
                finally:
                    peer.home.close()
            if MAILBOX in names:
                self.run(Act("", "approve", MAILBOX), seed=f"heal {number}")
            if number >= 2 and not waits:
                break
        return []

    def doctor(self) -> list[str]:
        """What `peer doctor` finds bad."""
        mine = identities(str(self.home), "peers")
        found = examine(str(self.home), mine, self.clock())
        bad = [f"doctor: {f.check}: {f.text}" for f in found if f.level == "bad"]
        if self.knows(MAILBOX):
            believed = {name: self.believed(name) for name in PEERS}
            if len(set(believed.values())) > 1:
                bad.append(f"not all believe the same: {believed}")
        return bad

    def believed(self, name: str) -> str:
        """What a peer holds to be agreed on, and what it takes for true."""
        peer = self.peer(name)
        agreed = {key: one.value for key, one in tally.agreed(peer).items()}
        nodes = homes.knowledge(peer, "insight")
        beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms()).beliefs(nodes)
        peer.home.close()
        return f"{agreed} {sorted((id_, one.state, one.doubters) for id_, one in beliefs.items())}"

    def judge(self, *, strict: bool = True) -> Verdict:
        """See `ledger.judge`."""
        return judge(self.home, self.share, self.ledger, strict=strict)

    def knows(self, name: str) -> bool:
        """Whether there is such a peer in the home."""
        try:
            choose(str(self.home), "peers", name, None)
        except NotFoundError:
            return False
        return True
