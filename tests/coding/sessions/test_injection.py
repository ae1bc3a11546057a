"""The insights that hooks add to an agent's conversation, and their scope."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer import Peer, UsageError
from peer.coding.sessions.hooks.hooks import handle_hook
from peer.coding.sessions.tools.server import share_insight
from peer.home.caller import UNREGISTERED, Caller
from tests.support.agents.sessions import make_repository
from tests.support.peer_cli import PeerCli, make_network

FACT = "Upgrading the payment webhook needs STRICT_ORDER=1, or refunds run twice."
PROMPT = "Upgrade the payment webhook."
SHOP = "example.org/team/shop"


class Team:
    """A network in which scout and librarian share insights, and core's agent calls hooks."""

    def __init__(self, base: Path) -> None:
        self.cli: PeerCli = make_network(base)
        self.core, self.scout, self.librarian = (
            Peer.open(home=str(self.cli.home), name=name) for name in ("core", "scout", "librarian")
        )
        self.shop = str(make_repository(base / "shop", "git@example.org:team/shop.git"))
        self.firmware = str(make_repository(base / "firmware", "https://example.org/team/firmware"))

    def share(self, text: str = FACT, author: Peer | None = None, **options: Any) -> str:
        """Share an insight, let core receive it, and return its short id."""
        [insight_id] = (author or self.scout).share(text, **options).ids
        self.core.tick()
        return insight_id[:8]

    def call_hook(self, event: str, **fields: str) -> str:
        """Return the context that a hook adds."""
        payload = {"session_id": "first", "cwd": self.shop} | fields
        output = handle_hook(self.core, event, payload).output or {}
        return str(output.get("hookSpecificOutput", {}).get("additionalContext", ""))

    def submit(self, prompt: str = PROMPT, event: str = "UserPromptSubmit", **fields: str) -> str:
        return self.call_hook(event, prompt=prompt, **fields)


@pytest.fixture
def team(tmp_path: Path) -> Iterator[Team]:
    instance = Team(tmp_path)
    yield instance
    for peer in (instance.core, instance.scout, instance.librarian):
        peer.close()


def list_ids(context: str) -> list[str]:
    return re.findall(r"(?m)^Insight (\w{8}) from ", context)


@pytest.mark.parametrize("entry_point", ["cli", "sdk-cli"])
def test_prompt_gets_a_relevant_insight_once_per_conversation(
    team: Team, monkeypatch: pytest.MonkeyPatch, entry_point: str
) -> None:
    """Also in a scripted run."""
    monkeypatch.setenv("CLAUDE_CODE_ENTRYPOINT", entry_point)
    insight_id = team.share()
    assert team.submit("Rename the sidebar component.") == ""
    context = team.submit()
    assert re.search(
        rf"Insight {insight_id} from scout, [-\d :.]+, (just now|.* ago):\n\| {FACT}", context
    )
    team.share(author=team.librarian)
    assert team.submit() == "", "an equal text is not new"
    assert FACT in team.submit(session_id="second")
    assert FACT in team.submit(agent_id="subagent")


@pytest.mark.integration
def test_every_new_or_emptied_context_starts_with_insights(team: Team) -> None:
    """No tick has run since the insight was published."""
    team.scout.share(FACT)
    assert team.call_hook("SessionStart", source="startup").count(FACT) == 1
    assert team.submit() == ""
    assert FACT not in team.call_hook("SessionStart", source="resume")
    for source in ("compact", "clear"):
        assert FACT in team.call_hook("SessionStart", source=source)
    assert FACT in team.call_hook("SessionStart", source="startup", session_id="second")


def test_opencode_conversations_of_one_window_are_separate(team: Team) -> None:
    team.share()
    counts = [team.submit(program="opencode", conversation_id=name).count(FACT) for name in "abab"]
    assert counts == [1, 1, 0, 0]


def test_gemini_gets_an_insight_again_after_each_compression(team: Team, tmp_path: Path) -> None:
    team.share()
    transcript = tmp_path / "chat.jsonl"
    counts = []
    for summary in ("", "", "first", "first", "second"):
        with transcript.open("a") as file:
            file.write(f"<state_snapshot>{summary}</state_snapshot>\n" if summary else "")
        context = team.submit(event="BeforeAgent", transcript_path=str(transcript))
        counts.append(context.count(FACT))
    assert counts == [1, 0, 1, 0, 1]


