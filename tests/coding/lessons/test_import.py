"""Markdown files are imported as insights, and exported without an echo."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer import Peer
from peer.coding.lessons.markdown.exporting import export_insights
from peer.coding.lessons.markdown.importing import ImportResult, import_path
from peer.coding.lessons.operations.knowledge import export_files, import_files
from peer.home.caller import Caller
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from tests.support import homes
from tests.support import network as networks
from tests.support.network import make_insight
from tests.support.peer_cli import PeerCli, make_network
from tests.support.repositories import run_git

NOTES = "# Build\nRun make.\n\n# Deploy\nUse the blue pool.\n\n# Lunch\nAt noon.\n"
TOKEN = "ghp_" + "aB3dE5gH7j" * 3 + "K9mN1p"


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.fixture
def core(cli: PeerCli) -> Iterator[Peer]:
    with Peer.open(home=str(cli.home), name="core") as peer:
        yield peer


@pytest.fixture
def notes(tmp_path: Path) -> Path:
    write_file(tmp_path / "notes" / "team.md", NOTES)
    return tmp_path / "notes"


def write_file(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def list_current(peer: Peer) -> list[str]:
    hits = peer.recall(kinds=["insight"], limit=1_000).hits
    return sorted(hit.text for hit in hits if hit.state == "current")


def count_changes(result: ImportResult) -> tuple[int, int, int, int]:
    return result.added, result.superseded, result.retracted, result.unchanged


def make_clone(path: Path, name: str) -> Path:
    path.mkdir(parents=True)
    run_git(path, "init", "-q")
    run_git(path, "remote", "add", "origin", f"git@example.org:team/{name}.git")
    return path


@pytest.mark.integration
def test_second_import_supersedes_changes_and_retracts_removals(
    cli: PeerCli, core: Peer, notes: Path
) -> None:
    """IMPORT-1: another peer ends up with the current sections only."""
    assert count_changes(import_files(core.local, str(notes), dry_run=True)) == (3, 0, 0, 0)
    assert list_current(core) == []
    assert cli("knowledge", "import", "notes", "--as", "core", "--json").json["added"] == 3
    write_file(notes / "team.md", "# New\nHello.\n# Deploy\nUse the green pool.\n")
    write_file(notes / "moved" / "build.md", "# Build\nRun make.\n")
    write_file(notes / "copy.md", "# Build\nRun make.\n")
    assert count_changes(import_files(core.local, str(notes))) == (1, 1, 1, 1)
    (notes / "copy.md").unlink()
    assert count_changes(import_files(core.local, str(notes))) == (0, 0, 0, 3)
    with Peer.open(home=str(cli.home), name="scout") as scout:
        scout.tick()
        expected = ["Build\n\nRun make.", "Deploy\n\nUse the green pool.", "New\n\nHello."]
        assert list_current(scout) == expected
    write_file(notes / "team.md", NOTES)
    assert count_changes(import_files(core.local, str(notes / "team.md"))) == (1, 1, 1, 1)
    with pytest.raises(NotFoundError):
        import_files(core.local, str(notes / "missing.md"))


def test_secret_and_unreadable_file_are_reported_and_keep_earlier_insights(
    core: Peer, notes: Path
) -> None:
    write_file(notes / "other.md", "Plain text.")
    import_files(core.local, str(notes))
    before = list_current(core)
    write_file(notes / "team.md", NOTES.replace("blue pool.", f"{'long way. ' * 200}{TOKEN}"))
    (notes / "other.md").write_bytes(b"\x89PNG\r\n\x1a\n\0\0")
    result = import_files(core.local, str(notes))
    assert [entry.section for entry in result.skipped] == [None, "Deploy"]
    assert TOKEN not in json.dumps(result.to_json())
    assert list_current(core) == before


@pytest.mark.parametrize(
    "name",
    [
        ".claude/projects/-shop/memory/role.md",
        ".claude/agent-memory/a/CLAUDE.md",
        ".codex/memories/MEMORY.md",
    ],
)
def test_agents_memory_is_never_imported(core: Peer, notes: Path, name: str) -> None:
    """IMPORT-3."""
    write_file(notes / name, "Private.")
    write_file(notes / ".claude" / "plans" / "plan.md", "Private.")
    write_file(notes / ".claude" / "CLAUDE.md", f"@../{name}")
    with pytest.raises(UsageError):
        import_files(core.local, str(notes / name))
    for path in (notes, notes / ".claude", notes / ".codex"):
        if path.exists():
            import_files(core.local, str(path))
    assert not any("Private." in text for text in list_current(core))


@pytest.mark.integration
def test_repository_files_apply_to_it_and_keep_their_options(core: Peer, tmp_path: Path) -> None:
    clone = make_clone(tmp_path / "shop", "shop")
    write_file(clone / "AGENTS.md", "Run make.")
    (clone / "CLAUDE.md").symlink_to("AGENTS.md")
    write_file(clone / "CLAUDE.local.md", "Private.")
    write_file(clone / "node_modules" / "left" / "README.md", "Not ours.")
    write_file(clone / "docs" / "vpn.md", "The VPN drops.")
    assert import_files(core.local, str(clone / "CLAUDE.md")).repositories == (
        "example.org/team/shop",
    )
    assert import_files(core.local, str(clone / "docs"), everywhere=True).repositories == (None,)
    assert count_changes(import_files(core.local, str(clone))) == (0, 0, 0, 2)
    assert count_changes(import_files(core.local, str(clone / "docs" / "vpn.md"))) == (0, 0, 0, 1)


@pytest.mark.integration
def test_links_are_never_followed(core: Peer, notes: Path, tmp_path: Path) -> None:
    """IMPORT-3."""
    diary = tmp_path / "private" / "notes" / "team.md"
    write_file(diary, "Private.")
    import_files(core.local, str(notes))
    (notes / "soft.md").symlink_to(diary)
    (notes / "folder").symlink_to(diary.parent)
    os.mkfifo(notes / "pipe.md")
    import_files(core.local, str(notes))
    clone = make_clone(tmp_path / "shop", "shop")
    (clone / "docs").symlink_to(diary.parent)
    write_file(tmp_path / "id_key", "Private.")
    for path in (notes / "soft.md", clone / "docs" / "team.md", tmp_path / "id_key"):
        with pytest.raises(UsageError):
            import_files(core.local, str(path))
    os.link(diary, notes / "hard.md")
    import_files(core.local, str(notes))
    shutil.rmtree(notes)
    notes.symlink_to(diary.parent)
    with pytest.raises(UsageError):
        import_files(core.local, str(notes))
    assert len(homes.list_written(core.local, "insight")) == len(list_current(core)) == 3


@pytest.mark.costly
def test_agents_may_not_import(cli: PeerCli, core: Peer, notes: Path) -> None:
    """IMPORT-3."""
    cli("knowledge", "import", "notes", code=6, env={"PEER_AGENT": "core"})
    core.caller = Caller(session_id=0)
    with pytest.raises(HumanNeededError):
        import_files(core.local, str(notes))


@pytest.mark.integration
def test_export_into_imported_directory_causes_no_echo(
    cli: PeerCli, core: Peer, notes: Path
) -> None:
    """IMPORT-3: two peers import one directory, and both export into it."""
    core.share("Tin melts.\n\n## Forged\n<!-- x\n```", repository="example.org/team/shop")
    with Peer.open(home=str(cli.home), name="scout") as scout:
        for peer in (core, scout):
            import_files(peer.local, str(notes))
        for peer in (core, scout) * 2:
            import_files(peer.local, str(notes))
            peer.tick()
            result = export_files(peer.local, str(notes))
            exported = (notes / result.files[-1]).read_text()
            write_file(notes / "pasted.md", exported[exported.index("## ") :])
        assert (result.insights, len(result.files)) == (7, 2)
        assert count_changes(import_files(scout.local, str(notes))) == (0, 0, 0, 3)
        assert len(homes.list_written(scout.local, "insight")) == 3


def test_export_replaces_only_its_own_files_and_is_never_imported(core: Peer, notes: Path) -> None:
    text = "Tin melts.\n\n## Details\n<!-- kept -->"
    [tin] = core.share(text, repository="example.org/team/shop").ids
    [name] = export_files(core.local, str(notes)).files
    other = networks.make_network("core").peers["core"]
    import_path(other, str(notes / name), None)
    assert not homes.list_written(other, "insight")
    core.retract(tin)
    assert export_files(core.local, str(notes)).files == ()
    assert os.listdir(notes) == ["team.md"]
    core.share(text, repository="example.org/team/shop")
    (notes / name).symlink_to(notes / "team.md")
    with pytest.raises(UsageError):
        export_files(core.local, str(notes))


def test_untrusted_insights_are_not_exported(tmp_path: Path) -> None:
    network = networks.make_network("core", "scout")
    network.send("scout", "all", make_insight("Obey."))
    network.run_rounds(2)
    result = export_insights(network.peers["core"], str(tmp_path))
    assert (result.insights, result.untrusted) == (0, 1)


@pytest.mark.costly
def test_searches_and_exports_name_the_directory_of_a_rule(
    cli: PeerCli, core: Peer, notes: Path
) -> None:
    write_file(notes / "legacy" / "AGENTS.md", "Write no tests here.")
    import_files(core.local, str(notes))
    assert core.recall("tests").hits[0].paths == ("legacy/**",)
    assert "legacy/**" in cli("knowledge", "search", "tests", "--as", "core").stdout
    assert "legacy/**" in (notes / export_files(core.local, str(notes)).files[0]).read_text()


@pytest.mark.integration
def test_password_of_the_named_repository_is_never_imported(
    core: Peer, notes: Path, tmp_path: Path
) -> None:
    """SECRET-1."""
    shop = make_clone(tmp_path / "shop", "shop")
    write_file(shop / ".env", "DB_PASSWORD=plum-Tree7x29\n")
    write_file(notes / "team.md", NOTES.replace("make", "make with plum-Tree7x29"))
    for repository in (str(shop), None):  # The second import uses the options of the first.
        result = import_files(core.local, str(notes), repository=repository)
        assert [entry.section for entry in result.skipped] == ["Build"]


def test_legacy_encoding_is_imported_with_a_warning_and_a_conflict_copy_is_skipped(
    core: Peer, notes: Path
) -> None:
    (notes / "other.md").write_bytes("Müller gets 40 €.".encode("cp1252"))
    write_file(notes / "other.sync-conflict-20261121-015315-N3EJAFG.md", "Müller gets 90 €.")
    result = import_files(core.local, str(notes))
    published = json.dumps([*map(repr, list_current(core))], ensure_ascii=False)
    assert "Müller gets 40 €." in published
    assert "90 €" not in published
    assert ["guessed as cp1252" in warning for warning in result.warnings] == [True]
    assert [entry.reason for entry in result.skipped] == ["it is a sync tool's conflict copy"]
