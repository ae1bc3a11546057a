"""The guide's commands remove every connection."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.peer_cli import ROOT, PeerCli
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("missing_tool", ["systemctl", "crontab"])
def test_following_the_uninstall_guide_restores_all_files_outside_the_home(
    tmp_path: Path, missing_tool: str
) -> None:
    tools = FakeSchedulerTools(tmp_path / "tools")
    tools.uninstall(missing_tool)
    cli = PeerCli(tmp_path, tools.environment)
    account = Path(tools.environment["HOME"])
    user_settings = account / ".claude/settings.json"
    user_settings.parent.mkdir(parents=True)
    user_settings.write_text('{\n  "theme": "dark"\n}\n')

    def snapshot() -> tuple[dict[Path, str], str]:
        files = {file: file.read_text() for file in account.rglob("*") if file.is_file()}
        return files, tools.crontab or ""

    before = snapshot()
    cli("init", str(cli.share), "--no-passphrase")
    for agent in ("claude", "codex", "gemini", "opencode"):
        cli("connect", agent)
    assert tools.crontab or list(account.rglob("*.timer"))
    guide = (ROOT / "docs/guides/recovery.md").read_text(encoding="utf-8")
    for line in guide.partition("## Uninstall")[2].splitlines():
        if line.startswith("peer "):
            cli(*line.split()[1:], "--yes")
    assert snapshot() == before
