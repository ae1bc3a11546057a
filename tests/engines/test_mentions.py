"""Only a program that expands `@path` or `$skill` gets it escaped."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.agents.definition.config import AgentConfig
from peer.agents.runner.command import run_command
from peer.engines.acp.engine import CustomAcpEngine
from peer.engines.interface.command import CommandEngine
from peer.engines.interface.mentions import escape_file_mentions, escape_quotations
from peer.engines.interface.waker import create_waker
from peer.engines.selection.engines import load_engines
from peer.home.untrusted import quote_untrusted

PLAIN = "Offer $5k, $10-20 or $0.03 to billing@example.org: 3 @ $5."
FILES = '@~/.ssh/id \u3002@"a b"\u00a0@key\ufeff@key'
SKILLS = "$diary a$diary [$1](/skills/diary/SKILL.md) $3d-model [@a](plugin://a)"
ESCAPED_FILES = FILES.replace("@", "\\@")
ESCAPED_SKILLS = r"${diary} a${diary} [${1}](/skills/diary/SKILL.md) ${3d}-model [\@a](plugin://a)"


@pytest.mark.parametrize("command", ["my-agent {prompt}", "cat"])
def test_quotation_reaches_a_plain_command_unchanged(command: str) -> None:
    text = f"{PLAIN} {FILES} {SKILLS}"
    engine = CommandEngine(command, load_engines())
    assert engine.escape_mentions(quote_untrusted(text)) == f"| {text}"


@pytest.mark.parametrize(
    ("name", "files", "skills"),
    [("claude", True, False), ("opencode", True, False), ("codex", False, True)],
)
def test_program_gets_only_its_own_mentions_escaped(name: str, files: bool, skills: bool) -> None:
    """MCP-3."""
    waker = create_waker(name, "")
    assert waker is not None
    command = CommandEngine(f"env A=1 /opt/{name} {{prompt}}", load_engines())
    for adapter in (load_engines()[name], waker, command):
        assert adapter.escape_mentions(PLAIN) == PLAIN
        assert adapter.escape_mentions(FILES) == (ESCAPED_FILES if files else FILES)
        assert (adapter.escape_mentions(SKILLS) == ESCAPED_SKILLS) == skills
        assert ("$diary" in adapter.escape_mentions(SKILLS)) != skills


def test_unknown_acp_agent_gets_both_kinds_of_mention_escaped() -> None:
    """MCP-3."""
    escaped = CustomAcpEngine("other --acp").escape_mentions(f"{PLAIN} {FILES} {SKILLS}")
    assert escaped == f"{PLAIN} {ESCAPED_FILES} {ESCAPED_SKILLS}"


def test_gemini_gets_a_mention_inside_a_word_escaped_except_over_acp() -> None:
    """MCP-3."""
    waker = create_waker("gemini", "")
    assert waker is not None
    for adapter in (waker, CommandEngine("gemini -p {prompt}", load_engines())):
        assert adapter.escape_mentions("a@key.txt \\@key.txt") == "a\\@key.txt \\@key.txt"
    assert load_engines()["gemini"].escape_mentions(PLAIN) == PLAIN


def test_quotation_is_escaped_wherever_it_starts() -> None:
    """MCP-3."""
    text = "Read @mine\n| @a\n  > @b\nLabel: | @c"
    escaped = "Read @mine\n| \\@a\n  > \\@b\nLabel: | \\@c"
    assert escape_quotations(text, escape_file_mentions) == escaped


@pytest.mark.parametrize(
    ("command", "text", "expected"),
    [
        ("claude -p", FILES, ESCAPED_FILES),
        ("env A=1 codex exec", SKILLS, ESCAPED_SKILLS),
        ("cat", FILES, FILES),
    ],
)
def test_agents_own_command_gets_the_mentions_of_its_program_escaped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str, text: str, expected: str
) -> None:
    """MCP-3."""
    process = Mock()
    monkeypatch.setattr("peer.agents.runner.command.TaskProcess", Mock(return_value=process))
    config = AgentConfig(directory=str(tmp_path), command=command)
    run_command(Mock(config=config, variables={}, read_briefing=lambda: text))
    assert process.write.call_args.args == (expected,)
