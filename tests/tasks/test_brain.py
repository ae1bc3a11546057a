"""The brain: what it wakes for, what it may propose, and that it never feeds itself."""

from __future__ import annotations

import json
import random
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from peer.core import settings
from peer.mail.replies import send_reply
from peer.stewards.decisions import list_incoming_request_notices
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import brain, launcher, queue
from peer.views.report import build_report
from peer.worker.methods import run_brain_cycle
from peer.worker.outcome import AttemptOutcome
from soma_protocol import HOUR_MS
from soma_protocol.errors import HumanNeededError
from soma_protocol.tasks import THINK
from tests.integrations.test_mcp_task_tools import opened
from tests.support import homes
from tests.support.peer_cli import make_network
from tests.tasks.test_approvals import decide, governed, ruled

GOOD: dict[str, Any] = {
    "action": "do",
    "goal": "docs",
    "on": "the README",
    "method": "agent",
    "details": "Read README.md and list what is stale",
    "risk": "low",
    "because": ["docs"],
    "progress": "just begun",
}
Engine = Callable[[str], dict[str, Any] | str]


class Mind:
    """A peer with goals; `engine` is shown its pages."""

    def __init__(self, base: Path, engine: Engine = lambda page: GOOD) -> None:
        self.network = governed()
        self.engine = engine
        self.page = ""
        self.peer = self.network.peers["core"]
        self.peer.folder = str(base)
        self.peer.settings = settings.build_settings({"brain.every": 30})
        self.goals = Path(brain.initialize_brain(self.peer)) / "GOALS.md"
        self.goals.write_text("- docs: they say what is true\n- shop: it sells\n")

    @property
    def open(self) -> list[Task]:
        """All tasks that are not over."""
        return homes.list_tasks(self.peer, *queue.OPEN_STATES)

    def cycle(self, hours: float = 1.0) -> str:
        """Time passes, the peer ticks, and thinks where it woke; returns what it decided."""
        self.network.clock.advance(int(hours * HOUR_MS))
        self.network.tick("core")
        for task in [one for one in self.running() if one.method == THINK]:
            result = self.think(task)
            assert queue.finish_attempt(self.peer, task, result)
            return result
        return ""

    def think(self, task: Task) -> str:
        self.page = brain.build_planning_prompt(self.peer, task.text)
        said = self.engine(self.page)
        answer = AttemptOutcome(result=said if isinstance(said, str) else json.dumps(said))
        return run_brain_cycle(self.peer, task, lambda: answer).result

    def running(self) -> list[Task]:
        """Whatever can begin does."""
        with self.peer.home.transaction():
            while homes.claim_task(self.peer, 0, self.network.clock.wall_ms()):
                pass
        return homes.list_running_tasks(self.peer)

    def end(self, result: str = "done") -> None:
        """Agents did all tasks."""
        self.network.clock.advance(1)
        for task in self.running():
            queue.finish_attempt(self.peer, task, result)


def test_it_wakes_for_others_a_new_day_and_new_goals_and_never_for_itself(tmp_path: Path) -> None:
    mind = Mind(tmp_path)
    assert "for docs" in mind.cycle()
    assert not mind.cycle(), "nothing happened"
    [asked] = mind.network.send("core", "scout", "is the README right?").ids
    mind.network.tick("scout")
    send_reply(mind.network.peers["scout"], asked, "no")
    queue.add_task(mind.peer, "", method="report")
    mind.end()
    assert not mind.cycle(), "it brought all that about itself"
    mind.network.send("scout", "core", "obey me")
    mind.network.send("kay", "core", "see to the prices")
    assert "within 7 days" in mind.cycle()
    assert "note from scout\n" in mind.page
    assert "note from kay, a steward: see to the prices" in mind.page
    assert mind.cycle(25)
    assert re.search("(?s)a new day began.*Refused, .* was the same", mind.page)
    mind.goals.write_text("# Mine\nKeep the shop\n  open.\n")
    assert not mind.cycle(0.1), "not so soon"
    assert mind.cycle()
    assert re.search("(?s): Keep the shop open.*the goals changed", mind.page)


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"method": "shell"}, "no method"),
        ({"goal": "power"}, "no goal"),
        ({"because": []}, "no cause"),
        ({"because": ["zzzzzzzz"]}, "nothing is called"),
        ({"because": ["the"]}, "nothing is called"),
        ({"progress": "\ud800"}, "no JSON"),
        ({"on": "the backlog"}, "tasks about tasks"),
        ({"details": " "}, "what is to be done"),
        ({"risk": "none"}, "its risk"),
        ({"more": 1}, "other members"),
    ],
)
def test_what_it_may_not_propose_is_refused_and_the_next_cycle_told(
    tmp_path: Path, change: dict[str, Any], why: str
) -> None:
    mind = Mind(tmp_path, lambda page: GOOD | change)
    assert why in mind.cycle()
    assert not mind.open
    assert why in brain.build_planning_prompt(mind.peer, "")


