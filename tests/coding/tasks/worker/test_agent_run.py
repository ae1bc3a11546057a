"""Agent sessions over several attempts: prompts, costs, cooldowns and recurring tasks.

`claude` is a script that imitates the output of Claude Code, and the clock is simulated.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.coding.tasks.dispatch import launcher
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.worker_files import slot_lock_name
from peer.coding.tasks.submission import submit
from peer.coding.tasks.task_paths import get_task_dir
from peer.coding.tasks.views import tasks
from peer.coding.tasks.worker import agent_run, attempt
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.engines import environment as user_environment
from peer.engines.environment import record_user_environment
from peer.home import lock
from peer.home.config import settings, settings_editor
from peer.home.local_peer import LocalPeer
from peer.home.processes import child_process as process
from peer.home.processes.child_process import TaskProcess
from peer.home.untrusted import quote_untrusted
from peer.interfaces.views.action_items import list_action_items
from peer.service.tick.runner import run_monitored_tick
from tests.support.homes import tasks as homes
from tests.support.network import DAY_MS, FolderNetwork
from tests.support.peer_cli import PeerCli
from tests.support.polling import pause, wait_until
from tests.support.tasks import commands
from tests.support.tasks.submit import add_task as add_internal_task

MINUTE_MS = 60_000
# The script records its prompts. Each turn costs one cent, and it reports the session's total.
CLAUDE = """#!{python} -IS
import json, pathlib, sys
base = pathlib.Path({base!r})
told = json.loads(sys.stdin.readline())["message"]["content"][0]["text"]
with open(base / "told", "a") as file:
    file.write(("resumed: " if "--resume" in sys.argv else "new: ") + told + "\\0")
turns = (base / "told").read_text().count("\\0")
session = sys.argv[sys.argv.index("--resume" if "--resume" in sys.argv else "--session-id") + 1]
print(json.dumps({{"type": "system", "session_id": session}}))
fault = (base / "fault").read_text() if (base / "fault").exists() else ""
used = {{"any": {{"inputTokens": 100 * turns}}}}
print(json.dumps({{"type": "result", "result": fault or "done", "is_error": bool(fault),
                  "modelUsage": used, "total_cost_usd": 0.01 * turns}}))