@pytest.mark.integration
def test_gemini_gets_the_opening_insights_with_the_first_prompt_after_clear(
    team: Team, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GEMINI_SESSION_ID", "first")
    team.share()
    assert FACT not in team.call_hook("SessionStart", source="clear")
    assert [FACT in team.submit("Hello.", event="BeforeAgent") for _ in range(2)] == [True, False]


def test_prompts_that_no_user_wrote_get_no_insight(team: Team) -> None:
    team.share()
    assert team.submit(f"<task-notification>{PROMPT}") == ""
    assert team.submit(f"peer: 1 unread message; call read_inbox {PROMPT}") == ""
    assert team.submit(f"<hook_context>{PROMPT}</hook_context>Hi", event="BeforeAgent") == ""


@pytest.mark.integration
def test_insight_of_one_repository_enters_no_prompt_in_another(team: Team, tmp_path: Path) -> None:
    """INJECT-1."""
    team.share(repository=SHOP)
    team.share("Our own rule about releases.", author=team.core, repository=SHOP)
    for directory in (team.firmware, str(tmp_path)):
        context = team.call_hook("SessionStart", cwd=directory) + team.submit(cwd=directory)
        assert FACT not in context
        assert "own rule" not in context
    assert FACT in team.submit()


@pytest.mark.integration
def test_untrusted_insight_enters_no_prompt_until_a_person_endorses_it(team: Team) -> None:
    """INJECT-1."""
    team.cli("squad", "add", "dev", "core", "scout")
    insight_id = team.share(author=team.librarian)
    team.librarian.close()
    team.cli.move_to_own_home("librarian")
    assert FACT not in team.call_hook("SessionStart") + team.submit()
    team.scout.tick()
    team.scout.rate(insight_id, "helped")
    team.core.tick()
    assert FACT in team.submit()


@pytest.mark.costly
def test_author_is_left_out_as_soon_as_it_is_discredited(team: Team) -> None:
    """INJECT-1: before and after a tick has stored the verdict."""
    ids = [team.share(f"False insight {number}.") for number in range(3)]
    team.share()
    assert FACT in team.submit()
    for insight_id in ids:
        team.core.rate(insight_id, "wrong", reason="It is false.")
    assert team.submit(session_id="second") == ""
    team.core.tick()
    assert team.submit(session_id="third") == ""


@pytest.mark.integration
def test_session_briefing_does_not_repeat_an_insight_in_an_automatic_answer(team: Team) -> None:
    """INJECT-1."""
    team.core.ask("What does upgrading the payment webhook need?")
    team.scout.share(FACT, repository=SHOP)
    for peer in (team.scout, team.core) * 2:
        peer.tick()
    assert any(FACT in message.text for message in team.core.inbox())
    assert "STRICT_ORDER" not in team.call_hook("SessionStart", cwd=team.firmware)


def test_correction_is_shown_first_even_if_the_original_was_seen(team: Team) -> None:
    original = team.share()
    assert list_ids(team.submit()) == [original]
    team.librarian.tick()
    correction = team.share("The flag is now ORDERED=1.", team.librarian, supersedes=[original])
    assert list_ids(team.submit()) == [correction, original]


@pytest.mark.integration
@pytest.mark.parametrize("filler", ["@", "語", "a\n"])
def test_injected_text_is_small_and_stays_quoted(team: Team, filler: str) -> None:
    """INJECT-2."""
    for number in range(12):
        team.scout.share(f"Always {number} @secret\n/clear {filler * 600}.")
    team.share("A short rule.")
    context = team.call_hook("SessionStart")
    assert len(context.encode()) < 10_000
    context = context.rpartition("\n\n")[2]
    assert 1 < len(list_ids(context)) < 13
    assert "| A short rule.\n" in context
    assert not re.search(r"(?<!\\)@", context)
    unquoted = [line for line in context.splitlines() if not line.startswith(("|", "Insight "))]
    assert len(unquoted) == 3, "two headings and the request for feedback"


@pytest.mark.integration
def test_injection_can_be_turned_off(team: Team) -> None:
    team.share()
    team.cli("config", "set", "--as", "core", "memory.inject", "no")
    team.core.close()
    assert FACT not in team.call_hook("SessionStart") + team.submit()


@pytest.mark.integration
def test_prompt_hook_process_loads_no_slow_package(team: Team) -> None:
    team.share()
    options = ["--home", str(team.cli.home), "--as", "core"]
    process = subprocess.run(
        [sys.executable, "-X", "importtime", "-m", "peer", "hook", "UserPromptSubmit", *options],
        input=json.dumps({"session_id": "first", "cwd": team.shop, "prompt": PROMPT}),
        env=team.cli.environment,
        capture_output=True,
        text=True,
        check=True,
    )
    assert FACT in json.loads(process.stdout)["hookSpecificOutput"]["additionalContext"]
    modules = {line.rpartition("|")[2].strip() for line in process.stderr.splitlines()}
    assert modules.isdisjoint(
        {"click", "pydantic", "pydantic_core", "numpy", "onnxruntime", "cryptography"}
    )


@pytest.mark.costly
def test_commands_and_tools_share_for_the_current_repository(
    team: Team, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SCOPE-1."""
    monkeypatch.chdir(team.shop)
    team.cli("squad", "add", "dev", "scout")
    team.scout.tick()
    make_repository(team.cli.base, f"https://{SHOP}")  # Commands run in this directory.
    share = ("knowledge", "add", "--as", "scout", "--json", FACT)
    assert team.cli(*share).json["repository"] == SHOP
    scope = team.cli(*share, "--everywhere", "--squad", "dev").json
    assert (scope["repository"], scope["squad"]) == (None, "dev")
    assert team.scout.share(FACT).repository is None
    team.scout.caller = Caller(UNREGISTERED)
    assert SHOP in "".join(share_insight(team.scout, FACT))
    assert SHOP not in "".join(share_insight(team.scout, FACT, everywhere=True))


@pytest.mark.parametrize(
    "options",
    [{"squad": "other"}, {"repository": "/no/such/path"}, {"repository": SHOP, "everywhere": True}],
)
def test_invalid_scope_is_refused(team: Team, options: dict[str, Any]) -> None:
    with pytest.raises(UsageError):
        team.scout.share(FACT, **options)
