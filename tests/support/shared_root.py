"""Two linked clusters under one root, driven through the command line."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli


class Clusters:
    """The clusters `lab` and `eu` under one root, with the steward `kay`.

    The home `gate` has a peer in both clusters, and `door` has one in `eu` only.
    """

    def __init__(self, base: Path) -> None:
        self.lab = base / "lab"
        self.eu = base / "eu"
        self.kay, self.gate, self.door = (
            PeerCli(base, {"PEER_HOME": str(base / name)}) for name in ("kay", "gate", "door")
        )

    def set_up(self) -> None:
        kay = self.kay
        lab = str(self.lab)
        eu = str(self.eu)
        kay("network", "create", lab, "--cluster", "lab", "--steward", "kay", "--no-passphrase")
        kay("network", "create", eu, "--cluster", "eu", "--parent", lab)
        for cli, name, share in (
            (self.gate, "gate", lab),
            (self.gate, "gate", eu),
            (self.door, "core", eu),
        ):
            key = cli("join", share, "--name", name, "--json").json["fingerprint"]
            kay("member", "admit", name, "--network", share, "--fingerprint", key)
        self.gate("tick", "--all")
        self.door("tick")


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    base = tmp_path_factory.mktemp("clusters")
    Clusters(base).set_up()
    return base


@pytest.fixture
def clusters(template: Path, tmp_path: Path) -> Clusters:
    """Copy the template and rewrite its paths."""
    shutil.copytree(template, tmp_path, dirs_exist_ok=True)
    for file in tmp_path.glob("*/*/*/identity.json"):
        file.write_bytes(file.read_bytes().replace(bytes(template), bytes(tmp_path)))
    return Clusters(tmp_path)