"""


class WorkerHarness:
    """A peer with a simulated clock, whose agents are scripts."""

    def __init__(self, base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.base = base
        self.network = FolderNetwork(base, ("core",))
        self.peer = self.network.peers["core"]
        programs = base / "programs"
        programs.mkdir()
        (programs / "claude").write_text(CLAUDE.format(python=sys.executable, base=str(base)))
        (programs / "claude").chmod(0o700)
        monkeypatch.setenv("PATH", str(programs), prepend=":")

    def add_task(self, text: str = "count", engine: str = "claude", **options: object) -> Task:
        return add_internal_task(self.peer, text, options=TaskOptions(engine=engine, **options))  # type: ignore[arg-type]

    def install_script_engine(self, script: str) -> None:
        """Configure a shell script as the engine `hand`.

        It has no sessions, and its prompt is `$1`.
        """
        (self.base / "hand.sh").write_text(script)
        self.save_setting("engines.hand", f"sh {self.base}/hand.sh")

    def save_setting(self, name: str, value: str) -> None:
        settings_editor.save_setting(self.peer.folder or "", name, value)
        self.peer.settings = settings.load_settings(self.peer.folder, {})

    def run_worker(self, minutes: int = 0) -> int:
        """Advance the clock, run all tasks that can start, and return their number."""
        self.network.clock.advance(minutes * MINUTE_MS)
        return run_slot(self.peer, 0, make_task_runner(0))

    def reload(self, task: Task) -> Task:
        return homes.get_task(self.peer, task.id)

    def list_cooldown_problems(self) -> list[str]:
        return [
            str(problem.text)
            for problem in homes.list_problems(self.peer)
            if problem.kind == "engine_cooldown"
        ]

    def read_lifecycle(self) -> str:
        """Tick, and return the lifecycle state in the new heartbeat."""
        self.network.tick("core")
        heartbeat = (self.base / "share/peers/core/heartbeat.json").read_text()
        return str(re.findall(r'"lifecycle": ?"(\w+)"', heartbeat)[0])

    def list_prompts(self) -> list[str]:
        return (self.base / "told").read_text().split("\0")[:-1]


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[WorkerHarness]:
    instance = WorkerHarness(tmp_path, monkeypatch)
    yield instance
    instance.network.close()


@pytest.mark.integration
def test_task_note_is_shown_again_to_the_agent_of_the_next_attempt(harness: WorkerHarness) -> None:
    harness.install_script_engine(f'printf "%s\\0" "$1" >> {harness.base}/told; exit 1')
    task = harness.add_task(engine="hand")
    commands.add_note(harness.peer, task.id, "leave the tin alone")
    harness.run_worker()
    harness.run_worker(minutes=2)
    assert ["leave the tin alone" in prompt for prompt in harness.list_prompts()] == [True, True]


@pytest.mark.integration
def test_claude_expands_the_mentions_of_the_user_and_none_in_a_quotation(
    harness: WorkerHarness,
) -> None:
    """MCP-3."""
    task = harness.add_task(f"Read @mine.txt\n{quote_untrusted('@key.txt')}", review=True)
    harness.run_worker()
    commands.reject_result(harness.peer, task.id, quote_untrusted("See @key.txt, kay@example.org"))
    harness.run_worker()
    first, second = harness.list_prompts()
    assert "Read @mine.txt\n| \\@key.txt" in first
    assert "See \\@key.txt, kay@example.org" in second


@pytest.mark.integration
def test_cost_of_a_resumed_agent_session_is_charged_only_once(harness: WorkerHarness) -> None:
    task = harness.add_task(review=True)
    harness.run_worker()
    commands.reject_result(harness.peer, task.id, "too short")
    harness.run_worker()
    assert harness.list_prompts()[1] == "resumed: Your result was rejected: too short"
    assert homes.sum_usage(harness.peer, task) == (200, 20_000)


@pytest.mark.integration
def test_session_resumes_after_login_cooldown_and_problem_is_resolved(
    harness: WorkerHarness,
) -> None:

    (harness.base / "fault").write_text("Invalid API key · Please run /login")
    task = harness.add_task()
    harness.run_worker()
    harness.run_worker(minutes=1)
    assert len(harness.list_prompts()) == 1, "the engine is in cooldown"
    assert harness.list_cooldown_problems() == ["claude is not logged in"]
    (harness.base / "fault").unlink()
    harness.run_worker(minutes=11)
    assert harness.reload(task).result == "done"
    assert harness.list_prompts()[1].startswith("resumed: You were interrupted.")
    assert harness.list_cooldown_problems() == []


@pytest.mark.integration
@pytest.mark.parametrize("is_launchd_job", [False, True])
def test_login_problem_suggests_a_token_only_under_launchd(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch, is_launchd_job: bool
) -> None:
    if is_launchd_job:
        monkeypatch.setenv("SOMA_LAUNCHD_JOB", "1")
    (harness.base / "fault").write_text("Not logged in")
    harness.add_task()
    harness.run_worker()
    assert ("claude setup-token" in str(homes.list_problems(harness.peer))) is is_launchd_job


@pytest.mark.integration
def test_exhausted_task_budget_fails_the_task(harness: WorkerHarness) -> None:
    task = harness.add_task(budget=10_000, review=True)
    harness.run_worker()
    commands.reject_result(harness.peer, task.id, "too short")
    harness.run_worker()
    assert (harness.reload(task).state, len(harness.list_prompts())) == ("failed", 1)
    assert "$0.01" in harness.reload(task).reason


@pytest.mark.integration
def test_each_occurrence_of_a_recurring_task_gets_files_notes_and_budget(
    harness: WorkerHarness,
) -> None:
    plan = harness.base / "plan.txt"
    plan.write_text("north")
    harness.install_script_engine(
        'cat ../files/plan.txt; rm ../files/plan.txt; echo "$1" | tail -n 1'
    )
    recurring = add_internal_task(
        harness.peer,
        "read it",
        files=[str(plan)],
        options=TaskOptions(engine="hand", every="0 7 * * *", budget=10_000),
    )
    commands.add_note(harness.peer, recurring.id, "slowly")
    for _ in range(2):
        assert harness.run_worker(minutes=24 * 60) == 1
        [task, *_] = homes.list_tasks(harness.peer, "done")
        assert task.result == "northslowly"
        with harness.peer.home.transaction():
            row = homes.start_run(harness.peer, task, "hand", task.since_ms)
            homes.set_run_usage(harness.peer, row, 0, 10_000)


def test_recurring_task_queues_at_most_one_occurrence(harness: WorkerHarness) -> None:
    """After a week of rate limits, there is one report to write instead of seven."""
    recurring = add_internal_task(
        harness.peer, "echo morning", options=TaskOptions(every="0 7 * * *")
    )
    for _ in range(7):
        harness.network.clock.advance(DAY_MS)
        submit.enqueue_due_tasks(harness.peer)
    assert len(homes.list_subtasks(harness.peer, recurring)) == 1
    assert harness.run_worker(minutes=24 * 60) == 1


@pytest.mark.integration
def test_submitted_result_counts_even_if_the_agent_hangs(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent_run, "MAX_IDLE_MS", -1)
    monkeypatch.setattr(process, "_GRACE_S", 1)
    task = harness.add_task(engine="hand")
    with monkeypatch.context() as patched:
        original_init = TaskProcess.__init__

        def init_and_submit(self: TaskProcess, *args: object, **kwargs: object) -> None:
            original_init(self, *args, **kwargs)  # type: ignore[arg-type]
            homes.submit_all_results(Path(f"{harness.peer.folder}/home.db"), "forty-two")

        patched.setattr(TaskProcess, "__init__", init_and_submit)
        harness.install_script_engine("exec sleep 60")
        harness.run_worker()
    assert (harness.reload(task).state, harness.reload(task).result) == ("done", "forty-two")


def test_input_files_are_deleted_if_the_task_is_rejected(harness: WorkerHarness) -> None:
    plan = harness.base / "plan.txt"
    plan.write_text("north")
    for extra_files in (["missing"], [str(plan)]):
        with pytest.raises(Exception, match=Path(extra_files[0]).name):
            add_internal_task(harness.peer, "echo x", files=[str(plan), *extra_files])
    assert list(Path(get_task_dir(harness.peer, "")).iterdir()) == []


@pytest.mark.integration
def test_process_start_failure_does_not_fail_the_tick(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_to_start(*args: object, **kwargs: object) -> None:
        raise BlockingIOError(11, "Resource temporarily unavailable")

    monkeypatch.setattr(user_environment, "start_background_process", fail_to_start)
    add_internal_task(harness.peer, "echo x")
    assert not launcher.start_worker(harness.peer)
    assert run_monitored_tick(harness.peer).state != "busy"


@pytest.mark.integration
def test_free_slot_gets_a_second_worker_only_if_the_first_has_died(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = Mock(return_value=Mock(poll=lambda: None))
    monkeypatch.setattr(user_environment, "start_background_process", start)
    monkeypatch.setattr(launcher, "_started_workers", [])
    add_internal_task(harness.peer, "echo x")
    for _ in range(3):
        launcher.start_parallel_worker(harness.peer)
    assert start.call_count == 1
    start.return_value.poll = lambda: 1
    launcher.start_parallel_worker(harness.peer)
    assert start.call_count == 2


@pytest.mark.integration
def test_endless_output_is_bounded_in_memory_and_in_the_log(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.home.processes.subprocesses.MAX_QUEUED_CHUNKS", 2)
    monkeypatch.setattr(attempt, "MAX_LOG_BYTES", 1_000)
    copy = harness.base / "copy"
    child = TaskProcess(
        ["sh", "-c", f"yes | tee {copy}"], str(harness.base), {"PATH": "/usr/bin:/bin"}, None
    )
    wait_until(lambda: copy.exists() and copy.stat().st_size)
    pause(0.5, "without the limit, this much time yields many megabytes")
    assert copy.stat().st_size < 1 << 20
    child.stop()
    harness.save_setting("methods.count", "seq 20000")
    task = add_internal_task(harness.peer, "count", method="count")
    harness.run_worker()
    assert (harness.reload(task).result or "").endswith("19999\n20000")
    assert (Path(get_task_dir(harness.peer, task.id)) / "log").stat().st_size < 1_100


@pytest.mark.integration
def test_nul_byte_in_task_text_does_not_crash_the_worker(harness: WorkerHarness) -> None:
    harness.install_script_engine('echo "$1" | head -n 1')
    task = harness.add_task("co\0unt", engine="hand")
    harness.run_worker()
    assert harness.reload(task).result == "count"


@pytest.mark.integration
def test_task_text_is_repeated_to_the_agent_after_its_context_is_compacted(
    harness: WorkerHarness,
) -> None:

    script = (harness.base / "programs" / "claude").read_text()
    line = 'print(json.dumps({"type": "system", "subtype": "compact_boundary"}), flush=True)\n'
    read_line = 'told = json.loads(sys.stdin.readline())["message"]["content"][0]["text"]\n'
    write = '(base / "again").write_text(told)\n'
    before, separator, after = script.partition("fault = ")
    assert separator
    (harness.base / "programs" / "claude").write_text(
        before + line + read_line + write + separator + after
    )
    harness.add_task("count the sheep")
    harness.run_worker()
    assert "count the sheep" in (harness.base / "again").read_text()


def test_agent_is_reported_busy_stuck_or_idle_according_to_its_output_and_silence(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The test controls the engine's output and its timing."""
    task = harness.add_task(review=True)
    states = list[str | None]()
    inputs = list[str]()
    tool = '{"type": "assistant", "message": {"content": [{"type": "tool_use"}]}}'
    result = '{"type": "user", "message": {"content": [{"type": "tool_result"}]}}'
    compacted = '{"type": "system", "subtype": "compact_boundary"}'
    events = [None, tool, None, result, None, None, compacted, '{"type": "result", "result": "7"}']

    def read_lines(self: TaskProcess, idle_s: float) -> Iterator[str | None]:
        for event, minutes in zip(events, (0, 0, 60, 0, 16, 1, 0, 0), strict=True):
            harness.network.clock.advance(minutes * MINUTE_MS)
            yield event
            assert tasks.summarize_task(harness.peer, harness.reload(task)).lifecycle == "dead", (
                "no lock is held"
            )
            with lock.try_acquire(harness.peer.folder, slot_lock_name(0)):
                states.append(tasks.summarize_task(harness.peer, harness.reload(task)).lifecycle)
            if len(states) < 3:
                assert harness.read_lifecycle() == states[-1]

    monkeypatch.setattr(TaskProcess, "read_lines", read_lines)
    monkeypatch.setattr(TaskProcess, "write", lambda self, text, last=False: inputs.append(text))
    monkeypatch.setattr(TaskProcess, "__init__", lambda self, *args: setattr(self, "pid", -1))
    monkeypatch.setattr(TaskProcess, "stop", lambda self: 0)
    harness.run_worker()
    assert states == ["warm", "busy", "busy", "busy", "stuck", "stuck", "compacted", "idle"]
    assert sum("no output for a long time" in text for text in inputs) == 1
    assert harness.read_lifecycle() == "idle"


