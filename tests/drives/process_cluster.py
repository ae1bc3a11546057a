"""Five peers as whole processes, some on each of the mounts of one store, and what must hold.

`Village(base, mounts)` founds a network on the first mount and lets peers join in turn on all of
them. `talk` and `tick` are rounds in which everybody acts at once; `settle` ticks until no outbox
holds anything; `check` holds them to the promises.
"""

from __future__ import annotations

import json
import statistics
import time
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TypeVar

from peer.core import keys
from peer.core.clock import SystemClock, SystemEntropy
from peer.core.context import Context, open_peer
from peer.core.shared_folder import MAX_STALL_MS, open_share
from peer.core.tick_report import TickReport
from peer.mail.send import send_items
from peer.membership.join import join_network
from peer.simulation.faulty_share import FaultyShare
from peer.stewards.admission import admit_peer
from peer.stewards.create_network import create_network
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.storage.paths import select_identity
from peer.tick.phases import run_tick
from soma_protocol.errors import SomaError
from soma_protocol.messages import Note
from soma_protocol.page import ALL
from tests.drives import trips
from tests.support import homes
from tests.support.fork_server import start_server
from tests.support.network import FIVE_PEERS
from tests.support.peer_cli import CliResult, PeerCli

SHARE_FAILED = 5
trips_more_max = 10  # or an eighth: caches run out when they do
messages_more = 60
FINE = (0,)
ROUGH = (0, SHARE_FAILED)  # while the drive is not well
at_once_max = 20

T = TypeVar("T")
Command = tuple[str, ...]  # who, what, and its arguments
Running = tuple[Command, Future[CliResult]]


