"""Tests of the live output of attempts on other peers."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.extensions.engines.base.transcript import TranscriptEntry, append_transcript
from peer.extensions.tasks.policy.notifiers import may_watch
from peer.extensions.tasks.task_paths import LOG, get_task_dir
from peer.extensions.tasks.transfer import attempt_logs, live_output
from peer.extensions.tasks.transfer.attempt_logs import GAP_LINE, Increment, LogFollower, Preview
from peer.extensions.tasks.transfer.live_output import FAST_PACE, SLOW_PACE, OutputSender
from peer.extensions.tasks.wire.task_messages import TaskEvent
from soma_protocol.governance.documents import OWNER_ROLE
from soma_protocol.records import replace
from soma_registry.batch import get_batching
from tests.support.harness.templates import reuse_network
from tests.support.homes import tasks as homes
from tests.support.network import Network
from tests.support.tasks.network import dispatch_task, make_squad_network


@reuse_network
def make_team(coordinator: str) -> Network:
    network = make_squad_network("core", "scout", "librarian")
    network.roles[coordinator] += ("coordinator/dev",)
    network.sign_roster(network.members())
    network.run_rounds(hours=0)
    return network


class Watch:
    """A task of core that is running on scout."""

    def __init__(self, base: Path, coordinator: str = "scout") -> None:
        self.network = make_team(coordinator)
        self.core, self.scout = self.network.peers["core"], self.network.peers["scout"]
        self.id = dispatch_task(self.network, "paint", on="scout", squad="dev").id
        self.network.run_rounds(hours=0)
        with self.scout.home.transaction():
            task = homes.claim_task(self.scout, 0, self.scout.clock.wall_ms())
        assert task is not None
        self.task = task
        self.network.run_rounds(2, hours=0)
        for peer in (self.core, self.scout):
            peer.folder = str(base / peer.name)
            Path(peer.folder).mkdir()
        self.source, self.target = (get_task_dir(peer, self.id) for peer in (self.scout, self.core))
        attempt_logs.mark_attempt_start(self.source, f"{task.term}.{task.attempt}")
        self.sender = OutputSender(self.scout, task)

    def request(self) -> bool:
        is_current = live_output.request_output(self.core, homes.get_task(self.core, self.id))
        self.network.tick("scout")
        return is_current

    def write(self, text: str, after_ms: int = FAST_PACE.interval_ms) -> bool:
        """Append to the worker's log, and return whether it then used the shared folder."""
        self.network.clock.advance(after_ms)
        with Path(self.source, LOG).open("ab") as file:
            file.write(text.encode())
        return bool(self.network.record_calls("scout", lambda: self.sender.send_due(self.task)))

    def read(self) -> str:
        self.network.tick("core")
        return attempt_logs.read_log_tail(self.target, 1 << 20)

    def forge(self, author: str, action: str, log: bytes = b"", **fields: Any) -> None:
        recipient = self.scout if action == "watch" else self.core
        fields = {"attempt": 1, "data": {"at": 1, "start": [0, 0], "end": [9, 0]}, **fields}
        event = TaskEvent(task=self.id, term=self.task.term, action=action, **fields)
        live_output._send_event(self.network.peers[author], recipient.address, event, {LOG: log})
        self.network.tick(recipient.name)


@pytest.fixture
def watch(tmp_path: Path) -> Watch:
    return Watch(tmp_path)


def test_unwatched_attempt_writes_nothing(watch: Watch) -> None:
    """HANDOFF-41."""
    files = {*Path(watch.source).iterdir(), Path(watch.source, LOG)}
    changes = homes.count_changes(watch.scout)
    assert not any(watch.write("one\n") for _ in range(50))
    assert homes.count_changes(watch.scout) == changes
    assert set(Path(watch.source).iterdir()) == files