@pytest.mark.integration
def test_rate_limit_problem_suggests_a_command_that_resumes_the_task(
    harness: WorkerHarness,
) -> None:
    (harness.base / "fault").write_text("You've hit your weekly limit · try again in 3 days")
    task = harness.add_task()
    harness.run_worker()
    harness.run_worker()  # The next attempt finds that no other engine is available.
    assert (
        tasks.summarize_task(harness.peer, harness.reload(task)).lifecycle
        == "paused"
        == harness.read_lifecycle()
    )
    [problem] = [
        item
        for item in list_action_items(harness.peer)
        if "claude has reached its rate limit" in item.text
    ]
    assert problem.severity == "critical", "stewards are notified"
    (harness.base / "fault").unlink()
    record_user_environment(harness.peer)
    PeerCli(harness.base)(*problem.remedy.split("`")[1].split()[1:])
    wait_until(lambda: harness.reload(task).state == "done")
    assert harness.list_cooldown_problems() == []


@pytest.mark.integration
def test_answer_resumes_the_agent_session_that_asked(harness: WorkerHarness) -> None:
    task = harness.add_task()
    run_task = make_task_runner(0)

    def ask_and_run(peer: LocalPeer, running: Task) -> AttemptOutcome:
        homes.submit_question(peer, running, "Which hall?")
        return run_task(peer, running)

    run_slot(harness.peer, 0, ask_and_run)
    assert harness.reload(task).state == "needs_input"
    assert harness.run_worker(minutes=60) == 0
    commands.answer_question(harness.peer, task.id, "Hall two.")
    assert harness.run_worker() == 1
    prompt = harness.list_prompts()[-1]
    assert prompt.startswith("resumed: ")
    assert "Hall two." in prompt
    assert "\n| Which hall?" in prompt
    assert harness.reload(task).state == "done"
