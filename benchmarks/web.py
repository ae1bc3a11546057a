"""Dashboard render time with 100,000 messages compared with 100, and an idle page's CPU use."""

from __future__ import annotations

import asyncio
import time
from contextlib import ExitStack

from benchmarks.history import network_with_history
from benchmarks.measure import Target, Trial, compare, measure, print_verdict
from peer.interfaces.api.peer import Peer
from peer.interfaces.web import messages, network, pages, team
from peer.interfaces.web.models import PageBuilder, PageRequest
from peer.interfaces.web.server import stream_changes
from peer.kernel.base.local_peer import LocalPeer

ROUNDS = 30
FEW = 100
MANY = 100_000
FACTOR = 1.5
IDLE_SECONDS = 20
MAX_CPU_PERCENT = 0.2
PAGE_BUILDERS = {
    "Team": team.build_team_page,
    "Messages": messages.build_messages_page,
    "Network": network.build_network_page,
}
TARGETS = (
    f"with {MANY:,} messages, a page takes at most {FACTOR} times as long as with {FEW}",
    f"an idle open page uses at most {MAX_CPU_PERCENT}% of one core",
)


def run(rounds: int) -> None:
    """Build both histories, mark all messages as read and compare each page's render time."""
    with ExitStack() as stack:
        few, many = (
            stack.enter_context(network_with_history(count)).peers["librarian"]
            for count in (FEW, MANY)
        )
        for peer in (few, many):
            with peer.home.transaction():
                peer.home.db.write("UPDATE item SET read_at = 1")
        for name, build_page in PAGE_BUILDERS.items():
            trials = {
                f"{FEW} messages": _make_render_trial(few, build_page),
                f"{MANY:,} messages": _make_render_trial(many, build_page),
            }
            baseline, target = trials
            compare(
                f"Rendering the {name} page",
                baseline,
                trials,
                [Target(target, at_most=FACTOR)],
                rounds,
            )
        cpu_percent = asyncio.run(_measure_idle_cpu(many)) * 100
    print_verdict(
        "% of a core for an idle page",
        f"at most {MAX_CPU_PERCENT}",
        f"{cpu_percent:.2f}",
        cpu_percent <= MAX_CPU_PERCENT,
    )


def _make_render_trial(peer: LocalPeer, build_page: PageBuilder) -> Trial:
    """Return a trial that renders a page with a newly opened peer, as the server does."""

    def render() -> None:
        assert peer.folder is not None
        with Peer(peer.folder, peer.identity) as request_peer:
            pages.render_page(request_peer, build_page, PageRequest({}, {}))

    return lambda: measure(render)


async def _measure_idle_cpu(peer: LocalPeer) -> float:
    """Return the fraction of a core used while waiting for changes to an idle home."""
    assert peer.folder is not None
    changes = stream_changes(peer.folder, "/", lambda: False)
    await anext(changes)
    before = time.process_time()
    next_change = asyncio.ensure_future(anext(changes))
    await asyncio.sleep(IDLE_SECONDS)
    next_change.cancel()
    return (time.process_time() - before) / IDLE_SECONDS
