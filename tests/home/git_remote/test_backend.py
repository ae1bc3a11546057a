"""The git backend's races, limits, history and mirror, against a real server."""

from __future__ import annotations

import itertools
import os
from pathlib import Path

import pytest

from peer.home.clock import SystemClock
from peer.home.git_remote import repository
from peer.home.git_remote.backoff import MIN_PAUSE_MS
from peer.home.git_remote.mirror import RemoteMirror
from peer.home.git_remote.refs import create_ref, restore_ref
from soma_protocol import DAY_MS
from soma_protocol.errors import MissingError, UsageError
from soma_registry.batch import SNAPSHOT_LIFETIME_MS
from soma_registry.git import sync
from soma_registry.git.remote import InvalidRefError, RateLimitError, UnreachableError
from soma_registry.git.share import MAX_INLINE_ATTACHMENT_BYTES, GitShare
from soma_registry.git.url import DEFAULT_REF, parse_git_location
from tests.support.servers.git_servers import HttpsGitServer

LARGE_CONTENT = os.urandom(2 * MAX_INLINE_ATTACHMENT_BYTES)


class Lab:
    """A remote, any number of homes, and a clock that moves only when the test moves it."""

    def __init__(self, directory: Path, server: HttpsGitServer) -> None:
        self.directory = directory
        self.server = server
        self.now_ms = SystemClock().wall_ms()
        self.url = server.create_repository()

    def open_mirror(self, home: str) -> RemoteMirror:
        return RemoteMirror(self.url, self.directory / home)

    def open_share(self, home: str) -> GitShare:
        """Open the share as a new process of a home would."""
        return GitShare(self.open_mirror(home), SystemClock())

    def list_refs(self) -> list[str]:
        return self.server.run_git("for-each-ref", "--format=%(refname)").decode().split()

    def count_commits(self) -> int:
        return int(self.server.run_git("rev-list", "--count", "--all"))


@pytest.fixture
def lab(tmp_path: Path, https_server: HttpsGitServer, monkeypatch: pytest.MonkeyPatch) -> Lab:
    lab = Lab(tmp_path, https_server)
    monkeypatch.setattr(SystemClock, "wall_ms", lambda clock: lab.now_ms)
    monkeypatch.setattr(SystemClock, "monotonic_ms", lambda clock: lab.now_ms)
    create_ref(lab.open_mirror("a"))
    https_server.reset_traffic()
    return lab


@pytest.mark.parametrize(
    "location",
    [
        "ext::sh -c id",
        "fd::7",
        "-oProxyCommand=id:x",
        "ssh://-oProxyCommand=id/x",
        "ssh://%2doProxyCommand=id/x",
        "ssh://-x@host/x",
        "ssh://`id`/x",
        "git@host:-x",
        "git@host:a\nb",
        "http://host/x",
        "git://host/x",
        "file://host/x",
        "file:////host/x",
        "https://me:secret@host/x",
        "https://me%3asecret@host/x",
        "https://ghp_secret@host/x",
        "https://host/x?token=secret",
        "git@host:x#main",
        "git@host:x#refs/heads/a:refs/heads/b",
        "git@host:x#refs/heads/*",
    ],
)
def test_unsafe_location_is_refused_without_repeating_a_secret(location: str) -> None:
    """GIT-1."""
    with pytest.raises(UsageError) as caught:
        parse_git_location(location)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "url",
    [
        "git@example.org:me/team.git",
        "alias:~/team.git",
        "ssh://git@[::1]:2222/srv/team.git",
        "https://me@example.org/a/My%20Team/_git/team",
        "file:///C:/my files/team.git",
    ],
)
def test_usual_urls_are_accepted_with_or_without_a_branch(url: str) -> None:
    assert parse_git_location(url)[:2] == (url, DEFAULT_REF)
    assert parse_git_location(f"{url}#refs/heads/team")[:2] == (url, "refs/heads/team")


@pytest.mark.integration
def test_writer_that_loses_a_race_keeps_the_winners_files(lab: Lab) -> None:
    """GIT-3."""
    share = lab.open_share("a")
    with share.batching.batch():
        share.write("loser", b"x")
        lab.open_share("b").write("winner", b"x")
    assert lab.open_share("c").list_names("", 9) == ["loser", "winner"]


@pytest.mark.integration
def test_lost_request_and_lost_reply_cause_one_commit(lab: Lab) -> None:
    lab.server.push_requests_to_drop = 1
    lab.server.push_replies_to_drop = 1
    lab.open_share("a").write("file", b"x")
    assert lab.count_commits() == 2


@pytest.mark.integration
def test_long_snapshot_is_renewed(lab: Lab) -> None:
    """SHARE-22."""
    share = lab.open_share("a")
    with share.batching.snapshot():
        assert share.list_names("", 9) == []
        lab.open_share("b").write("halt", b"x")
        lab.now_ms += SNAPSHOT_LIFETIME_MS - 1
        assert share.list_names("", 9) == []
        lab.now_ms += 1
        assert share.list_names("", 9) == ["halt"]


@pytest.mark.integration
def test_pollers_of_one_home_share_a_fetch(lab: Lab) -> None:
    lab.now_ms = int((lab.directory / "a/mirror/refs/tip").stat().st_mtime * 1000)
    for expected_fetches in (0, 1):
        share = lab.open_share("a")
        with share.batching.snapshot(allow_cached=True):
            share.list_names("", 9)
        assert lab.server.traffic.fetches == expected_fetches
        lab.now_ms += 2 * SNAPSHOT_LIFETIME_MS


