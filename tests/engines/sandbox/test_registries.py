"""The package registries and mirrors that a sandbox can reach."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from peer.engines.sandbox.policy import SandboxAdditions, open_sandbox
from tests.support.turns import OWNER, Team

MIRRORS = {"pypi": "pip.example.org", "npm": "npm.example.org", "crates": "cargo.example.org"}
PUBLIC_HOSTS = {"pypi": "pypi.org", "npm": "registry.npmjs.org", "crates": "index.crates.io"}


@pytest.mark.parametrize("registries", [None, (), ("pypi",), ("npm", "crates")])
def test_sandbox_reaches_only_its_registries_and_their_mirrors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, registries: tuple[str, ...] | None
) -> None:
    """CAUSE-24. By default, as for the user's tasks and for MCP servers, it reaches all."""
    (tmp_path / "config.toml").write_text(
        '[source.crates-io]\nreplace-with = "own"\n'
        f'[source.own]\nregistry = "sparse+https://{MIRRORS["crates"]}/"\n'
    )
    monkeypatch.setenv("CARGO_HOME", str(tmp_path))
    monkeypatch.setenv("PIP_INDEX_URL", f"https://{MIRRORS['pypi']}/simple")
    monkeypatch.setenv("NPM_CONFIG_REGISTRY", f"https://{MIRRORS['npm']}/")
    additions = (
        SandboxAdditions() if registries is None else SandboxAdditions(registries=registries)
    )
    with (
        closing(Team(tmp_path)) as team,
        open_sandbox(team[OWNER], "test", str(tmp_path), additions=additions) as sandbox,
    ):
        hosts = sandbox.hosts
    expected = {*(MIRRORS if registries is None else registries)}
    for table in (MIRRORS, PUBLIC_HOSTS):
        assert {name for name, host in table.items() if host in hosts} == expected
    assert bool(hosts) == bool(expected)
