"""What a process does that did it before: the next message asks the home little."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from benchmarks.network import Network, deliver, messages, network
from peer.core.context import Context
from peer.governance import policy
from peer.governance.authorization import Authorization
from tests.support import homes

STATEMENTS_MAX = 16  # of a message that needs no new look at the share; 6 of them write it


@pytest.fixture(scope="module")
def made() -> Iterator[Network]:
    """Peers on disk, as only they have other processes to ask for."""
    with network(("core", "librarian")) as found:
        yield found


def statements(made: Network, work: Callable[[], object]) -> list[str]:
    """What `work` asks of core's database."""
    return homes.trace_statements(made.peers["core"], work)


def test_a_warm_message_takes_few_statements(made: Network) -> None:
    core = made.peers["core"]
    librarian = made.peers["librarian"]
    counts = []
    for _ in range(3):  # one of them may come when a new look is due
        deliver(core, librarian, messages(1))
        counts.append(len(statements(made, lambda: deliver(core, librarian, messages(1)))))
    assert min(counts) <= STATEMENTS_MAX


def test_many_messages_in_a_call_ask_as_much_as_one(
    made: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each is written, and nothing else is asked for each: no policy, no change of a table."""
    core = made.peers["core"]
    librarian = made.peers["librarian"]
    judged: list[str] = []
    judge = policy._evaluate_kind

    def noted(
        peer: Context, holds: Authorization, kind: str, audience: str
    ) -> policy.PolicyDecision:
        judged.append(kind)
        return judge(peer, holds, kind, audience)

    monkeypatch.setattr(policy, "_judge_one", noted)
    counts = []
    for _ in range(3):
        deliver(core, librarian, messages(1))
        judged.clear()
        said = statements(made, lambda: deliver(core, librarian, messages(200)))
        counts.append(len(said) - 200)
        assert judged == [], "what is known holds until a document changes"
    assert min(counts) <= STATEMENTS_MAX