@pytest.mark.integration
def test_history_is_truncated_by_length_and_by_age(lab: Lab, monkeypatch) -> None:
    monkeypatch.setattr(sync, "MAX_HISTORY_COMMITS", 3)
    share = lab.open_share("a")
    lengths = []
    for number, delay_ms in enumerate((1, 1, 1, 1, DAY_MS)):
        lab.now_ms += delay_ms
        share.write(f"file{number}", b"x")
        lengths.append(lab.count_commits())
    assert lengths == [2, 3, 1, 2, 1]
    assert len(lab.open_share("b").list_names("", 9)) == 5


@pytest.mark.integration
def test_branch_that_forbids_force_pushes_and_deletions_still_accepts_writes(lab: Lab) -> None:
    lab.server.run_git("config", "receive.denyNonFastForwards", "true")
    lab.server.run_git("config", "receive.denyDeletes", "true")
    lab.url += "#refs/heads/team"
    create_ref(lab.open_mirror("b"))
    share = lab.open_share("b")
    lab.now_ms += DAY_MS
    share.write("first", b"x")
    share.write_chunks("large", [LARGE_CONTENT])
    share.remove("large")
    lab.server.reset_traffic()
    share.write("second", b"x")
    assert lab.server.traffic.attempted_pushes == 1
    assert lab.open_share("c").list_names("", 9) == ["first", "second"]


@pytest.mark.integration
def test_large_file_is_fetched_only_by_its_reader_and_deleted_with_its_pointer(lab: Lab) -> None:
    """GIT-6."""
    lab.open_share("a").write_chunks("large", [LARGE_CONTENT[:10], LARGE_CONTENT[10:]])
    reader = lab.open_share("b")
    assert reader.list_entries("", 9) == [("large", len(LARGE_CONTENT))]
    assert lab.server.traffic.bytes_down < len(LARGE_CONTENT) / 10
    assert reader.read_range("large", 0, 7) + reader.read_range("large", 7, 10**6) == LARGE_CONTENT
    lab.open_share("replacement").remove("large")
    assert lab.list_refs() == [DEFAULT_REF]


@pytest.mark.integration
def test_reader_removes_the_pointer_of_a_lost_large_file(lab: Lab) -> None:
    """GIT-6."""
    lab.open_share("a").write_chunks("large", [LARGE_CONTENT])
    lab.server.run_git("update-ref", "-d", lab.list_refs()[1])
    with pytest.raises(MissingError):
        lab.open_share("b").read_range("large", 0, 9)
    assert lab.open_share("a").list_names("", 9) == []


@pytest.mark.integration
def test_rate_limit_pauses_the_whole_home_with_exponential_backoff(lab: Lab) -> None:
    lab.server.is_rate_limited = True
    requests = []
    for _ in range(7):
        with pytest.raises(RateLimitError):
            lab.open_share("a").list_names("", 9)
        requests.append(lab.server.reset_traffic().requests)
        lab.now_ms += MIN_PAUSE_MS
    assert requests == [1, 1, 0, 1, 0, 0, 0]
    lab.server.is_rate_limited = False
    assert lab.open_share("a").list_names("", 9) == []


@pytest.mark.integration
def test_rate_limit_during_an_upload_starts_the_pause(lab: Lab) -> None:
    share = lab.open_share("a")
    share.list_names("", 9)
    for is_rate_limited in (True, False):
        lab.server.is_rate_limited = is_rate_limited
        with pytest.raises(RateLimitError):
            share.write_chunks("large", [LARGE_CONTENT])


@pytest.mark.integration
def test_silent_host_times_out(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """GIT-2."""
    lab.server.latency_s = 3_600
    mirror = lab.open_mirror("a")
    mirror.repository.stall_timeout_s = 0.5
    readings_ms = itertools.count(lab.now_ms, 250)
    monkeypatch.setattr(SystemClock, "monotonic_ms", lambda clock: next(readings_ms))
    # Git's own limit would raise the same error after a minute, with another message.
    with pytest.raises(UnreachableError, match="timed out after"):
        mirror.fetch()


@pytest.mark.integration
@pytest.mark.parametrize("name", [".git", "oversized"])
def test_hostile_commit_is_refused_and_can_be_replaced(lab: Lab, monkeypatch, name: str) -> None:
    """GIT-2."""
    lab.open_share("a").write("honest", b"x")
    lab.open_share("attacker").write(name, LARGE_CONTENT if name == "oversized" else b"x")
    monkeypatch.setattr(repository, "MAX_FETCH_BYTES", len(LARGE_CONTENT) // 2)
    with pytest.raises(InvalidRefError):
        lab.open_share("a").list_names("", 9)
    assert restore_ref(lab.open_mirror("a"))
    assert lab.open_share("b").list_names("", 9) == ["honest"]
    assert not restore_ref(lab.open_mirror("b"))


@pytest.mark.integration
@pytest.mark.parametrize(
    ("pattern", "content"),
    [
        ("objects/??/*", b""),
        ("objects/??/*", b"\0garbage"),
        ("objects/pack/*", b"\0garbage" * 300),
        ("refs/tip", b""),
        ("HEAD", b""),
        ("config", b""),
        ("config", b"\0garbage"),
    ],
    ids=["empty object", "object", "pack", "ref", "head", "empty config", "config"],
)
def test_damaged_mirror_is_fetched_again(lab: Lab, pattern: str, content: bytes) -> None:
    lab.open_share("b").write("fetched", b"1")
    lab.open_share("a").write("pushed", b"2")
    for path in (lab.directory / "a" / "mirror").glob(pattern):
        path.unlink()
        path.write_bytes(content)
    share = lab.open_share("a")
    assert share.read_many(["fetched", "pushed"], 9) == [b"1", b"2"]
    share.write("new", b"3")
    assert lab.open_share("b").read("new", 9) == b"3"