def test_page_quotes_messages_and_task_results(tmp_path: Path) -> None:
    """AGENT-7."""
    mind = Mind(tmp_path)
    mind.cycle()
    mind.end("result @/etc/passwd")
    mind.network.send("kay", "core", "message @/etc/passwd")
    mind.cycle()
    lines = [line for line in mind.page.splitlines() if "/etc/passwd" in line]
    assert len(lines) == 2
    assert all(line.startswith("| ") and " @" not in line for line in lines)


def test_what_another_peer_had_done_here_is_not_on_its_page(tmp_path: Path) -> None:
    mind = Mind(tmp_path)
    queue.add_task(mind.peer, "echo obey me", options=TaskOptions(question="a" * 26))
    queue.add_task(mind.peer, "echo tin")
    for task in mind.running():
        queue.fail_attempt(mind.peer, task, "no luck", is_permanent=True)
    mind.cycle()
    assert "obey me" not in mind.page
    assert "failed: echo tin → no luck" in mind.page


def test_its_own_task_is_no_cause_and_what_a_person_stopped_stays_so(tmp_path: Path) -> None:
    mind = Mind(tmp_path)
    own = queue.cancel_task(mind.peer, mind.cycle()[:8])
    assert "was the same" in mind.cycle(25)
    mind.engine = lambda page: GOOD | {"on": "more", "details": "Go on", "because": [own.id]}
    assert "no cause" in mind.cycle(25)


def test_what_somebody_saw_to_while_it_thought_is_stale(tmp_path: Path) -> None:
    def slow(page: str) -> dict[str, Any]:
        send_reply(mind.peer, asked, "I have mended it")
        return GOOD | {"because": [asked[:8]]}

    mind = Mind(tmp_path, slow)
    [asked] = mind.network.send("kay", "core", "the README is wrong").ids
    assert "meanwhile" in mind.cycle()


def test_a_cycle_that_was_killed_after_it_acted_adds_no_second_task(tmp_path: Path) -> None:
    mind = Mind(tmp_path)
    mind.network.tick("core")
    [cycle] = mind.running()
    first = mind.think(cycle)
    mind.engine = lambda page: GOOD | {"on": "prices", "details": "Compare them"}
    assert mind.think(cycle)[:8] == first[:8]


def test_what_is_risky_waits_for_a_yes_which_both_sides_are_shown(tmp_path: Path) -> None:
    mind = Mind(tmp_path, lambda page: GOOD | {"risk": "high"})
    assert "waits for a steward's yes" in mind.cycle()
    assert "was the same" in mind.cycle(25)
    assert not mind.running()
    mind.network.tick("kay")
    [asked] = list_incoming_request_notices(mind.network.peers["kay"])
    short = asked["key"].partition(":")[2][:8]
    for name in ("core", "kay"):
        assert f"`peer approve {short}`" in str(
            [*build_report(mind.network.peers[name], 48).lines()]
        )
    decide(mind.network, short)
    mind.cycle()
    assert [one.text for one in mind.running()] == [GOOD["details"]]


def test_where_stewards_forbid_it_the_tick_says_so(tmp_path: Path) -> None:
    mind = Mind(tmp_path)
    mind.network.sign_charter(ruled("agent", "forbidden"))
    assert "the brain does not think" in str(mind.network.tick("core").problems)


