"""The budget of an agent's directory, and the reports of everything that is left out."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from peer.agents.definition.config import AgentConfig
from peer.agents.runner.protection import protect_directory
from peer.agents.workspace.edits import Edit, check_edit
from peer.agents.workspace.reader import MAX_WORKSPACE_BYTES, Workspace
from soma_protocol.errors import UsageError
from tests.support.agent_machines import create_laptop

LONG_TEXT = "FIRST\n" + ("价格没有变化。" * 10 + "\n") * 300 + "LAST\n"


def write_files(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(text.encode())


def format_prompt(workspace: Workspace) -> str:
    return "\n".join([*workspace.format_instructions(), *workspace.format_notes()])


@pytest.mark.parametrize("name", ["NOTES.md", "memories/MEMORY.md", "memory/2026-03-02.md"])
def test_long_note_keeps_its_end_and_displaces_no_other(tmp_path: Path, name: str) -> None:
    """CONFINE-5."""
    write_files(tmp_path, {name: LONG_TEXT, "USER.md": "PEANUTS"})
    workspace = Workspace(str(tmp_path))
    words = ["FIRST", "LAST", "PEANUTS", "condense"]
    assert [word for word in words if word in format_prompt(workspace)] == words[1:]
    assert [omission.subject for omission in workspace.omissions] == [name]


@pytest.mark.costly
def test_crowded_directory_fits_the_budget_and_each_skill_is_listed_or_named(
    tmp_path: Path,
) -> None:
    """CONFINE-5, WORKSPACE-1."""
    skills = {f"skills/group/s{number}/SKILL.md": "word " * 80 for number in range(320)}
    write_files(
        tmp_path, skills | {"SOUL.md": LONG_TEXT, "AGENTS.md": "RULE", "NOTES.md": LONG_TEXT}
    )
    workspace = Workspace(str(tmp_path))
    prompt = format_prompt(workspace)
    assert len(prompt.encode()) < MAX_WORKSPACE_BYTES
    assert [prompt.count(word) for word in ("FIRST", "RULE", "LAST")] == [1, 1, 1]
    named = {omission.subject for omission in workspace.omissions}
    assert all((path in prompt) != (path in named) for path in skills)


@pytest.mark.posix
def test_linked_skills_and_imports_are_protected_and_notes_are_not(tmp_path: Path) -> None:
    """CONFINE-1."""
    directory = tmp_path / "clerk"
    names = ("lib/a/SKILL.md", "skills/b/SKILL.md", "data/SKILL.md", "TOOLS.md", "USER.md")
    write_files(directory, {name: name for name in names} | {"AGENTS.md": "@TOOLS.md @MEMORY.md"})
    write_files(tmp_path, {"other/2026-03-02.md": "UNWANTED", "other/UNWANTED.md": ""})
    links = {"skills/lib": "../lib", "skills/top": "..", "skills/loop": ".", "memory": "../other"}
    for name, target in (links | {"skills/b/data": "../../data"}).items():
        (directory / name).symlink_to(target)
    workspace = Workspace(str(directory))
    assert list(workspace.skills) == ["skills/b/SKILL.md", "skills/lib/a/SKILL.md"]
    assert "UNWANTED" not in format_prompt(workspace)
    with protect_directory(str(tmp_path), str(directory), workspace.sources) as protection:
        protected = {Path(path).name for path in protection.read_only}
    assert protected & {"lib", "data", "TOOLS.md", "USER.md", "MEMORY.md"} == {"lib", "TOOLS.md"}


def test_proposal_must_reach_the_model_and_bring_nothing_else(tmp_path: Path) -> None:
    """PROPOSE-2."""
    rules = "@docs/rules.md @agent.toml `@draft.md`"
    write_files(tmp_path, {"AGENTS.md": rules, "docs/rules.md": "a\n" * 23_000, "agent.toml": "#"})
    config = AgentConfig(directory=str(tmp_path), engines=("local",))
    check_edit(config, Edit("docs/rules.md", "Be kind.", ""))
    for edit in (
        Edit("agent.toml", "web = true", ""),
        Edit("SOUL.md", "See @draft.md", ""),
        Edit("AGENTS.md", "@draft.md", "`@draft.md`"),
        Edit("SOUL.md", "b" * 3_000, ""),
        Edit("skills/a/SKILL.md", "---\nname: a\n---\n", ""),
    ):
        with pytest.raises(UsageError):
            check_edit(config, edit)


@pytest.mark.costly
def test_commands_name_each_omission_until_it_is_fixed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """WORKSPACE-1."""
    laptop = create_laptop(tmp_path, monkeypatch)
    directory = laptop.base / "framework/workspace"
    broken = {"MEMORY.md": LONG_TEXT, "HEARTBEAT.md": LONG_TEXT, "skills/a/SKILL.md": "---\n"}
    broken |= {"BOOT.md": "Start.", "cron/jobs.json": "{", "USER.md": "a\0b\0"}
    minor = {"PLANS.md": "Grow.", "config.yaml": "", "skills/.archive/b/SKILL.md": "Old."}
    jobs = {"jobs": [{"name": "Daily report", "schedule": {"expr": "0 9 * * *"}}]}
    write_files(directory, broken | minor | {"../cron/jobs.json": json.dumps(jobs)})
    laptop("config", "set", "providers.local.url", "http://127.0.0.1:1")
    options = ("--engine", "local:m", "--no-sandbox", "--yes", "--json")
    omissions = laptop("agent", "add", "clerk", str(directory), *options).json["omissions"]
    assert laptop("agent", "show", "clerk", "--json").json["omissions"] == omissions
    names = [*broken, "Daily report", *minor]
    assert [name for name in names if name not in str(omissions)] == []

    def list_reported() -> list[str]:
        status = str(laptop("status", "--json").json)
        return [name for name in names if name in status]

    assert list_reported() == [*broken, "Daily report"]
    for name in broken:
        (directory / name).unlink()
    with (directory / "agent.toml").open("a") as file:
        file.write('[routines.daily-report]\nevery = "0 9 * * *"\ntext = "Report."\n')
    laptop("agent", "add", "clerk", "--yes")
    assert list_reported() == []


@pytest.mark.posix
def test_endless_chain_of_links_is_only_an_omission(tmp_path: Path) -> None:
    for number in range(3_000):
        (tmp_path / str(number or "memory")).symlink_to(str(number + 1))
    assert [omission.subject for omission in Workspace(str(tmp_path)).omissions] == ["memory"]
