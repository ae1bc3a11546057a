"""Sessions teach the team through requested lessons."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer import Peer
from peer.coding.lessons.learning import REQUEST_PREFIX
from peer.coding.lessons.learning.failures import fingerprint_command, is_retry
from peer.coding.lessons.learning.lessons import MAX_CUES_ASKED
from peer.coding.sessions.hooks import fast_hook
from peer.coding.sessions.hooks.hooks import handle_hook
from peer.home.caller import UNREGISTERED, Caller
from peer.home.config.settings_editor import save_setting
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.home.storage.paths import get_home_root
from soma_protocol.messages import Insight
from tests.support import homes
from tests.support.agents.sessions import make_repository
from tests.support.peer_cli import make_network

ERROR = "error: manifest checksum drifted in /srv/kay/cache after 41 entries"
LESSON = "Pass --fresh to the asset packer."
TOKEN = "ghp_" + "aBxdEygHzj" * 3 + "KwmNp1"


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(tmp_path))
    for name in ("CLAUDE_CONFIG_DIR", "CODEX_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("CLAUDE_CODE_ENTRYPOINT", "cli")
    return make_repository(tmp_path / "shop", "git@example.org:team/shop.git")


def set_consent(peer: LocalPeer, value: str) -> None:
    peer.settings = peer.settings.override({"memory.learn": value})


def get_body(node: KnowledgeNode | None) -> Insight:
    assert node is not None
    assert isinstance(node.item.body, Insight)
    return node.item.body


class Session:
    """The hook calls and the tools of one conversation in Claude Code."""

    def __init__(self, peer: Peer, directory: Path, name: str = "first") -> None:
        self.peer = peer
        self.fields = {"session_id": name, "cwd": str(directory)}

    def call(self, event: str, **fields: object) -> str:
        return json.dumps(handle_hook(self.peer, event, self.fields | fields).output)

    def run(self, command: str, error: str = "") -> str:
        tool = {"tool_name": "Bash", "tool_input": {"command": command}}
        if error:
            return self.call("PostToolUseFailure", error=f"Exit code 1\n{error}", **tool)
        return self.call("PostToolUse", tool_response={"stdout": "", "stderr": ""}, **tool)

    def repair(self, error: str = ERROR) -> str:
        self.run("./bundle", error)
        return self.run("./bundle --fresh")

    def is_asked_at_stop(self, **fields: object) -> bool:
        return REQUEST_PREFIX in self.call("Stop", **fields)

    def share(self, text: str = LESSON) -> Insight:
        self.peer.caller = Caller(UNREGISTERED, self.fields["cwd"], program="claude")
        return get_body(
            homes.get_node(self.peer.local, self.peer.share(text, everywhere=True).ids[0])
        )


@pytest.fixture
def session(tmp_path: Path, shop: Path) -> Iterator[Session]:
    with Peer.open(home=str(make_network(tmp_path).home), name="core") as peer:
        save_setting(peer.folder, "memory.learn", "yes")
        set_consent(peer.local, "yes")
        yield Session(peer, shop)


def test_lesson_of_a_repair_is_requested_once_and_shown_for_its_error(
    session: Session, tmp_path: Path
) -> None:
    """LEARN-1."""
    session.run("./bundle", ERROR)
    session.run("cat bundle")
    assert not session.is_asked_at_stop()
    session.run("./bundle --fresh")
    assert session.is_asked_at_stop()
    other = Session(session.peer, make_repository(tmp_path / "blog", "https://a.org/b"), "second")
    assert other.share("Another agent's fact.").triggers is None
    assert session.share().triggers is not None
    assert session.share("An unrelated fact.").triggers is None
    assert not session.is_asked_at_stop(stop_hook_active=True)
    assert LESSON in other.run("./bundle", ERROR.replace("41", "7").replace("kay", "runner"))
    other.run("./bundle --fresh")
    assert not other.is_asked_at_stop(), "the error is already explained"


def test_declined_request_is_not_repeated_and_marks_no_later_insight(session: Session) -> None:
    session.repair()
    assert session.is_asked_at_stop()
    assert not session.is_asked_at_stop(stop_hook_active=True)
    assert session.share().triggers is None
    session.repair()
    assert not session.is_asked_at_stop()


def test_fast_hook_records_a_failure_and_hands_over_only_its_repair(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    session.call("UserPromptSubmit", prompt="Prepare the release.")
    argv = ["hook", "PostToolUse", "--home", get_home_root(session.peer.folder), "--as", "core"]

    def can_skip(command: str, output: str = "") -> bool:
        tool = {"tool_input": {"command": command}, "tool_response": {"stdout": output}}
        monkeypatch.setattr(fast_hook, "read_input", lambda: json.dumps(session.fields | tool))
        return fast_hook.can_skip_hook(argv)

    assert can_skip("./bundle 2>&1 | tail", ERROR)
    assert can_skip("git status")
    assert not can_skip("./bundle --fresh")


def test_error_that_returns_is_not_repaired(session: Session) -> None:
    session.repair()
    session.run("./bundle", ERROR)
    assert not session.is_asked_at_stop()


def test_requests_in_a_conversation_are_limited(session: Session) -> None:
    count = 0
    for word in ("ledger", "packer", "mirror", "socket", "bucket"):
        session.repair(f"error: the {word} has drifted")
        count += session.is_asked_at_stop()
    assert count == MAX_CUES_ASKED


def test_nothing_is_recorded_or_requested_without_consent(session: Session) -> None:
    """LEARN-1."""
    set_consent(session.peer.local, "no")
    session.repair()
    session.call("UserPromptSubmit", prompt="No, we use pnpm here.")
    assert not session.is_asked_at_stop()
    assert not homes.dump_tables(session.peer.local)["lesson_cue"]


def test_trigger_has_no_private_part_of_the_output(session: Session) -> None:
    """LEARN-1."""
    error = f"error: upload by kay@corp.example to https://vault.corp with {TOKEN} was throttled"
    session.repair(f"customer list\n{error}")
    assert session.is_asked_at_stop()
    lesson = repr(session.share(f"{LESSON} See {Path.home()}/notes."))
    assert "throttled" in lesson
    assert not re.search("kay|corp|ghp|customer", lesson)
    assert str(Path.home()) not in lesson
    assert LESSON in Session(session.peer, Path.home(), "second").run("./bundle", error)


def test_request_that_returns_as_a_prompt_stays_open(session: Session) -> None:
    session.repair()
    session.call("UserPromptSubmit", prompt=session.call("Stop"))
    assert session.share().triggers


def test_script_is_asked_at_the_repair_and_keeps_its_final_answer(
    session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CLAUDE_CODE_ENTRYPOINT", "sdk-cli")
    assert REQUEST_PREFIX in session.repair()
    assert session.share().triggers
    assert not session.is_asked_at_stop()


@pytest.mark.parametrize(
    ("failed", "command", "expected"),
    [
        ("make test", "cd app && STRICT=1 make test 2>&1 | tail -n 5", True),
        ("pytest -q", "uv run pytest", True),
        ("pytest tests/test_cart.py", "pytest", True),
        ("npm ci", "pnpm ci", True),
        ("bin/test", "bash bin/test", True),
        ("npm run build", "npm run lint", False),
        ("npm ci && npm test", "npm ci", False),
        ("git push", "git status", False),
        ("./build.sh", "chmod +x build.sh", False),
        ("node app.js", "node --version", False),
        ("grep x a", "grep x a", False),
    ],
)
def test_retry_is_told_from_other_commands(failed: str, command: str, expected: bool) -> None:
    assert is_retry(command, fingerprint_command(failed)) == expected
