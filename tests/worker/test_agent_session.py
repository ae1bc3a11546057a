"""Agents over several attempts: what they are told, what they cost, and what comes again and again.

`claude` is a script that speaks as Claude Code does; time is made up.
"""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.core import lock, settings, settings_editor
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import launcher, queue
from peer.tick.runner import run_monitored_tick
from peer.views import tasks
from peer.views.status import list_attention_items
from peer.worker import agent_session, attempt, process
from peer.worker.loop import run_slot
from peer.worker.methods import make_task_runner
from peer.worker.process import TaskProcess
from tests.cli.test_run import eventually
from tests.support import homes
from tests.support.network import DAY_MS, FolderNetwork
from tests.support.peer_cli import PeerCli

MINUTE_MS = 60_000
# What it is told is written down; each turn costs a cent, and it says what all of them did.
CLAUDE = """#!{python}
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


class Shop:
    """A peer, its clock, and agents that are scripts."""

    def __init__(self, base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.base = base
        self.network = FolderNetwork(base, ("core",))
        self.peer = self.network.peers["core"]
        programs = base / "programs"
        programs.mkdir()
        (programs / "claude").write_text(CLAUDE.format(python=sys.executable, base=str(base)))
        (programs / "claude").chmod(0o700)
        monkeypatch.setenv("PATH", str(programs), prepend=":")

    def add(self, text: str = "count", engine: str = "claude", **more: object) -> Task:
        return queue.add_task(self.peer, text, options=TaskOptions(engine=engine, **more))  # type: ignore[arg-type]

    def hand(self, script: str) -> None:
        """An agent without sessions: its prompt is `$1`."""
        (self.base / "hand.sh").write_text(script)
        self.set("engines.hand", f"sh {self.base}/hand.sh")

    def set(self, name: str, value: str) -> None:
        settings_editor.save_setting(self.peer.folder or "", name, value)
        self.peer.settings = settings.load_settings(self.peer.folder, {})

    def work(self, minutes: int = 0) -> int:
        """After so many minutes a worker does what can be done."""
        self.network.clock.advance(minutes * MINUTE_MS)
        return run_slot(self.peer, 0, make_task_runner(0))

    def now(self, task: Task) -> Task:
        return homes.get_task(self.peer, task.id)

    def concerns(self) -> list[str]:
        return [one.text for one in homes.list_notices(self.peer) if one.key.startswith("rest:")]

    def heartbeat(self) -> str:
        """The lifecycle that others are told with the next tick."""
        self.network.tick("core")
        said = (self.base / "share/peers/core/heartbeat.json").read_text()
        return str(re.findall(r'"lifecycle": ?"(\w+)"', said)[0])

    def told(self) -> list[str]:
        return (self.base / "told").read_text().split("\0")[:-1]


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    made = Shop(tmp_path, monkeypatch)
    yield made
    made.network.close()


def test_the_next_agent_hears_what_was_said_to_the_last_one(shop: Shop) -> None:
    shop.hand(f'printf "%s\\0" "$1" >> {shop.base}/told; exit 1')
    task = shop.add(engine="hand")
    queue.add_note(shop.peer, task.id, "leave the tin alone")
    shop.work()
    shop.work(minutes=2)
    assert ["leave the tin alone" in one for one in shop.told()] == [True, True]


def test_a_session_that_goes_on_is_paid_for_once(shop: Shop) -> None:
    task = shop.add(review=True)
    shop.work()
    queue.return_result(shop.peer, task.id, "too short")
    shop.work()
    assert shop.told()[1] == "resumed: Your result was returned: too short"
    assert homes.sum_usage(shop.peer, task) == (200, 20_000)


def test_after_its_limit_an_agent_goes_on_where_it_was(shop: Shop) -> None:
    """And where a login is missing a person is told, until it works again."""
    (shop.base / "fault").write_text("Invalid API key · Please run /login")
    task = shop.add()
    shop.work()
    shop.work(minutes=1)
    assert len(shop.told()) == 1, "it rests"
    assert shop.concerns() == ["claude is not logged in"]
    (shop.base / "fault").unlink()
    shop.work(minutes=11)
    assert shop.now(task).result == "done"
    assert shop.told()[1].startswith("resumed: You were interrupted.")
    assert shop.concerns() == []


def test_a_budget_that_is_used_up_is_for_a_person_to_hear(shop: Shop) -> None:
    task = shop.add(budget=10_000, review=True)
    shop.work()
    queue.return_result(shop.peer, task.id, "too short")
    shop.work()
    assert (shop.now(task).state, len(shop.told())) == ("failed", 1)
    assert "is used up ($0.01)" in shop.now(task).reason


def test_what_comes_again_has_its_files_notes_and_budget_each_time(shop: Shop) -> None:
    plan = shop.base / "plan.txt"
    plan.write_text("north")
    shop.hand('cat ../files/plan.txt; rm ../files/plan.txt; echo "$1" | tail -n 1')
    coming = queue.add_task(
        shop.peer,
        "read it",
        files=[str(plan)],
        options=TaskOptions(engine="hand", every="0 7 * * *", budget=10_000),
    )
    queue.add_note(shop.peer, coming.id, "slowly")
    for _ in range(2):
        assert shop.work(minutes=24 * 60) == 1
        [task, *_] = homes.list_tasks(shop.peer, "done")
        assert task.result == "northslowly"
        with shop.peer.home.transaction():
            row = homes.start_session(shop.peer, task, "hand", task.since_ms)
            homes.set_session_usage(shop.peer, row, 0, 10_000)


def test_what_has_not_begun_is_not_added_again(shop: Shop) -> None:
    """After a week of limits there is one report to write, and not seven."""
    coming = queue.add_task(shop.peer, "echo morning", options=TaskOptions(every="0 7 * * *"))
    for _ in range(7):
        shop.network.clock.advance(DAY_MS)
        queue.enqueue_due_tasks(shop.peer)
    assert len(homes.list_subtasks(shop.peer, coming)) == 1
    assert shop.work(minutes=24 * 60) == 1


def test_what_was_handed_in_counts_although_its_agent_never_ends(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent_session, "silent_ms_max", -1)
    monkeypatch.setattr(process, "_GRACE_S", 1)
    task = shop.add(engine="hand")
    with monkeypatch.context() as patched:
        begin = TaskProcess.__init__

        def begun(self: TaskProcess, *words: object, **more: object) -> None:
            begin(self, *words, **more)  # type: ignore[arg-type]
            homes.submit_all_results(Path(f"{shop.peer.folder}/home.db"), "forty-two")

        patched.setattr(TaskProcess, "__init__", begun)
        shop.hand("exec sleep 60")
        shop.work()
    assert (shop.now(task).state, shop.now(task).result) == ("done", "forty-two")


def test_files_of_a_task_that_is_not_kept_go_again(shop: Shop) -> None:
    plan = shop.base / "plan.txt"
    plan.write_text("north")
    for more in (["missing"], [str(plan)]):
        with pytest.raises(Exception, match=r"cannot be read|two files"):
            queue.add_task(shop.peer, "echo x", files=[str(plan), *more])
    assert list(Path(queue.get_task_dir(shop.peer, "")).iterdir()) == []


def test_where_no_process_can_be_started_the_task_is_kept_and_a_tick_ends_well(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*words: object, **more: object) -> None:
        raise BlockingIOError(11, "Resource temporarily unavailable")

    monkeypatch.setattr("subprocess.Popen", full)
    queue.add_task(shop.peer, "echo x")
    assert not launcher.start_worker(shop.peer)
    assert run_monitored_tick(shop.peer).state != "busy"


def test_whoever_prints_without_end_fills_neither_memory_nor_disk(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process, "lines_max", 1_000)
    monkeypatch.setattr(attempt, "log_bytes_max", 1_000)
    copy = shop.base / "copy"
    one = TaskProcess(
        ["sh", "-c", f"yes | tee {copy}"], str(shop.base), {"PATH": "/usr/bin:/bin"}, None
    )
    time.sleep(0.5)
    size = copy.stat().st_size
    time.sleep(0.5)
    assert 0 < copy.stat().st_size == size
    one.stop()
    shop.set("methods.count", "seq 20000")
    task = queue.add_task(shop.peer, "count", method="count")
    shop.work()
    assert (shop.now(task).result or "").endswith("19999\n20000")
    assert (Path(queue.get_task_dir(shop.peer, task.id)) / "log").stat().st_size < 1_100


def test_a_byte_that_no_program_can_be_given_ends_no_worker(shop: Shop) -> None:
    shop.hand('echo "$1" | head -n 1')
    task = shop.add("co\0unt", engine="hand")
    shop.work()
    assert shop.now(task).result == "count"


def test_an_agent_whose_context_was_shortened_is_told_its_task_again(shop: Shop) -> None:
    """It would go on with what is left of the conversation."""
    script = (shop.base / "programs" / "claude").read_text()
    line = 'print(json.dumps({"type": "system", "subtype": "compact_boundary"}), flush=True)\n'
    again = 'told = json.loads(sys.stdin.readline())["message"]["content"][0]["text"]\n'
    write = '(base / "again").write_text(told)\n'
    before, found, after = script.partition("fault = ")
    assert found
    (shop.base / "programs" / "claude").write_text(before + line + again + write + found + after)
    shop.add("count the sheep")
    shop.work()
    assert "count the sheep" in (shop.base / "again").read_text()


def test_events_and_their_absence_say_how_an_agent_is(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What its program prints, and when, the test says."""
    task = shop.add(review=True)
    seen = list[str]()
    told = list[str]()
    tool = '{"type": "assistant", "message": {"content": [{"type": "tool_use"}]}}'
    result = '{"type": "user", "message": {"content": [{"type": "tool_result"}]}}'
    compacted = '{"type": "system", "subtype": "compact_boundary"}'
    events = [None, tool, None, result, None, None, compacted, '{"type": "result", "result": "7"}']

    def lines(self: TaskProcess, idle_s: float) -> Iterator[str | None]:
        for event, minutes in zip(events, (0, 0, 60, 0, 16, 1, 0, 0), strict=True):
            shop.network.clock.advance(minutes * MINUTE_MS)
            yield event
            assert tasks.summarize_task(shop.peer, shop.now(task))["lifecycle"] == "dead", (
                "no lock is held"
            )
            with lock.try_acquire(shop.peer.folder, launcher.slot_lock_name(0)):
                seen.append(tasks.summarize_task(shop.peer, shop.now(task))["lifecycle"])
            if len(seen) < 3:
                assert shop.heartbeat() == seen[-1]

    monkeypatch.setattr(TaskProcess, "lines", lines)
    monkeypatch.setattr(TaskProcess, "write", lambda self, text, last=False: told.append(text))
    monkeypatch.setattr(TaskProcess, "__init__", lambda *words: None)
    monkeypatch.setattr(TaskProcess, "end", lambda self: 0)
    shop.work()
    assert seen == ["warm", "busy", "busy", "busy", "stuck", "stuck", "compacted", "idle"]
    assert sum("Nothing was heard of you" in one for one in told) == 1
    assert shop.heartbeat() == "idle"


def test_a_limit_that_is_used_up_is_told_with_the_command_that_helps(
    shop: Shop,
) -> None:
    (shop.base / "fault").write_text("You've hit your weekly limit · try again in 3 days")
    task = shop.add()
    shop.work()
    assert (
        tasks.summarize_task(shop.peer, shop.now(task))["lifecycle"] == "paused" == shop.heartbeat()
    )
    [need] = [
        one
        for one in list_attention_items(shop.peer)
        if "claude has used up its limit" in one["text"]
    ]
    assert need["level"] == "human", "so stewards hear of it"
    (shop.base / "fault").unlink()
    launcher.record_user_path(shop.peer)
    PeerCli(shop.base)(*need["mend"].split("`")[1].split()[1:])
    eventually(lambda: shop.now(task).state == "done")
    assert shop.concerns() == []