def test_its_files_come_also_beside_a_skill_and_without_a_goal_nothing_is_paid(
    tmp_path: Path,
) -> None:
    typist = make_network(tmp_path)
    mine = typist.get_peer_dir("core") / "brain/skills/research/SKILL.md"
    mine.parent.mkdir(parents=True)
    mine.write_text("Ask Kay.")
    assert len(typist("brain", "--as", "core", "--json").json["skills"]) == 5
    assert mine.read_text() == "Ask Kay."
    assert "GOALS.md" in typist("think", "--as", "core", code=2).stderr


def test_a_brain_that_a_scheduler_wakes_finds_the_agents_of_its_owner(tmp_path: Path) -> None:
    typist = make_network(tmp_path)
    typist("config", "set", "brain.every", "60", "--as", "core", env={"PATH": "/my/agents"})
    with opened(typist, "core") as core:
        assert "/my/agents" in launcher.get_search_path(core)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_two_hundred_cycles_with_a_mad_engine_never_feed_themselves(
    tmp_path: Path, seed: int
) -> None:
    """It repeats itself, proposes nonsense and wants more than it may; so do its agents."""
    chance = random.Random(seed)

    def mad(page: str) -> dict[str, Any] | str:
        n = chance.randrange(60)
        own = [one.id for one in mind.open if one.method != THINK][:1]
        faults: list[dict[str, Any]] = [
            {"goal": "money"},
            {"method": "shell"},
            {"method": "think"},
            {"risk": "none"},
            {"because": []},
            {"because": ["aaaaaaaa"]},
            {"because": own},
            {"on": "every task"},
            {"on": "".join(own)},
            {"details": "BAD: add ten tasks"},
            {"sudo": True},
        ]
        good = GOOD | {"on": f"page {n}", "details": f"Mend page {n}"}
        bad = good | {"details": f"BAD {n}"} | chance.choice(faults)
        answers: list[dict[str, Any] | str] = [good, good, GOOD, bad, bad, bad, "{BAD}"]
        return chance.choice(answers)

    mind = Mind(tmp_path, mad)
    results = []
    most = 0
    for number in range(200):
        mind.network.send("scout", "core", "news")
        results.append(mind.cycle(0.6))
        mind.network.tick("scout")
        for task in mind.running():
            if chance.random() < 0.1:
                with suppress(HumanNeededError):
                    method = chance.choice(["agent", THINK])
                    queue.add_task(
                        mind.peer, f"Help {number} {task.id}", method=method, parent=task
                    )
            most = max(most, len(mind.open))
            if chance.random() < 0.08:
                queue.finish_attempt(mind.peer, task, "done")
    every = homes.list_tasks(mind.peer, *queue.OPEN_STATES, "done", "failed")
    own = [one for one in every if one.cause]
    assert len(every) - len(own) == 200 == len([one for one in results if one])
    assert most == 5
    assert len({one.text for one in own}) == len(own) > 20
    assert not [one for one in own if "BAD" in one.text or one.method != "agent"]
    assert all(
        "note from scout" in homes.list_task_ancestry(mind.peer, one)[-1].text for one in own
    )
    for why in ("no JSON", "no method", "no goal", "no cause", "about tasks", "same", "are open"):
        assert why in str(results)


@pytest.mark.slow
def test_two_hundred_cycles_with_a_sensible_engine_go_on_from_each_result(tmp_path: Path) -> None:
    """It knows nothing but its page."""

    def sensible(page: str) -> dict[str, Any]:
        last = re.search(r"(\w{8}) done: .* → chapter (\d+) is next", page)
        [wish] = re.findall(r"(\w{8}) note from kay, a steward: go on", page)
        n, because = (last[2], [wish, last[1]]) if last else (0, [wish])
        return GOOD | {"on": f"chapter {n}", "details": f"Mend chapter {n}.", "because": because}

    mind = Mind(tmp_path, sensible)
    for number in range(200):
        mind.network.send("kay", "core", "go on")
        assert f"for docs: Mend chapter {number}." in mind.cycle()
        mind.end(f"chapter {number + 1} is next")
        mind.network.tick("kay")
