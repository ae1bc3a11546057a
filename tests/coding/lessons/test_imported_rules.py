"""Imported rules keep their scope, and yield to the checkout."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.lessons.markdown.importing import ImportResult, import_path
from peer.coding.lessons.markdown.rule_scope import derive_globs
from peer.coding.lessons.markdown.sections import parse_document
from peer.coding.lessons.selection.selector import select_insights
from peer.coding.lessons.selection.situation import Situation
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.insights.relevance import build_scope
from peer.trust.governance.secret_screening import screen_body
from soma_protocol.errors import SecretError
from soma_protocol.messages import Insight, InsightTriggers
from tests.support import homes
from tests.support.network import make_network

SHOP = "example.org/team/shop"
RULE = "# Packages\nAlways install with pnpm.\n"
REVERSED = "# Packages\nNever use it.\n"


@pytest.fixture
def peer() -> LocalPeer:
    return make_network("core", "scout").peers["core"]


def write_files(root: Path, texts: dict[str, str]) -> None:
    """Write files. A text that starts with an arrow is the target of a link."""
    for name, text in texts.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        if text.startswith("->"):
            (root / name).symlink_to(text[2:])
        else:
            (root / name).write_text(text)


def make_checkout(root: Path, texts: dict[str, str]) -> Path:
    config = f'[remote "origin"]\nurl = https://{SHOP}\n'
    write_files(root, {".git/HEAD": "ref: refs/heads/main\n", ".git/config": config, **texts})
    return root


def run_import(peer: LocalPeer, path: Path) -> ImportResult:
    return import_path(peer, str(path), None)


def list_current(peer: LocalPeer) -> list[KnowledgeNode]:
    nodes = homes.list_nodes(peer, "insight")
    return [node for node in nodes if not homes.list_incoming_links(peer, node.id)]


def read_current(peer: LocalPeer) -> dict[str, Insight]:
    """Return the current insights by their last line."""
    bodies = [node.item.body for node in list_current(peer)]
    return {body.text.split("\n")[-1]: body for body in bodies if isinstance(body, Insight)}


@pytest.mark.parametrize(
    ("path", "fields", "expected"),
    [
        ("CLAUDE.md", "a: b", "**"),
        (".codex/AGENTS.md", "a: b", "**"),
        (".github/copilot-instructions.md", "a: b", "**"),
        ("docs/guide.md", "a: b", ""),
        ("old/.claude/CLAUDE.md", "a: b", "old/**"),
        (".claude/rules/a.md", 'paths:\n  - "a/*.{c,h}" # C\n\n  - ./b/', "a/*.c a/*.h b/**"),
        (".cursor/rules/a.mdc", "globs: *.ts,!x.ts, app/[id]/*", "**/*.ts app/[id]/*"),
        (".cursor/rules/a.mdc", 'globs: [\n  "a/**",\n  "b/**.py"\n]', "a/** b/**/*.py"),
        (".cursor/rules/a.mdc", "globs: *.ts\nalwaysApply: true", "**"),
        (".cursor/rules/a.mdc", "globs:\nalwaysApply: false", ""),
        ("web/.cursor/rules/a.mdc", "globs: *.ts", "web/**/*.ts"),
        (".github/instructions/a.instructions.md", "applyTo: '**/*'", "**"),
        (".claude/rules/a.md", "paths: src/" + "{a,b}" * 40, "src/**"),
    ],
)
def test_scope_comes_from_location_and_front_matter(path: str, fields: str, expected: str) -> None:
    document = parse_document(f"---\n{fields}\n---\nText.")
    assert derive_globs(path, document.fields) == tuple(expected.split())


def test_repository_import_gives_rules_their_source_and_triggers(
    peer: LocalPeer, tmp_path: Path
) -> None:
    texts = {
        ".cursorrules": "# A\nFirst.\n# B\nSecond.",
        "old/AGENTS.md": "->../docs/old.md",
        "old/CLAUDE.md": "->AGENTS.md",
        "docs/old.md": "Old.",
        ".cursor/rules/types.mdc": "---\nglobs: *.ts\n---\nTyped.",
        ".cursor/plans/plan.md": "Private.",
    }
    assert not run_import(peer, make_checkout(tmp_path / "shop", texts)).skipped
    assert {
        text: (body.source.path, body.source.position, body.triggers)
        for text, body in read_current(peer).items()
        if body.source
    } == {
        "First.": (".cursorrules", 0, InsightTriggers(always=True)),
        "Second.": (".cursorrules", 1, InsightTriggers(always=True)),
        "Old.": ("docs/old.md", 0, InsightTriggers(paths=("old/**",))),
        "Typed.": (".cursor/rules/types.mdc", 0, InsightTriggers(paths=("**/*.ts",))),
    }


def test_referenced_files_are_reported_but_not_published(peer: LocalPeer, tmp_path: Path) -> None:
    """IMPORT-3."""
    write_files(tmp_path, {"CLAUDE.md": "Ask @kay.\n@docs/a.md", "docs/a.md": "A."})
    [entry] = run_import(peer, tmp_path / "CLAUDE.md").left_out
    assert Path(entry.file).name == "a.md"
    assert read_current(peer).keys() == {"Ask @kay."}
    assert not run_import(peer, tmp_path).left_out


@pytest.mark.parametrize(
    ("sources", "texts", "recipients"),
    [
        ("CLAUDE.md", {}, "claude codex gemini task"),
        ("CLAUDE.md", {"CLAUDE.md": REVERSED}, "codex gemini"),
        ("CLAUDE.md AGENTS.md", {"CLAUDE.md": REVERSED}, "codex gemini"),
        ("AGENTS.md", {"AGENTS.md": RULE}, "gemini"),
        ("AGENTS.md", {"AGENTS.md": RULE, "CLAUDE.md": "`@AGENTS.md`"}, "claude gemini"),
        ("AGENTS.md", {"AGENTS.md": REVERSED, "CLAUDE.md": "@AGENTS.md"}, "gemini"),
        ("AGENTS.md", {"AGENTS.md": REVERSED, "GEMINI.md": "->AGENTS.md"}, ""),
        ("AGENTS.md", {"AGENTS.md": RULE, "AGENTS.override.md": "Other."}, "codex gemini"),
        ("AGENTS.md", {"AGENTS.md": "Filler.\n" * 5_000 + RULE}, "codex gemini"),
        ("web/AGENTS.md", {"web/AGENTS.md": REVERSED}, "codex gemini"),
        (".cursorrules", {"GEMINI.md": "- Always install\n  with `pnpm`"}, "claude codex"),
        (".claude/rules/a/b.md", {".claude/rules/a/b.md": REVERSED}, "codex gemini"),
    ],
)
def test_rule_reaches_only_agents_that_do_not_load_it(
    peer: LocalPeer, tmp_path: Path, sources: str, texts: dict[str, str], recipients: str
) -> None:
    run_import(peer, make_checkout(tmp_path / "author", dict.fromkeys(sources.split(), RULE)))
    root = str(make_checkout(tmp_path / "reader", texts))
    for program in ("claude", "codex", "gemini", "task"):
        situation = Situation(
            build_scope(peer, SHOP),
            root=root,
            directory=root,
            program=program,
            is_task=program == "task",
            is_start=True,
            prompt="Install the packages with pnpm.",
            paths=["web/app.ts"],
        )
        count = select_insights(peer, situation).text.count("pnpm")
        assert count == (program in recipients), program


def test_personal_rules_do_not_return_to_their_own_program(
    peer: LocalPeer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CLAUDE_CONFIG_DIR", str(tmp_path))
    write_files(tmp_path, {"CLAUDE.md": RULE})
    run_import(peer, tmp_path / "CLAUDE.md")
    write_files(tmp_path, {"CLAUDE.md": REVERSED})
    for program, count in (("claude", 0), ("codex", 1)):
        situation = Situation(build_scope(peer, None), program=program, is_start=True)
        assert len(select_insights(peer, situation).ids) == count


def test_triggers_are_screened_for_secrets(peer: LocalPeer) -> None:
    """SECRET-1."""
    token = "ghp_" + "aB3dE5gH7j" * 3 + "K9mN1p"
    body = Insight(text="Log in.", triggers=InsightTriggers(errors=(f"bad token {token}",)))
    assert screen_body(peer, body, is_automatic=True).triggers == InsightTriggers()
    with pytest.raises(SecretError):
        screen_body(peer, body, is_automatic=False)
