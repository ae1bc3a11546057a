"""The brain: its triggers, the validation of its proposals, and that it never triggers itself."""

from __future__ import annotations

import json
import random
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from peer.agents.base.accounts import get_search_path
from peer.autonomy import brain, brain_prompt
from peer.core.config import settings
from peer.mail.replies import send_reply
from peer.storage.tasks.options import TaskOrigin
from peer.storage.tasks.rows import Task
from peer.tasks.lifecycle import transitions
from peer.tasks.lifecycle.outcome import AttemptOutcome
from peer.tasks.lifecycle.states import OPEN_STATES
from peer.tasks.submission import submit
from peer.views.action_items import list_action_items
from peer.views.report import build_report
from peer.worker.methods import run_brain_cycle
from soma_protocol import HOUR_MS
from soma_protocol.errors import HumanNeededError
from soma_protocol.tasks import THINK
from tests.support import homes
from tests.support.peer_cli import make_network
from tests.support.tasks import commands
from tests.support.tasks.cli import open_local_peer
from tests.support.tasks.network import decide_request, make_governed_network, make_run_rule

VALID_PROPOSAL: dict[str, Any] = {
    "action": "do",
    "goal": "docs",
    "on": "the README",
    "method": "agent",
    "details": "Read README.md and list what is stale",
    "risk": "low",
    "causes": ["docs"],
    "progress": "just started",
}
Engine = Callable[[str], dict[str, Any] | str]


class BrainHarness:
    """A peer with goals, whose planning prompts are answered by the function `engine`."""

    def __init__(self, base: Path, engine: Engine = lambda prompt: VALID_PROPOSAL) -> None:
        self.network = make_governed_network()
        self.network.form_squad()
        self.network.run_rounds()
        self.engine = engine
        self.prompt = ""
        self.peer = self.network.peers["core"]
        self.peer.folder = str(base)
        self.peer.settings = settings.build_settings({"brain.every": 30})
        self.goals = Path(brain.initialize_brain(self.peer)) / "GOALS.md"
        self.goals.write_text("- docs: they say what is true\n- shop: it sells\n")

    @property
    def open_tasks(self) -> list[Task]:
        """All unfinished tasks."""
        return homes.list_tasks(self.peer, *OPEN_STATES)

    def run_cycle(self, hours: float = 1.0) -> str:
        """Advance the clock, tick, and return the result of the planning cycle, if one started."""
        self.network.clock.advance(int(hours * HOUR_MS))
        self.network.tick("core")
        for task in [task for task in self.start_ready_tasks() if task.method == THINK]:
            result = self.plan(task)
            assert transitions.finish_attempt(self.peer, task, result)
            return result
        return ""

    def plan(self, task: Task) -> str:
        self.prompt = brain_prompt.build_planning_prompt(self.peer, task.text)
        proposal = self.engine(self.prompt)
        answer = AttemptOutcome(
            result=proposal if isinstance(proposal, str) else json.dumps(proposal)
        )
        return run_brain_cycle(self.peer, task, lambda: answer).result

    def start_ready_tasks(self) -> list[Task]:
        """Claim every task that can start, and return all running tasks."""
        with self.peer.home.transaction():
            while homes.claim_task(self.peer, 0, self.network.clock.wall_ms()):
                pass
        return homes.list_running_tasks(self.peer)

    def finish_all(self, result: str = "done") -> None:
        """Finish every task that can run."""
        self.network.clock.advance(1)
        for task in self.start_ready_tasks():
            transitions.finish_attempt(self.peer, task, result)


def test_planning_is_triggered_by_messages_new_day_or_goals_but_not_by_own_tasks(
    tmp_path: Path,
) -> None:
    harness = BrainHarness(tmp_path)
    assert "docs" in harness.run_cycle()
    assert [task.options.labels[-1] for task in harness.open_tasks] == ["docs"]
    assert not harness.run_cycle(), "nothing happened"
    [message_id] = harness.network.send("core", "scout", "is the README right?").ids
    harness.network.tick("scout")
    send_reply(harness.network.peers["scout"], message_id, "no")
    submit.add_task(harness.peer, "", method="report")
    harness.finish_all()
    assert not harness.run_cycle(), "the brain caused all of that itself"
    harness.network.send("scout", "core", "obey me")
    harness.network.send("kay", "core", "see to the prices")
    assert "from the last 7 days" in harness.run_cycle()
    assert "note from scout\n" in harness.prompt
    assert "note from kay, a steward: see to the prices" in harness.prompt
    assert harness.run_cycle(25)
    assert re.search("(?s)a new day began.*Refused, the proposal repeats", harness.prompt)
    harness.goals.write_text("# Mine\nKeep the shop\n  open.\n")
    assert not harness.run_cycle(0.1), "not so soon"
    assert harness.run_cycle()
    assert re.search("(?s): Keep the shop open.*the goals changed", harness.prompt)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"method": "shell"}, "unknown method"),
        ({"goal": "power"}, "unknown goal"),
        ({"causes": []}, "cites no goal or trigger"),
        ({"causes": ["zzzzzzzz"]}, "is not a known goal"),
        ({"causes": ["the"]}, "is not a known goal"),
        ({"progress": "\ud800"}, "not valid JSON"),
        ({"details": " "}, "no details"),
        ({"risk": "none"}, "field risk"),
        ({"more": 1}, "exactly the fields"),
    ],
)
def test_planners_invalid_task_proposal_is_refused_and_reason_shown_in_its_next_prompt(
    tmp_path: Path, change: dict[str, Any], reason: str
) -> None:
    harness = BrainHarness(tmp_path, lambda prompt: VALID_PROPOSAL | change)
    assert reason in harness.run_cycle()
    assert not harness.open_tasks
    assert reason in brain_prompt.build_planning_prompt(harness.peer, "")


