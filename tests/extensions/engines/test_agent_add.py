"""The options of `peer agent add` for engines and their sandbox."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.extensions.engines.sandbox.probe import SandboxProblem
from peer.extensions.engines.turns import command_options
from tests.support.agent_machines import ADD, Machine, create_laptop


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_laptop(tmp_path, monkeypatch)


@pytest.mark.costly
@pytest.mark.posix
def test_default_runner_is_an_installed_engine_that_needs_a_sandbox(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    problem = SandboxProblem("this operating system has no sandbox", "use another")
    monkeypatch.setattr(command_options, "find_sandbox_problem", lambda peer: problem)
    monkeypatch.setattr(
        "peer.extensions.engines.turns.engine_options.lacks_login", lambda host, name: False
    )
    programs = laptop.base / "bin"
    programs.mkdir()
    laptop.env["PATH"] = str(programs)
    laptop.add_agent("other")  # This replaces the recorded PATH.
    laptop(*ADD, "research", "research", "--no-sandbox", "--yes", code=2)
    (programs / "codex").touch(0o755)
    assert "--no-sandbox" in laptop(*ADD, "research", "research", "--yes", code=2).stderr
    added = laptop(*ADD, "research", "research", "--no-sandbox", "--yes", "--json").json
    assert (added["engines"], added["is_unconfined"]) == (["codex"], True)


@pytest.mark.costly
def test_engine_cannot_get_the_script_of_another_agent(laptop: Machine, monkeypatch) -> None:
    """HOSTED-4."""
    monkeypatch.setattr(command_options, "find_sandbox_problem", lambda host: None)
    monkeypatch.setattr(command_options, "check_engines", lambda host, engines: None)
    directory = laptop.base / "clerk"
    directory.mkdir()
    (directory / "agent.py").write_text("def turn(turn): ...\n")
    clerk = (*ADD, "clerk", str(directory), "--engine", "claude", "--yes")
    other = (*ADD, "other", str(laptop.base / "other"), "--yes")
    laptop(*other, "--python", f"{directory}/agent.py:turn")
    laptop(*clerk, code=2)
    laptop(*other, "--run", "cat ../clerk/NOTES.md")
    laptop(*clerk)
    laptop(*other, "--run", "python3 ../clerk/agent.py", code=2)


@pytest.mark.costly
def test_grant_replaces_its_earlier_list_and_keeps_the_others(laptop: Machine) -> None:
    first = laptop.add_agent("research", "--host", "Example.org", "--port", "8080")
    assert (first["hosts"], first["ports"]) == (["example.org"], [8080])
    second = laptop(*ADD, "research", "--host", "none", "-y", "--json").json
    assert second == first | {"hosts": [], "created_files": []}


@pytest.mark.costly
def test_invalid_option_is_refused(laptop: Machine) -> None:
    for option in (["--host", "http://a.org"], ["--port", "70000"], ["--engine", "claude"]):
        laptop(*ADD, "second", "new", "--run", "cat", *option, "--yes", code=2)
    laptop(*ADD, "second", "new", "--engine", "unknown", "--yes", code=2)
    assert not (laptop.base / "new").exists()