class Village:
    """`patience`: how many seconds a mount may show old things; rounds wait a share of it.

    `signing`: where the steward sees the store, by default on the first mount. `codes`: how ticks
    may end here, even on a good day. `warm`: see `Typist`.
    """

    def __init__(
        self,
        base: Path,
        mounts: Sequence[Path],
        *,
        signing: Path | None = None,
        patience: float = 0,
        codes: Collection[int] = FINE,
        settle_max: int = 12,
        warm: bool = True,
    ) -> None:
        self.typist = PeerCli(base, warm=warm)
        if warm:
            start_server()
        self._pool = ThreadPoolExecutor(at_once_max)  # one waits for each process
        self.at = {name: mounts[i % len(mounts)] for i, name in enumerate(FIVE_PEERS)}
        self.patience = patience
        self.codes = codes
        self.settle_max = settle_max
        self.words: list[tuple[str, Collection[str], str]] = []  # (author, readers, text)
        self.processed = 0
        self.failed = 0
        self.problems: list[str] = []
        self._found(signing or mounts[0])

    def _found(self, seen: Path) -> None:
        home = str(self.typist.home)
        clock = SystemClock()
        entropy = SystemEntropy()
        create_network(home, str(seen), "lab", "kay", None, clock, entropy)
        folder, identity = select_identity(home, "stewards", None, None)
        signing = SigningSession(
            home=home,
            identity=identity,
            archive=FolderArchive(folder),
            share=open_share(str(seen), "kay"),
            clock=clock,
            entropy=entropy,
            unlock=lambda: keys.load_key(folder),
        )
        for name, mount in self.at.items():
            self._soon(partial(join_network, home, str(mount), name, None, clock, entropy))
        for name in self.at:
            self._soon(partial(admit_peer, signing, name, None, reuse=False, confirm=_refuse))
        self._soon(self.tick)

    def _soon(self, action: Callable[[], T]) -> T:
        """What one mount wrote the other may see later."""
        until = time.monotonic() + 3 * self.patience
        while True:
            try:
                return action()
            except (SomaError, AssertionError):
                if time.monotonic() > until:
                    raise
            time.sleep(1)

    # ------------------------------------------------------------------------------ processes

    def begin(self, commands: Sequence[Command]) -> list[Running]:
        """Start the processes of some peers."""
        return [
            ((name, what, *more), self._pool.submit(self.typist.run, (what, "--as", name, *more)))
            for name, what, *more in commands
        ]

    def finish(self, running: Sequence[Running], codes: Collection[int] = ()) -> list[CliResult]:
        """What they came back with: ticks may end with these codes, and all else with 0."""
        codes = codes or self.codes
        said = [process.result() for _, process in running]
        for (command, _), one in zip(running, said, strict=True):
            assert "Traceback" not in one.stderr, (command, one.stderr)
            assert one.exit_code in (codes if command[1] == "tick" else FINE), (command, one)
            if one.exit_code:
                self.failed += 1
                self.problems.append(one.stderr)
            elif command[1] == "tick":
                self.processed += one.json["processed"]
                self.problems += one.json["problems"]
        return said

    def tick(
        self, codes: Collection[int] = (), names: Collection[str] = FIVE_PEERS
    ) -> list[CliResult]:
        """A round of ticks, all at once."""
        return self.finish(self.begin(ticks(names)), codes)

    def talk(self, what: str, codes: Collection[int] = ()) -> None:
        """Everybody writes to everybody, two publish something and all tick, all at once."""
        commands: list[Command] = []
        for name in FIVE_PEERS:
            others = [other for other in FIVE_PEERS if other != name]
            self.words.append((name, others, f"{what} from {name}"))
            commands.append((name, "send", ",".join(others), f"{what} from {name}"))
            if name in (FIVE_PEERS[0], FIVE_PEERS[-1]):
                self.words.append((name, others, f"{what}, known to {name}"))
                commands.append((name, "share", f"{what}, known to {name}", "--topic", "drives"))
        self.finish(self.begin([*commands, *ticks()]), codes)

    def settle(self, codes: Collection[int] = ()) -> int:
        """Rounds until no outbox holds anything and all was processed; how many it took."""
        for number in range(1, self.settle_max + 1):
            time.sleep(self.patience / 4)
            self.tick(codes)
            if not self.waiting() and self.missing() == []:
                return number
        return self.settle_max

    # ------------------------------------------------------------------------------ looking

    def peer(self, name: str) -> Context:
        """The peer as a process opens it, over a drive that counts its calls."""
        peer = open_peer(*select_identity(str(self.typist.home), "peers", name, None))
        peer.share = FaultyShare(peer.share, [])
        return peer

    def look(self, name: str, at: Callable[[Context], T]) -> T:
        """Something of a peer's home."""
        peer = self.peer(name)
        try:
            return at(peer)
        finally:
            peer.home.close()

    def expected(self, name: str) -> list[str]:
        """What a peer must have processed, once each."""
        return sorted(f"{author}: {text}" for author, to, text in self.words if name in to)

    def missing(self) -> list[str]:
        """What was promised and not yet processed."""
        found = []
        for name in FIVE_PEERS:
            got = self.look(name, homes.list_processed_texts)
            found += [f"{name} lacks {word}" for word in self.expected(name) if word not in got]
        return found

    def waiting(self) -> list[str]:
        """Messages that no receipt covers, as author → reader."""
        pairs = [(name, to) for name in FIVE_PEERS for to in (*FIVE_PEERS, ALL) if to != name]
        return [f"{name} → {to}" for name, to in pairs if self.look(name, partial(_is_open, to=to))]

    def check(self) -> None:
        """Nothing lost, nothing doubled, nothing under way, nobody blamed, nothing set aside."""
        for name in FIVE_PEERS:
            assert self.look(name, homes.list_processed_texts) == self.expected(name)
            assert self.look(name, homes.get_notice_history) == {}
            assert self.look(name, homes.list_quarantined) == []
        assert self.waiting() == []
        assert self.processed <= sum(len(self.expected(name)) for name in FIVE_PEERS)

    def idle(self) -> str:
        """What a tick costs that finds nothing new, in words."""
        spent = []
        calls = []
        for name in FIVE_PEERS:
            peer = self.peer(name)
            began = time.monotonic()
            report = self._soon(partial(run_tick, peer))
            spent.append((time.monotonic() - began) * 1000)
            assert (report.received, report.processed, report.quarantined) == (0, 0, 0)
            assert isinstance(peer.share, FaultyShare)
            calls.append(len(peer.share.calls))
            peer.home.close()
        began = time.monotonic()
        replace(self.typist, warm=False).run(("tick", "--as", FIVE_PEERS[0]))
        whole = (time.monotonic() - began) * 1000
        return (
            f"idle tick {statistics.median(spent):.0f} ms (at most {max(spent):.0f}),"
            f" {statistics.median(calls):.0f} calls; as a process {whole:.0f} ms"
        )

    def costs(self) -> str:
        """Requests that a file server gets for an idle tick and for a message, in words.

        They are the same again after sixty messages more: no call looks at what is over.
        """
        first = self._costs("before")
        for number in range(messages_more):
            self._send(f"one of many, {number}")
        most = {what: count + max(trips_more_max, count // 8) for what, count in first.items()}
        again = self._costs("after")
        # On a busy machine caches run out amid three ticks in a row. That only adds requests, and
        # only at times; a look at what is over would add them to every try.
        for number in range(3):
            if any(again[what] > most[what] for what in again):
                later = self._costs(f"later {number}")
                again = {what: min(again[what], later[what]) for what in again}
        for what, count in again.items():
            assert count <= most[what], (what, first, again)
            assert count <= trips.most()[what], (what, first, again)
        self.check()
        told = ", ".join(f"{what} {first[what]} ({again[what]})" for what in first)
        return f"requests to the server at first (after {messages_more} messages more): {told}"

    def _costs(self, when: str) -> dict[str, int]:
        """The fewest of three, for caches run out when they do."""
        tries = []
        for number in range(3):
            self.settle()
            idle = trips.during(partial(self._once, FIVE_PEERS[0], run_tick))
            sent = self._send(f"a message {when}, {number}")
            before = self.processed
            received = 0
            while self.processed == before:
                time.sleep(self.patience / 8)
                received = trips.during(partial(self._once, FIVE_PEERS[1], run_tick))
            tries.append({"idle tick": idle, "send": sent, "receiving tick": received})
        self.settle()
        return {what: min(one[what] for one in tries) for what in tries[0]}

    def _send(self, text: str) -> int:
        """A message of the first to the second; how many requests that was."""
        author, reader = FIVE_PEERS[:2]
        self.words.append((author, [reader], text))
        body = Note(text=text)
        return trips.during(
            partial(self._once, author, lambda peer: send_items(peer, [reader], [body]))
        )

    def _once(self, name: str, act: Callable[[Context], object]) -> None:
        peer = self.peer(name)
        try:
            done = act(peer)
        finally:
            peer.home.close()
        self.processed += done.processed if isinstance(done, TickReport) else 0


def ticks(names: Collection[str] = FIVE_PEERS) -> list[Command]:
    """The commands of a round of ticks."""
    return [(name, "tick", "--json") for name in names]


def _refuse(shown: object) -> bool:
    """Nobody is asked anything here."""
    return False


def _is_open(peer: Context, to: str) -> bool:
    """Whether messages to a reader are under way, or items wait to be sent or published."""
    if to == ALL:
        return homes.count_waiting(peer, ALL) > 0
    address = peer.full_address(to)
    return homes.count_open_pages(peer, address) + homes.count_waiting(peer, address) > 0


def play(village: Village, rounds: int = 2) -> str:
    """The story that every drive is told: talk, settle, be checked; in words what was seen."""
    began = time.monotonic()
    for number in range(rounds):
        village.talk(f"round {number}")
        time.sleep(village.patience / 4)
    took = village.settle()
    village.check()
    return (
        f"{len(village.words)} sendings in {rounds} rounds, settled after {took} more,"
        f" {time.monotonic() - began:.0f} s; {village.failed} ticks gave up; {village.idle()}"
    )


def _open(mount: Path, path: Path) -> AbstractContextManager[object]:
    return path.open("rb")


def hold(
    village: Village,
    open_: Callable[[Path, Path], AbstractContextManager[object]] = _open,
    by: str = "",
) -> str:
    """Somebody has all files open on every mount, as a virus scanner does, while everybody talks.

    On a Windows drive such a file can be neither replaced nor removed, also not by a Linux client.
    `open_` opens a file that was found below a mount.
    """
    failed = village.failed
    with ExitStack() as held:
        count = 0
        for mount in sorted(set(village.at.values())):
            for path in [path for path in mount.glob("peers/**/*") if path.is_file()]:
                with suppress(OSError):  # it may be seen late, and gone
                    held.enter_context(open_(mount, path))
                    count += 1
        assert count, "nothing could be held open"
        for number in range(2):
            village.talk(f"while files are held{by}, {number}", ROUGH)
    took = village.settle(ROUGH)  # the server may still wait for whoever has gone
    village.check()
    gave_up = village.failed - failed
    return f"{count} files held open{by}: {gave_up} ticks gave up, settled {took} after"


def freeze(village: Village, stop: Callable[[], object], go: Callable[[], object]) -> str:
    """The server stands still: ticks end by themselves and say so, and later nothing is missing."""
    for name in FIVE_PEERS:
        others = [other for other in FIVE_PEERS if other != name]
        village.words.append((name, others, f"before the frost, from {name}"))
    village.finish(
        village.begin(
            [
                (name, "send", ",".join(to), text)
                for name, to, text in village.words[-len(FIVE_PEERS) :]
            ]
        )
    )
    stop()
    village.words.append((FIVE_PEERS[0], FIVE_PEERS[1:2], "into the frost"))
    try:
        running = village.begin(
            [(FIVE_PEERS[0], "send", FIVE_PEERS[1], "into the frost"), *ticks()]
        )
        until = time.monotonic() + MAX_STALL_MS / 1000 + 15
        while time.monotonic() < until and not all(one.done() for _, one in running):
            time.sleep(0.5)
    finally:
        go()  # before that no signal ends whoever waits for a drive in user space
    _, *said = village.finish(running, ROUGH)  # who writes does not wait: it is kept
    gave_up = [
        one for one in said if one.exit_code == SHARE_FAILED and "has not answered" in one.stderr
    ]
    assert gave_up, said
    took = village.settle()
    village.check()
    return f"{len(gave_up)} of {len(said)} ticks gave up on a frozen server, settled {took} after"


def as_json(village: Village, told: str) -> str:
    """One line for whoever started this elsewhere."""
    return json.dumps({"told": told, "problems": sorted(set(village.problems))[:20]})