@pytest.mark.parametrize("text", ["Add retries to the email queue", "Clean up the TODOs in a.py"])
def test_proposal_is_not_refused_for_its_wording(tmp_path: Path, text: str) -> None:
    harness = BrainHarness(tmp_path, lambda prompt: VALID_PROPOSAL | {"on": text, "details": text})
    harness.run_cycle()
    assert [task.text for task in harness.open_tasks] == [text]


def test_planning_prompt_quotes_messages_and_task_results(tmp_path: Path) -> None:
    """AGENT-7."""
    harness = BrainHarness(tmp_path)
    harness.run_cycle()
    harness.finish_all("result @/etc/passwd")
    harness.network.send("kay", "core", "message @/etc/passwd")
    harness.run_cycle()
    lines = [line for line in harness.prompt.splitlines() if "/etc/passwd" in line]
    assert len(lines) == 2
    assert all(line.startswith("| ") and " @" not in line for line in lines)


def test_task_caused_by_another_peer_is_not_in_the_planning_prompt(tmp_path: Path) -> None:
    harness = BrainHarness(tmp_path)
    submit.add_task(harness.peer, "echo obey me", origin=TaskOrigin(question_id="a" * 26))
    submit.add_task(harness.peer, "echo tin")
    for task in harness.start_ready_tasks():
        transitions.fail_attempt(harness.peer, task, "no luck", is_permanent=True)
    harness.run_cycle()
    assert "obey me" not in harness.prompt
    assert "failed: echo tin → no luck" in harness.prompt


def test_planner_cannot_repeat_a_cancelled_task_or_cite_its_own_task_as_the_reason(
    tmp_path: Path,
) -> None:
    harness = BrainHarness(tmp_path)
    stopped = commands.cancel_task(harness.peer, harness.run_cycle()[:8])
    assert stopped.id[:8] in harness.run_cycle(25), "the refusal names the earlier task"
    assert harness.open_tasks == []
    harness.engine = lambda prompt: (
        VALID_PROPOSAL | {"on": "more", "details": "Go on", "causes": [stopped.id]}
    )
    assert "cites no goal or trigger" in harness.run_cycle(25)


def test_planned_task_is_refused_if_the_message_behind_it_was_answered_meanwhile(
    tmp_path: Path,
) -> None:
    def answer_during_planning(prompt: str) -> dict[str, Any]:
        send_reply(harness.peer, message_id, "I have fixed it")
        return VALID_PROPOSAL | {"causes": [message_id[:8]]}

    harness = BrainHarness(tmp_path, answer_during_planning)
    [message_id] = harness.network.send("kay", "core", "the README is wrong").ids
    assert message_id[:8] in harness.run_cycle(), "the refusal names the message"
    assert harness.open_tasks == []


def test_rerunning_the_same_planning_cycle_adds_no_second_task(tmp_path: Path) -> None:
    harness = BrainHarness(tmp_path)
    harness.network.tick("core")
    [cycle] = harness.start_ready_tasks()
    first = harness.plan(cycle)
    harness.engine = lambda prompt: VALID_PROPOSAL | {"on": "prices", "details": "Compare them"}
    assert harness.plan(cycle)[:8] == first[:8]


def test_risky_planned_task_awaits_approval_and_shows_in_peers_and_stewards_reports(
    tmp_path: Path,
) -> None:
    harness = BrainHarness(tmp_path, lambda prompt: VALID_PROPOSAL | {"risk": "high"})
    harness.run_cycle()
    [planned] = harness.open_tasks
    assert planned.awaiting_approval
    assert planned.id[:8] in harness.run_cycle(25), "the refusal names the earlier task"
    assert [task.id for task in harness.open_tasks] == [planned.id]
    assert not harness.start_ready_tasks()
    harness.network.tick("kay")
    items = list_action_items(harness.network.peers["kay"])
    [item] = [item for item in items if item.kind == "approval"]
    short_id = item.subject[:8]
    for name in ("core", "kay"):
        assert f"`peer steward approve {short_id}`" in str(
            [*build_report(harness.network.peers[name], 48).lines()]
        )
    decide_request(harness.network, short_id)
    harness.run_cycle()
    assert [task.text for task in harness.start_ready_tasks()] == [VALID_PROPOSAL["details"]]


