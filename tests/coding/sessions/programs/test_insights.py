"""Real agent programs: what one agent learned reaches another, once, and only where it applies."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from peer import Peer
from peer.coding.lessons.operations.knowledge import import_files
from peer.platform.programs import require_program
from tests.engines.programs.model import ModelRequest
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.team import (
    OpenAgent,
    list_sessions,
    open_agent,
    wait_for_sessions,
)
from tests.support.polling import pause

Team = tuple[AgentAccount, AgentAccount]
MARKER = "STRICT_ORDER"
# A word such as "run" would make this a standing rule, which every session starts with.
FACT = f"Upgrading the payment webhook needs {MARKER}=1, or refunds happen twice."
RELATED_PROMPT = "Upgrade the payment webhook."
UNRELATED_PROMPT = "Rename the sidebar component."
RULES = ("Format with black.", "Keep the changelog sorted.", "Never edit schema.sql by hand.")
LAYOUTS = {
    "both": ("CLAUDE.md", "AGENTS.md", "AGENTS.override.md", ".cursorrules"),
    "shared": ("AGENTS.md", ".claude/rules/style.md"),
}
COMPACT_COMMANDS = {"gemini": "/compress"}
CLEAR_COMMANDS = {"opencode": "/new"}


def create_clone(account: AgentAccount, name: str, origin: str) -> Path:
    project = create_project(account, name)
    git = [require_program("git"), "-C", str(project)]
    subprocess.run([*git, "remote", "add", "origin", origin], check=True)
    return project


def share_rules(laptop: AgentAccount, desktop: AgentAccount) -> None:
    """Share endorsed rules, and more facts than fit into the start of a session in the shop."""
    with Peer.open(home=str(laptop.home), name="kay") as kay:
        ids = [kay.share(rule, repository="example.org/team/shop").ids[0] for rule in RULES]
        # The short facts leave no gap in the budget for lessons that is large enough for FACT.
        for number in range(24):
            fact = f"Gate {number} opens at noon. " * (100 if number < 4 else 2)
            kay.share(fact, repository="example.org/team/shop")
    desktop("tick")
    with Peer.open(home=str(desktop.home)) as peer:
        for insight_id in ids:
            peer.rate(insight_id, "helped")


def run_turn(agent: OpenAgent, prompt: str) -> str:
    """Run one turn, and return everything that the model saw before it called any tool."""
    first = len(agent.model.requests)

    def list_requests() -> list[ModelRequest]:
        return [
            request
            for request in agent.model.requests[first:]
            if prompt in request.user
            and any(name.endswith("_read_inbox") for name in request.tools)
        ]

    agent.submit(prompt)
    # A slow program may still be running a repetition of the previous prompt.
    agent.terminal.wait_until(
        lambda: any(entry.tool_results for entry in list_requests()), "a tool"
    )
    wait_for_still_screen(agent)
    request = list_requests()[0]
    return "\n".join((request.system, request.history, request.user))


def test_insight_from_claude_reaches_codex_only_in_the_same_repository(team: Team) -> None:
    """INJECT-1, SCOPE-1."""
    laptop, desktop = team
    shop = create_clone(laptop, "shop", "git@example.org:team/shop.git")
    with open_agent("claude", laptop, shop) as claude:
        claude.script.calls_by_prompt["Fix the refunds."] = ("share_insight", {"text": FACT})
        assert "share_insight" in run_turn(claude, "Fix the refunds."), "the instructions"
        assert claude.script.has_read("example.org/team/shop")
    # The desktop belongs to a colleague, who reads a session's insights only with this consent.
    AgentAccount(shop, laptop.environment)("knowledge", "share", "--squad", "dev")
    share_rules(laptop, desktop)

    clone = create_clone(desktop, "checkout", "https://example.org/team/shop")
    with open_agent("codex", desktop, clone) as codex:
        context = run_turn(codex, UNRELATED_PROMPT)
        assert all(rule in context for rule in RULES)
        assert MARKER not in context
        assert f"| {FACT}" in run_turn(codex, RELATED_PROMPT)

    firmware = create_clone(desktop, "firmware", "https://example.org/team/firmware")
    with open_agent("codex", desktop, firmware) as codex:
        context = run_turn(codex, RELATED_PROMPT)
        assert "a peer of lab" in context, "the hooks have run"
        assert not any(text in context for text in (MARKER, *RULES))


@pytest.mark.parametrize("program", ["claude", "codex", "gemini", "opencode"])
def test_insight_is_repeated_only_after_compacting_or_clearing(
    machines: Team, program: str
) -> None:
    laptop, desktop = machines
    desktop("connect", program)
    laptop("knowledge", "add", "--as", "kay", "--everywhere", FACT)
    share_rules(laptop, desktop)
    shop = create_clone(desktop, "shop", "https://example.org/team/shop")
    with open_agent(program, desktop, shop) as agent:
        wait_for_sessions(agent.terminal, desktop, "desktop/shop")
        context = run_turn(agent, UNRELATED_PROMPT)
        assert context.count(RULES[0]) == 1, agent.terminal.read_screen()
        assert MARKER not in context
        assert run_turn(agent, RELATED_PROMPT).count(MARKER) == 1
        assert run_turn(agent, RELATED_PROMPT).count(MARKER) == 1

        run_command(agent, desktop, COMPACT_COMMANDS.get(program, "/compact"))
        context = run_turn(agent, UNRELATED_PROMPT)
        assert "Finished turn 1." not in context, agent.terminal.read_screen()
        remaining = context.count(MARKER)
        assert run_turn(agent, RELATED_PROMPT).count(MARKER) == remaining + 1
        assert run_turn(agent, RELATED_PROMPT).count(MARKER) == remaining + 1

        run_command(agent, desktop, CLEAR_COMMANDS.get(program, "/clear"))
        context = run_turn(agent, RELATED_PROMPT)
        assert UNRELATED_PROMPT not in context, "the context was cleared"
        assert context.count(MARKER) == 1
        assert any(rule in context for rule in RULES)


def run_command(agent: OpenAgent, account: AgentAccount, command: str) -> None:
    """Type a slash command into the idle program, and wait until the screen stops changing."""
    agent.terminal.wait_until(
        lambda: list_sessions(account)[0]["state"] == "idle", "the turn's end"
    )
    wait_for_still_screen(agent)
    agent.terminal.submit(command)
    wait_for_still_screen(agent)
    agent.terminal.press("Enter")  # The first one may only have accepted a completion.
    wait_for_still_screen(agent)


def wait_for_still_screen(agent: OpenAgent) -> None:
    screen = ""
    while screen != (screen := agent.terminal.read_screen()):
        pause(3, "a busy program would change the screen")


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("program", ["claude", "codex"])
def test_each_rule_reaches_the_model_once(team: Team, program: str, layout: str) -> None:
    """The descriptor agrees with the files that the program really loads."""
    laptop, _ = team
    shop = create_clone(laptop, "shop", "git@example.org:team/shop.git")
    names = (*LAYOUTS[layout], "included.md")
    markers = {name: f"FLAG_{number}" for number, name in enumerate(names)}
    for name, marker in markers.items():
        (shop / name).parent.mkdir(parents=True, exist_ok=True)
        reference = "@included.md\n" if name == names[0] else ""
        (shop / name).write_text(f"# Rules\nAlways set {marker}.\n\n{reference}")
    with Peer.open(home=str(laptop.home), name="kay") as kay:
        import_files(kay.local, str(shop))
    with open_agent(program, laptop, shop) as agent:
        context = run_turn(agent, "Rename the sidebar component.")
    assert {name: context.count(markers[name]) for name in names} == dict.fromkeys(names, 1)
