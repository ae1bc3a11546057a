"""An agent drafts `.peer.toml`, which is written only after it has been verified."""

from __future__ import annotations

import json
import tomllib
from typing import Any
from unittest.mock import Mock

import click
import pytest

from peer.coding.code.commands.init import _run_initializer
from peer.coding.code.submission import drafting, initialize
from peer.coding.code.submission.drafting import apply_reply
from soma_protocol.errors import UsageError
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.monorepo import COMPILE_WEB, FILES, TEST_API, TEST_WEB

pytestmark = [pytest.mark.integration, pytest.mark.posix]

__all__ = ["shop"]


def format_reply(*checks: str) -> str:
    return f"Here it is.\n```toml\ncheck = {json.dumps(chr(10).join(checks))}\n```\n"


def test_agent_corrects_its_draft_despite_a_failing_setup(shop: RepositoryPeer) -> None:
    """DRAFT-1."""
    source = "setup = 'exit 3'\ncheck = 'former'\ntimeout = 7\n"
    shop.commit_files(FILES | {".peer.toml": source, "CONTRIBUTING.md": "GUIDE_TEXT"})
    base = shop.repo.parent
    (base / "next").write_text(format_reply(TEST_API))
    (base / "second").write_text(format_reply(TEST_API, TEST_WEB))
    shop.run_agents(f"cd {base}; cat next; cp second next")

    arguments = ("--draft", "--engine", "hand", "--json", "--as", "core")
    result = shop.cli("task", "init", str(shop.repo), *arguments).json

    assert (result["outcome"], result["change"], result["tests_passed"]) == (
        "passed",
        "extended",
        2,
    )
    text = (shop.repo / ".peer.toml").read_text()
    assert tomllib.loads(text) == {"setup": "", "check": f"{TEST_API}\n{TEST_WEB}", "timeout": 7}
    assert "former" in text
    first, second = shop.list_prompts()
    assert "GUIDE_TEXT" in first
    assert TEST_API in second


@pytest.mark.parametrize(
    ("checks", "outcome", "is_written"),
    [
        (["false"], "failed", False),
        ([TEST_API], "unchecked", False),
        ([TEST_API, COMPILE_WEB], "builds_only", True),
    ],
)
def test_draft_is_written_only_if_it_notices_each_break(
    shop: RepositoryPeer,
    monkeypatch: pytest.MonkeyPatch,
    checks: list[str],
    outcome: str,
    is_written: bool,
) -> None:
    """DRAFT-1."""
    shop.commit_files(FILES)
    replies = iter(["no TOML", format_reply(*checks), format_reply(*checks)])
    monkeypatch.setattr(initialize, "ask_agent", lambda *_: next(replies))
    initializer = initialize.Initializer(shop.peer, str(shop.repo), print)
    result = initializer.save(initializer.draft_commands(initializer.try_commands()))
    assert (result.trial.outcome, (shop.repo / ".peer.toml").exists()) == (outcome, is_written)


def test_user_sees_a_draft_and_can_decline_it(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """DRAFT-1."""
    shown = []

    def decline(*arguments: Any, **options: Any) -> bool:
        shown.append(capsys.readouterr().out)
        return False

    monkeypatch.setattr(click, "confirm", decline)
    monkeypatch.setattr(initialize, "ask_agent", lambda *_: format_reply("echo DRAFTED"))
    _run_initializer(shop.peer, str(shop.repo), "", draft=True, asks=True)
    assert "echo DRAFTED" in shown[0]
    assert not (shop.repo / ".peer.toml").exists()


@pytest.mark.parametrize(
    "reply",
    [
        "setup = 'a'",
        "check = 'a'\ncopy = ['.env']",
        "check = 'a'\ntools = ['b']",
        "check = '\u202e'",
    ],
)
def test_draft_needs_a_readable_check_and_gets_no_secrets(reply: str) -> None:
    with pytest.raises(UsageError):
        apply_reply("", reply)


def test_interrupted_draft_leaves_no_task_running(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = shop.add_task()
    monkeypatch.setattr(drafting, "do", Mock(return_value=task))
    monkeypatch.setattr(drafting, "wait_for_task", Mock(side_effect=KeyboardInterrupt))
    initializer = initialize.Initializer(shop.peer, str(shop.repo), print)
    with pytest.raises(KeyboardInterrupt):
        initializer.draft_commands(initializer.try_commands())
    assert shop.reload(task).state == "cancelled"


def test_draft_fails_if_its_setup_rewrites_a_tracked_file(shop: RepositoryPeer) -> None:
    initializer = initialize.Initializer(shop.peer, str(shop.repo), print)
    result = initializer.try_commands("setup = 'echo >>price.txt'\ncheck = 'true'")
    assert result.trial.outcome == "failed"