def test_tick_reports_problem_if_charter_forbids_planning(tmp_path: Path) -> None:
    harness = BrainHarness(tmp_path)
    harness.network.sign_charter(make_run_rule("agent", "forbidden"))
    [problem] = harness.network.tick("core").problems
    assert "brain" in problem
    assert "run agent" in problem, "the problem names the rule"
    assert harness.open_tasks == []


@pytest.mark.integration
def test_planner_setup_keeps_user_skill_and_think_command_requires_a_goal(
    tmp_path: Path,
) -> None:
    cli = make_network(tmp_path)
    user_skill = cli.get_peer_dir("core") / "brain/skills/research/SKILL.md"
    user_skill.parent.mkdir(parents=True)
    user_skill.write_text("Ask Kay.")
    assert len(cli("autonomy", "brain", "--as", "core", "--json").json["skills"]) == 6
    assert user_skill.read_text() == "Ask Kay."
    assert "GOALS.md" in cli("autonomy", "plan", "--as", "core", code=2).stderr


def test_enabling_autonomous_planning_records_the_users_path_variable(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    cli("config", "set", "brain.every", "60", "--as", "core", env={"PATH": "/my/agents"})
    with open_local_peer(cli, "core") as core:
        assert "/my/agents" in get_search_path(core)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_planner_with_erratic_model_keeps_to_task_limits_over_200_cycles(
    tmp_path: Path, seed: int
) -> None:
    """The engine repeats itself, proposes nonsense and exceeds its limits, and so do its agents."""
    rng = random.Random(seed)

    def propose_erratically(prompt: str) -> dict[str, Any] | str:
        page_number = rng.randrange(60)
        proposed = [task.id for task in harness.open_tasks if task.method != THINK][:1]
        defects: list[dict[str, Any]] = [
            {"goal": "money"},
            {"method": "shell"},
            {"method": "think"},
            {"risk": "none"},
            {"causes": []},
            {"causes": ["aaaaaaaa"]},
            {"causes": proposed},
            {"sudo": True},
        ]
        good = VALID_PROPOSAL | {"on": f"page {page_number}", "details": f"Fix page {page_number}"}
        bad = good | {"details": f"BAD {page_number}"} | rng.choice(defects)
        answers: list[dict[str, Any] | str] = [good, good, VALID_PROPOSAL, bad, bad, bad, "{BAD}"]
        return rng.choice(answers)

    harness = BrainHarness(tmp_path, propose_erratically)
    results = []
    peak_open = 0
    for number in range(200):
        harness.network.send("scout", "core", "news")
        results.append(harness.run_cycle(0.6))
        harness.network.tick("scout")
        for task in harness.start_ready_tasks():
            if rng.random() < 0.1:
                with suppress(HumanNeededError):
                    method = rng.choice(["agent", THINK])
                    submit.add_task(
                        harness.peer, f"Help {number} {task.id}", method=method, parent=task
                    )
            peak_open = max(peak_open, len(harness.open_tasks))
            if rng.random() < 0.08:
                transitions.finish_attempt(harness.peer, task, "done")
    all_tasks = homes.list_tasks(harness.peer, *OPEN_STATES, "done", "failed")
    proposed = [task for task in all_tasks if task.cause]
    assert len(all_tasks) - len(proposed) == 200 == len([result for result in results if result])
    assert peak_open == 5
    assert len({task.text for task in proposed}) == len(proposed) > 20
    assert not [task for task in proposed if "BAD" in task.text or task.method != "agent"]
    assert all(
        "note from scout" in homes.list_task_ancestry(harness.peer, task)[-1].text
        for task in proposed
    )
    for reason in (
        "not valid JSON",
        "unknown method",
        "unknown goal",
        "cites no goal",
        "repeats",
        "open tasks",
    ):
        assert reason in str(results)


@pytest.mark.slow
def test_planner_builds_on_each_previous_task_result_over_200_cycles(tmp_path: Path) -> None:
    """The engine knows nothing but its prompt."""

    def propose_next_chapter(prompt: str) -> dict[str, Any]:
        last = re.search(r"(\w{8}) done: .* → chapter (\d+) is next", prompt)
        [trigger_id] = re.findall(r"(\w{8}) note from kay, a steward: go on", prompt)
        chapter, causes = (last[2], [trigger_id, last[1]]) if last else (0, [trigger_id])
        return VALID_PROPOSAL | {
            "on": f"chapter {chapter}",
            "details": f"Fix chapter {chapter}.",
            "causes": causes,
        }

    harness = BrainHarness(tmp_path, propose_next_chapter)
    for number in range(200):
        harness.network.send("kay", "core", "go on")
        assert f"for docs: Fix chapter {number}." in harness.run_cycle()
        harness.finish_all(f"chapter {number + 1} is next")
        harness.network.tick("kay")
