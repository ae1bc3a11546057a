"""The prerequisites of tasks in `peer setup`."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.peer_cli import PeerCli

SETUP = ("setup", "--yes", "--no-passphrase", "--json")


def make_machine(base: Path) -> PeerCli:
    base.mkdir()
    account = dict.fromkeys(("HOME", "PATH", "XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(base))
    return PeerCli(base, account | {"LOGNAME": "kay", "PEER_WORK_SANDBOX": "on"})


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PeerCli:
    monkeypatch.setattr("peer.interfaces.installation.setup._install_service", Mock())
    return make_machine(tmp_path / "laptop")


@pytest.mark.costly
def test_missing_prerequisites_are_not_reported_as_working(laptop: PeerCli) -> None:
    result = laptop(*SETUP).json
    assert (result["ok"], result["sandbox"], result["agents"]) == (False, False, [])
    assert {"sandbox", "git"} <= {problem["check"] for problem in result["problems"]}
    assert not Path(result["share"]).is_relative_to(laptop.home)


@pytest.mark.costly
def test_doctor_accepts_the_modes_inside_a_private_package_cache(laptop: PeerCli) -> None:
    laptop(*SETUP)
    cache = laptop.get_peer_dir("kay") / "repositories"
    cache.mkdir(0o700)
    (cache / "package").touch()
    (cache / "package").chmod(0o644)
    checks = laptop("doctor", "--json").json["checks"]
    assert {row["severity"] for row in checks if row["check"] == "kay: permissions"} == {"ok"}
