"""A colleague reads the lessons of a repository only after its owner has shared them."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli
from tests.support.repositories import run_git

OFFER = "A competitor has offered a salary of 120,000."


@pytest.mark.integration
@pytest.mark.parametrize("origin", ["import", "session"])
def test_colleague_reads_a_private_project_only_while_it_is_shared(
    tmp_path: Path, origin: str
) -> None:
    """READER-1, READER-4."""
    taxes = tmp_path / "taxes"
    taxes.mkdir()
    kay, lee = (PeerCli(taxes, {"PEER_HOME": str(tmp_path / name)}) for name in ("kay", "lee"))
    network = str(tmp_path / "net")
    kay("init", network, "--cluster", "lab", "--as", "kay", "--no-passphrase", "--every", "never")
    run_git(taxes, "init")
    run_git(taxes, "remote", "add", "origin", "https://example.org/kay/taxes.git")

    def learn(text: str) -> None:
        if origin == "import":
            (taxes / "notes.md").write_text(f"# Offer\n{text}\n")
            result = kay("knowledge", "import", "notes.md")
        else:
            result = kay("knowledge", "add", text, env={"PEER_AGENT": "kay"})
        assert "your machines" in result.stdout + result.stderr

    def is_known_to_lee(text: str) -> bool:
        for machine in (kay, lee, kay, lee):
            machine("tick")
        outputs = [lee("knowledge", "search", "salary", "--json"), lee("knowledge", "feed")]
        outputs += [
            lee("network", "inspect", str(page))
            for page in Path(network).glob("peers/kay/outbox/feed/*")
        ]
        return any(text in output.stdout for output in [*outputs, lee("inbox")])

    learn(OFFER)
    code = json.loads(kay("member", "invite", "lee", "--squad", "dev", "--json").stdout)["code"]
    lee("join", network, "--code", code, "--every", "never")
    kay("squad", "add", "dev", "kay")
    assert not is_known_to_lee("120,000")
    lee("knowledge", "ask", "Which salary has a competitor offered?")
    assert not is_known_to_lee("120,000")
    kay("knowledge", "share", "--squad", "dev", env={"PEER_AGENT": "kay"}, code=6)
    assert json.loads(kay("knowledge", "share", "--squad", "dev", "--json").stdout)["lessons"] == 1
    assert is_known_to_lee("120,000")
    assert "squad dev keeps" not in kay("knowledge", "share").stdout
    kay("knowledge", "share", "--squad", "dev", "--end")
    assert "squad dev keeps" in kay("knowledge", "share").stdout
    learn("The new salary is 130,000.")
    assert not is_known_to_lee("130,000")
