"""An installation over time: beside another version, replaced while it runs, and taken away."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.test_run import Running, eventually, messages
from tests.conftest import PACKAGES
from tests.support.peer_cli import ROOT, PeerCli, make_network
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = pytest.mark.slow
# The next version has another name and one more table.
NEXT = {
    "peer/core/version.py": 'NAME = "soma-network 99"\n',
    "peer/storage/migrations/9999_later.sql": "CREATE TABLE later (n INTEGER);\n",
}


def install(site: Path, more: dict[str, str]) -> None:
    """This checkout, with more at the end of some files; of no use until all of it is there."""
    fresh = site.with_name("fresh")
    last = "peer/core/version.py"
    for package in PACKAGES:
        shutil.copytree(ROOT / package, fresh / package)
    for name, text in more.items():
        with (fresh / name).open("a") as file:
            file.write(text)
    shutil.copytree(fresh, site, ignore=shutil.ignore_patterns("version.py"), dirs_exist_ok=True)
    (fresh / last).rename(site / last)
    shutil.rmtree(fresh)


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    """`peer run` of core, from an installation of its own in `site`."""
    make_network(tmp_path)
    install(tmp_path / "site", {})
    there = PeerCli(tmp_path, {"PYTHONPATH": str(tmp_path / "site")}, warm=False)
    running = Running(there, "--as", "core", "--json", python=("-P",))
    try:
        eventually(lambda: running.ticks)
        yield running
    finally:
        running.stop()


def test_a_resident_goes_on_as_the_next_version(running: Running, tmp_path: Path) -> None:
    """RUN-9: also where the installer takes its time; the others stay as they are."""
    old = PeerCli(tmp_path)
    site = tmp_path / "site"
    (site / "peer/core/version.py").unlink()
    eventually(lambda: "installation has changed" in running.err, "it goes on as it was")
    old("send", "core", "meanwhile", "--as", "scout")
    install(site, NEXT)
    old("send", "core", "afterwards", "--as", "scout", "--wait", "received")
    eventually(lambda: b"soma-network 99" in (old.share / "peers/core/heartbeat.json").read_bytes())
    eventually(lambda: sum(tick["processed"] for tick in running.ticks) == 2)

    running.typist("send", "scout", "back", "--as", "core")
    tick = old("tick", "--as", "scout", "--json").json
    assert (tick["quarantined"], tick["problems"]) == (0, [])
    assert messages(old, "scout") == ["core: back"]
    assert "newer version; upgrade" in old.run(["inbox", "--as", "core"]).stderr
    assert running.stop() == 0
    assert "Traceback" not in running.err


def test_a_resident_that_waits_for_an_installer_can_be_ended(
    running: Running, tmp_path: Path
) -> None:
    """RUN-6."""
    (tmp_path / "site/peer/core/version.py").unlink()
    eventually(lambda: "installation has changed" in running.err, "it goes on as it was")
    assert running.stop() == 0


@pytest.mark.parametrize("lacking", ["systemctl", "crontab"])
def test_the_guide_leaves_nothing_but_the_home(tmp_path: Path, lacking: str) -> None:
    tools = FakeSchedulerTools(tmp_path / "tools")
    tools.uninstall(lacking)
    peer = PeerCli(tmp_path, tools.environment)
    account = Path(tools.environment["HOME"])
    theirs = account / ".claude/settings.json"
    theirs.parent.mkdir(parents=True)
    theirs.write_text('{\n  "theme": "dark"\n}\n')

    def outside() -> tuple[dict[Path, str], str]:
        files = {file: file.read_text() for file in account.rglob("*") if file.is_file()}
        return files, tools.crontab or ""

    before = outside()
    peer("init", str(peer.share), "--no-passphrase")
    for agent in ("claude", "codex", "gemini", "agy", "opencode"):
        peer("connect", agent)
    assert tools.crontab or list(account.rglob("*.timer"))
    guide = (ROOT / "docs/guides/upgrade-and-remove.md").read_text(encoding="utf-8")
    for line in guide.partition("## Remove everything")[2].splitlines():
        if line.startswith("$ peer "):
            peer(*line.split()[2:])
    assert outside() == before