@pytest.mark.parametrize("coordinator", ["core", "scout", "librarian"])
def test_watcher_gets_earlier_and_new_whole_lines_once(tmp_path: Path, coordinator: str) -> None:
    """HANDOFF-42."""
    watch = Watch(tmp_path, coordinator)
    assert homes.get_task(watch.network.peers[coordinator], watch.id).is_coordinated_here
    watch.write("one\n")
    append_transcript(watch.source, [TranscriptEntry("message", "copper")])
    assert not watch.request()
    watch.write("two\nthr")
    assert watch.read() == "one\ntwo\n"
    assert watch.request()
    assert not watch.write("")
    watch.write("ee\n")
    assert watch.read() == "one\ntwo\nthree\n"
    preview = attempt_logs.load_preview(watch.target)
    assert preview is not None
    assert preview.transcript.count("copper") == 1


@pytest.mark.parametrize("is_git", [False, True])
def test_output_is_paced_expires_and_resumes(
    watch: Watch, is_git: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HANDOFF-41."""
    monkeypatch.setattr(type(get_batching(watch.core.share)), "is_rate_limited", is_git)
    pace = SLOW_PACE if is_git else FAST_PACE
    watch.request()
    assert watch.write("one\n")
    assert not watch.write("two\n", pace.interval_ms - 1)
    assert watch.write("", 1)
    assert not watch.write("three\n", pace.lifetime_ms)
    assert watch.read() == "one\ntwo\n"
    assert not watch.request()
    watch.sender = OutputSender(watch.scout, watch.task)  # The worker has restarted.
    watch.write("")
    assert watch.read() == "one\ntwo\nthree\n"


@pytest.mark.slow
def test_long_watch_stays_current_and_leaves_no_files_in_the_shared_folder(watch: Watch) -> None:
    for number in range(300):
        assert watch.request() == bool(number)
        watch.write(f"{number}\n")
        assert watch.read().split() == [*map(str, range(number + 1))]
    watch.network.run_rounds(2, hours=0)
    assert not [path for path in watch.network.list_files() if "/blobs/" in path]
    assert watch.network.problem_keys("core") == []


def test_requests_to_a_silent_worker_back_off(watch: Watch) -> None:
    for _ in range(300):
        watch.network.clock.advance(2_000)
        assert not live_output.request_output(watch.core, homes.get_task(watch.core, watch.id))
    assert 3 < watch.network.count_open_pages("core", "scout") < 10


def test_output_stops_while_pages_are_unread(watch: Watch, monkeypatch: pytest.MonkeyPatch) -> None:
    watch.request()
    monkeypatch.setattr(live_output, "MAX_OPEN_PAGES", 3)
    for _ in range(6):
        watch.write("line\n")
    assert watch.network.count_open_pages("scout", "core") == 3


def test_flood_is_cut_at_a_line_and_secrets_are_masked(
    watch: Watch, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HANDOFF-42."""
    token = "copper" * 6
    monkeypatch.setattr("peer.kernel.base.secrets.list_stored_tokens", lambda _: [token])
    watch.request()
    watch.write(f"token {token}\n" * 5_000 + "end\n")
    log = watch.read()
    assert log.startswith(f"{GAP_LINE}token ")
    assert log.endswith("end\n")
    assert "copper" not in log
    assert attempt_logs.read_increment(watch.source, "1.1", [43 * 5_000 - 20, 0]).members == {
        LOG: b"end\n"
    }


@pytest.mark.parametrize(
    ("author", "fields", "is_valid"),
    [
        ("core", {}, True),
        ("librarian", {}, False),
        ("core", {"attempt": 2}, False),
        ("core", {"data": {"at": 1, "start": ["0", 0]}}, False),
    ],
)
def test_only_a_valid_request_is_answered(
    watch: Watch, author: str, fields: dict[str, Any], is_valid: bool
) -> None:
    """HANDOFF-40."""
    watch.forge(author, "watch", **fields)
    assert watch.write("one\n") == is_valid


def test_notifier_must_be_named_and_have_the_submitters_owner(watch: Watch) -> None:
    """HANDOFF-40."""
    network = watch.network
    address = network.peers["librarian"].address
    named = watch.task._replace(origin=replace(watch.task.origin, notifiers=(address,)))
    assert not may_watch(watch.scout, named, address)
    network.roles = dict.fromkeys(("core", "librarian", "kay"), ("squad/kay",))
    network.roles["kay"] += (OWNER_ROLE,)
    network.sign_roster(network.members())
    network.tick("scout")
    assert may_watch(watch.scout, named, address)
    assert not may_watch(watch.scout, watch.task, address)


def test_only_valid_output_of_the_current_worker_is_stored_once(watch: Watch) -> None:
    """HANDOFF-40."""
    watch.forge("scout", "output", b"unrequested")
    watch.request()
    watch.forge("librarian", "output", b"forged")
    watch.forge("scout", "output", b"stale", attempt=0)
    watch.forge("scout", "output", b"bomb\n" * 100_000)
    assert watch.read() == ""
    for _ in range(2):
        watch.forge("scout", "output", b"real")
    assert watch.read() == "real\n"


def test_reassigned_task_is_requested_from_its_new_worker_at_once(watch: Watch) -> None:
    watch.request()
    watch.write("one\n")
    watch.read()
    task = homes.get_task(watch.core, watch.id)
    moved = task._replace(attempt=2, assignee=watch.network.peers["librarian"].address)
    assert not live_output.request_output(watch.core, moved)
    assert watch.network.count_open_pages("core", "librarian") == 1


def test_adopted_attempt_continues_in_the_next_term(watch: Watch) -> None:
    watch.request()
    watch.write("one\n")
    watch.read()
    watch.task = watch.task._replace(term=5)
    homes.update_task(watch.core, homes.get_task(watch.core, watch.id), term=5)
    watch.write("two\n")
    assert watch.read() == "one\ntwo\n"


def show_live(folder: Path, attempt: int, log: str, start: int = 0) -> None:
    increment = Increment([start, 0], [start + len(log), 0], {LOG: log.encode()})
    attempt_logs.extend_preview(str(folder), Preview("scout", 1, attempt), increment)


@pytest.mark.parametrize("name", ["1.1", "2.1"])
@pytest.mark.parametrize(
    ("start", "live", "final", "rest"),
    [
        (0, "a\na\n", "a\na\na\nb\n", ["a", "b"]),
        (2, "b\n", "ab\nb\nc\n", ["c"]),
        (0, "a\nb\n", "b\nc\n", ["c"]),
        (0, "a\n", "y\nz\n", ["y", "z"]),
    ],
)
def test_final_log_replaces_live_output_without_repeating_it(
    tmp_path: Path, name: str, start: int, live: str, final: str, rest: list[str]
) -> None:
    """HANDOFF-42: also if the attempt was adopted in a later term."""
    follower = LogFollower(str(tmp_path))
    show_live(tmp_path, 1, live, start)
    assert follower.read_lines()[bool(start) :] == live.split()
    assert follower.read_lines() == []
    attempt_logs.append_attempt_logs(str(tmp_path), {f"{name}/log": final.encode()})
    assert follower.read_lines() == rest
    assert attempt_logs.read_log_tail(str(tmp_path), 100) == final


def test_late_final_log_precedes_the_live_output_of_a_retry(tmp_path: Path) -> None:
    follower = LogFollower(str(tmp_path))
    for attempt in (1, 2):
        show_live(tmp_path, attempt, "start\n")
        assert follower.read_lines() == ["start"]
    attempt_logs.append_attempt_logs(str(tmp_path), {"1.1/log": b"start\nfailed\n"})
    assert follower.read_lines() == ["failed"]
    assert attempt_logs.read_log_tail(str(tmp_path), 12, skip_bytes=1) == "failed\nstart"
