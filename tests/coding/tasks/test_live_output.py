"""Tests of the live output of attempts on other peers."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.task_paths import LOG, get_task_dir
from peer.coding.tasks.transfer import attempt_logs, live_output
from peer.coding.tasks.transfer.attempt_logs import GAP_LINE, LogFollower, Preview
from peer.coding.tasks.wire.task_messages import TaskEvent
from tests.support.harness.templates import reuse_network
from tests.support.homes import tasks as homes
from tests.support.links import queue_forged_item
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

    def write(self, text: str) -> None:
        with Path(self.source, LOG).open("ab") as file:
            file.write(text.encode())

    def request(self) -> bool:
        return live_output.request_output(self.core, homes.get_task(self.core, self.id))

    def read(self) -> str:
        self.network.tick("scout")
        self.network.tick("core")
        self.network.clock.advance(5_000)
        return attempt_logs.read_log_tail(self.target, 1 << 20)

    def forge(self, author: str, action: str, attempt: int = 1) -> None:
        event = TaskEvent(task=self.id, term=1, attempt=attempt, action=action, text="forged\n")
        queue_forged_item(
            self.network.peers[author], "scout" if action == "watch" else "core", event
        )
        self.network.tick(author)


@pytest.fixture
def watch(tmp_path: Path) -> Watch:
    return Watch(tmp_path)


@pytest.mark.costly
@pytest.mark.parametrize("coordinator", ["core", "scout", "librarian"])
def test_submitter_gets_whole_lines_only_on_request(tmp_path: Path, coordinator: str) -> None:
    """HANDOFF-40."""
    watch = Watch(tmp_path, coordinator)
    watch.write("one\ntw")
    assert watch.read() == ""
    assert not watch.request()
    assert watch.read() == "one\n"
    watch.write("o\n")
    assert watch.request()
    assert watch.read() == "one\ntwo\n"


@pytest.mark.costly
def test_requests_to_a_silent_worker_are_paced(watch: Watch) -> None:
    for _ in range(30):
        watch.network.clock.advance(2_000)
        assert not watch.request()
    assert 1 < watch.network.count_open_pages("core", "scout") < 6


@pytest.mark.costly
def test_flood_is_cut_at_a_line_and_secrets_are_masked(
    watch: Watch, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HANDOFF-40."""
    token = "copper" * 6
    monkeypatch.setattr("peer.home.secrets.list_stored_tokens", lambda _: [token])
    watch.write(f"token {token}\n" * 5_000 + "end\n")
    watch.request()
    log = watch.read()
    assert log.startswith("token ")
    assert log.endswith("end\n")
    assert "copper" not in log


@pytest.mark.costly
def test_private_key_stays_masked_after_its_first_line_has_scrolled_away(watch: Watch) -> None:
    """HANDOFF-40."""
    label = "PRIVATE KEY-----\n"
    watch.write(f"-----BEGIN {label}" + f"{'copper' * 10}\n" * 50 + f"-----END {label}")
    watch.write("more\n" * 1_200)
    watch.request()
    log = watch.read()
    assert log.endswith("more\n")
    assert "copper" not in log


@pytest.mark.costly
def test_other_member_gets_no_output(watch: Watch) -> None:
    """HANDOFF-40."""
    watch.forge("librarian", "watch")
    before = watch.network.count_open_pages("scout", "librarian")
    watch.read()
    assert watch.network.count_open_pages("scout", "librarian") <= before


@pytest.mark.costly
@pytest.mark.parametrize(
    ("author", "attempt", "counts"),
    [("scout", 1, True), ("scout", 2, False), ("librarian", 1, False)],
)
def test_only_the_running_attempt_sends_output(
    watch: Watch, author: str, attempt: int, counts: bool
) -> None:
    """HANDOFF-40."""
    watch.forge(author, "output", attempt)
    assert bool(watch.read()) == counts


@pytest.mark.parametrize(
    ("live", "final", "rest"),
    [
        ("a\na\n", "a\na\na\nb\n", ["a", "b"]),
        ("b\n", "ab\nb\nc\n", ["c"]),
        ("a\nb\n", "b\nc\n", ["c"]),
        ("a\n", "z\n", [GAP_LINE.strip(), "z"]),
    ],
)
def test_final_log_replaces_live_output_without_repeating_it(
    tmp_path: Path, live: str, final: str, rest: list[str]
) -> None:
    """HANDOFF-40."""
    follower = LogFollower(str(tmp_path))
    attempt_logs.store_preview(str(tmp_path), Preview(1, 0, live))
    assert follower.read_lines() == live.split()
    assert follower.read_lines() == []
    attempt_logs.append_attempt_logs(str(tmp_path), {"2.1/log": final.encode()})
    assert follower.read_lines() == rest
    assert attempt_logs.read_log_tail(str(tmp_path), 100) == final
