"""Pages of `peer web` over 100,000 messages against 100, and what an open page costs that idles."""

from __future__ import annotations

import asyncio
import time
from contextlib import ExitStack

from benchmarks.history import past
from benchmarks.measure import Target, Turn, contest, timed, verdict
from peer.api.peer import Peer
from peer.core.context import Context
from peer.web import events, pages
from peer.web.models import PageBuilder, PageRequest

ROUNDS = 30
FEW = 100
MANY = 100_000
FACTOR = 1.5
IDLE_SECONDS = 20
CPU_MAX = 0.2
NAMES = {
    "Now": pages.build_overview_page,
    "Messages": pages.build_conversations_page,
    "Network": pages.build_network_page,
}
TARGETS = (
    f"over {MANY:,} messages a page takes at most {FACTOR} times as long as over {FEW}",
    f"to watch a home for an open page takes at most {CPU_MAX} % of one core",
)


def run(rounds: int) -> None:
    """Build both pasts, of which a person has read all, and show each page in turns."""
    with ExitStack() as stack:
        few, many = (stack.enter_context(past(count)).peers["librarian"] for count in (FEW, MANY))
        for peer in (few, many):
            with peer.home.transaction():
                peer.home.db.write("UPDATE item SET read_at = 1")
        for name, make in NAMES.items():
            turns = {f"{FEW} messages": _shown(few, make), f"{MANY:,} messages": _shown(many, make)}
            base, target = turns
            contest(f"The page {name}", base, turns, [Target(target, at_most=FACTOR)], rounds)
        cost = asyncio.run(_idle(many)) * 100
    verdict("% of a core for an idle page", f"at most {CPU_MAX}", f"{cost:.2f}", cost <= CPU_MAX)


def _shown(peer: Context, make: PageBuilder) -> Turn:
    """A request, as the server answers it: with a peer of its own."""

    def show() -> None:
        assert peer.folder is not None
        with Peer(peer.folder, peer.identity) as mine:
            pages.render_page(mine, make, PageRequest({}, {}))

    return lambda: timed(show)


async def _idle(peer: Context) -> float:
    """The part of a core that it takes to wait for a change that does not come."""
    assert peer.folder is not None
    changes = events.stream_changes(peer.folder, "/", lambda: False)
    await anext(changes)
    before = time.process_time()
    waiting = asyncio.ensure_future(anext(changes))
    await asyncio.sleep(IDLE_SECONDS)
    waiting.cancel()
    return (time.process_time() - before) / IDLE_SECONDS
