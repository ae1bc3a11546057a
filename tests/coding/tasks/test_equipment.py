"""Reading rules and skills from commits, homes and archives."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.equipment import loader
from peer.coding.tasks.equipment.loader import Equipment, load_equipment
from peer.coding.tasks.equipment.selection import ArchiveSource, HomeSource
from peer.coding.tasks.git.command import Git
from peer.coding.tasks.git.file_sources import CommitSource
from tests.support.tasks.equipment import (
    create_project,
    write_files,
)

RULES = "~/.claude/CLAUDE.md"


def load_texts(files: dict[str, str], max_bytes: int = 1 << 20) -> Equipment:
    return load_equipment(
        ArchiveSource({name: text.encode() for name, text in files.items()}), max_bytes
    )


def list_lacks(equipment: Equipment) -> set[tuple[str, str]]:
    return {(lack.kind, lack.name) for lack in equipment.lacks}


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("See @__a__.md, and @./__a__.md#part.", 1),
        ("- **@~/.claude/__a__.md**", 1),
        ("<rules>\n@../.claude/__a__.md\n</rules>", 1),
        ("`see @__a__.md `\n```\n@__a__.md\n```\n\n    @__a__.md", 0),
        ("<!-- @__a__.md --> me@__a__.md @types/node @pytest.fixture", 0),
    ],
)
def test_import_outside_code_is_expanded_once_despite_a_cycle(text: str, count: int) -> None:
    equipment = load_texts({RULES: text, "~/.claude/__a__.md": "imported-rule @CLAUDE.md"})
    assert (equipment.rules[0].text.count("imported-rule"), equipment.lacks) == (count, [])


def test_every_limit_and_damaged_file_is_reported() -> None:
    """EQUIP-1."""
    files = {f"~/{number}.md": f"@{number + 1}.md" for number in range(1, 8)} | {
        RULES: "@~/1.md @~/huge.md @~/absent.md @~/encrypted.md",
        "~/huge.md": "x" * 100_001,
        "~/encrypted.md": "\0GITCRYPT\0",
        "~/.claude/rules/long.md": "x" * loader.MAX_PROMPT_RULE_CHARS,
        "~/.claude/skills/big/SKILL.md": "Do it.",
        "~/.claude/skills/big/data": "x" * 200_000,
        "~/.claude/skills/big/../escape": "x",
        "~/.claude/skills/open/SKILL.md": "---\nname: open",
    }
    assert list_lacks(load_texts(files, 200_000)) == {
        ("limit", "~/6.md"),
        ("limit", "~/huge.md"),
        ("import", "~/absent.md"),
        ("invalid", "~/encrypted.md"),
        ("limit", "~/.claude/rules/long.md"),
        ("limit", "part of ~/.claude/skills/big"),
        ("invalid", "~/.claude/skills/big/../escape"),
        ("invalid", "~/.claude/skills/open"),
    }


@pytest.mark.posix
def test_relocated_home_yields_no_settings_hidden_files_or_targets_of_a_skills_links(
    tmp_path: Path,
) -> None:
    files = {
        "settings.json": '{"hooks": {"Stop": [{"hooks": [{"command": "lint"}]}]}}',
        "skills/notes": "-> ../dotfiles",
        "skills/peer/SKILL.md": "For sessions.",
        "dotfiles/SKILL.md": "Do it.",
        "dotfiles/.env": "secret",
        "dotfiles/loot": "-> ../settings.json",
    }
    write_files(tmp_path, files)
    equipment = load_equipment(HomeSource({"CLAUDE_CONFIG_DIR": str(tmp_path)}))
    assert [file.path for file in equipment.files] == ["~/.claude/skills/notes/SKILL.md"]
    assert {lack.kind for lack in equipment.lacks} == {"link"}


@pytest.mark.integration
@pytest.mark.posix
def test_commit_has_linked_and_scoped_rules_but_nothing_from_outside(tmp_path: Path) -> None:
    """EQUIP-1."""
    (tmp_path / "secret.md").write_text("hidden")
    files = {
        "AGENTS.md": "@../secret.md @alias.md",
        "CLAUDE.md": "-> AGENTS.md",
        "GEMINI.md": "-> ../secret.md",
        "alias.md": "-> other.md",
        "other.md": "hidden",
        "api/AGENTS.md": "nested",
        "api/CLAUDE.md": "-> AGENTS.md",
        ".claude/rules/loop.md": "-> loop.md",
        ".claude/rules/web/ui.md": "---\npaths: **/*.{ts,tsx}, web/**\n---\nscoped",
        ".claude/skills": "-> ../.agents/skills",
        ".agents/skills/migrate/SKILL.md": "Do it.",
        ".agents/skills/migrate/AGENTS.md": "Part of the skill.",
    }
    git = Git.isolated(str(create_project(tmp_path, files)))
    equipment = load_equipment(CommitSource(git, "HEAD"))
    assert [rule.patterns for rule in equipment.rules] == [
        (),
        ("**/*.{ts,tsx}", "web/**"),
        ("api/**",),
    ]
    assert "hidden" not in str(equipment.rules)
    assert set(equipment.skills["migrate"].files) == {"SKILL.md", "AGENTS.md"}
    assert list_lacks(equipment) == {
        ("import", "../secret.md"),
        ("import", "alias.md"),
        ("link", "GEMINI.md"),
        ("link", ".claude/rules/loop.md"),
    }


@pytest.mark.posix
@pytest.mark.parametrize("path", ["skills/a/SKILL.md", "skills/a/skill.md", "rules/pack/a.md"])
@pytest.mark.parametrize("target", ["id_ed25519", "credentials.toml", "dotfile.md"])
def test_downloaded_document_cannot_be_a_link_to_another_kind_of_file(
    tmp_path: Path, path: str, target: str
) -> None:
    write_files(tmp_path, {target: "Text.", path: f"-> ../../{target}"})
    equipment = load_equipment(HomeSource({"CLAUDE_CONFIG_DIR": str(tmp_path)}))
    assert bool(equipment.files) == (target == "dotfile.md")
    assert equipment.files or equipment.lacks


def test_file_that_is_no_subagent_does_not_travel() -> None:
    assert not load_texts({"~/.codex/agents/a.toml": 'token = "secret"'}).files


@pytest.mark.posix
def test_personal_rule_cannot_import_credentials(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    write_files(tmp_path, {".claude/CLAUDE.md": "Never read @~/.ssh/key", ".ssh/key": "secret"})
    equipment = load_equipment(HomeSource({}))
    assert [file.path for file in equipment.files] == [RULES]
    assert list_lacks(equipment) == {("import", "~/.ssh/key")}
