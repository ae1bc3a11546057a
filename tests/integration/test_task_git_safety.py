"""Hostile results can neither escape from the git layer nor damage the user's repository."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.tasks.read_only import ChangeRefusedError
from peer.tasks.workspace import commit_workspace
from tests.integration.test_task_clones import global_config, run_attempt, run_script
from tests.integration.test_task_repositories import Shop, shop

__all__ = ["global_config", "shop"]


def test_a_snapshot_starts_outside_the_workspace_without_the_workers_variables(
    shop: Shop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TEAM-61."""
    task = shop.add()
    directory = run_script(shop, task, "touch new")
    monkeypatch.setenv("LD_LIBRARY_PATH", ":/missing")
    log = tmp_path / "log"
    prefix = ["sh", "-c", '{ pwd -P; env; } > "$0"; exec "$@"', str(log)]
    assert commit_workspace(shop.peer, task, lambda *_: prefix).changed_files == ("new",)
    start_directory, _, environment = log.read_text().partition("\n")
    assert not Path(start_directory).is_relative_to(directory.resolve())
    assert "LD_LIBRARY_PATH" not in environment


@pytest.mark.parametrize(
    "script",
    [
        r"printf '#\000\n*.secret -filter\n' >> .gitattributes",
        r"printf '\357\273\277*.secret -filter\n' > keys/.gitattributes",
        "ln -s ../price.txt keys/.gitattributes",
        "mkdir keys/.gitattributes; touch keys/.gitattributes/file",
        "echo '*.secret -filter' > keys/.GitAttributes",
    ],
)
def test_an_ambiguous_attributes_file_is_refused(shop: Shop, script: str) -> None:
    """TEAM-62."""
    shop.commit_files({".gitattributes": "*.secret filter=crypt\n", "keys/old.secret": "cipher"})
    with pytest.raises(ChangeRefusedError):
        run_attempt(shop, shop.add(), script)
