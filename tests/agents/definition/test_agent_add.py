"""The options of `peer agent add` for engines and their sandbox."""

from __future__ import annotations

import json
import re
import tomllib
from pathlib import Path

import pytest

from peer.agents.definition import engine_keys as definition
from peer.agents.definition import engine_options
from peer.engines.sandbox.probe import SandboxProblem
from peer.home.storage import state_keys
from tests.support import homes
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
    monkeypatch.setattr(definition, "find_sandbox_problem", lambda peer: problem)
    monkeypatch.setattr(
        "peer.agents.definition.engine_options.lacks_login", lambda host, name: False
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
    monkeypatch.setattr(definition, "find_sandbox_problem", lambda host: None)
    monkeypatch.setattr(definition, "check_engines", lambda host, engines: None)
    monkeypatch.setattr(definition, "list_login_warnings", lambda *_: ())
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


@pytest.fixture
def file(laptop: Machine, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the definition of `clerk`, which has the default engine and a sandbox."""
    monkeypatch.setattr(definition, "find_sandbox_problem", lambda host: None)
    monkeypatch.setattr(definition, "check_engines", lambda host, engines: None)
    monkeypatch.setattr(definition, "list_login_warnings", lambda *_: ())
    monkeypatch.setattr(engine_options, "choose_default_engine", lambda host: "claude")
    laptop(*ADD, "clerk", "the team/clerk", "--yes")
    return laptop.base / "the team/clerk/agent.toml"


@pytest.mark.costly
def test_default_engine_is_not_written_and_stays_until_another_is_named(
    laptop: Machine, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def apply(*options: str) -> list[str]:
        return list(laptop(*ADD, "clerk", *options, "--yes", "--json").json["engines"])

    assert tomllib.loads(file.read_text()) == {}
    monkeypatch.setattr(engine_options, "choose_default_engine", lambda host: "codex")
    assert apply("--budget", "2") == ["claude"]
    file.write_text('engine = "claude:sonnet"\n')
    assert apply() == ["claude:sonnet"]
    assert apply("--engine", "codex", "--engine", "claude") == ["codex", "claude"]
    assert tomllib.loads(file.read_text()) == {"engine": ["codex", "claude"]}
    file.write_text("budget = 2\n")
    assert apply() == ["codex"]


@pytest.mark.costly
def test_instructions_that_are_left_out_are_shown(laptop: Machine, file: Path) -> None:
    laptop(*ADD, "clerk", "--port", "8080", "--no-sandbox", "--yes")
    assert tomllib.loads(file.read_text()) == {"ports": [8080], "sandbox": False}
    (file.parent / "AGENTS.md").write_text("Be curious. " * 5_000)
    [omission] = laptop("agent", "show", "clerk", "--json").json["omissions"]
    assert "AGENTS.md" in omission


@pytest.mark.costly
def test_option_does_not_activate_a_file_that_the_engine_could_have_written(
    laptop: Machine, file: Path
) -> None:
    """HOSTED-6."""
    with laptop.open("clerk") as agent:
        homes.set_value(agent, state_keys.AGENT_DEFINITION, None)  # As in a home of version 0.5.
    file.write_text("sandbox = false\n")
    laptop(*ADD, "clerk", "--budget", "2", "--yes", code=2)
    laptop(*ADD, "clerk", code=6)
    file.unlink()
    assert not laptop(*ADD, "clerk", "--budget", "2", "--yes", "--json").json["is_unconfined"]


def format_condition(command: str) -> str:
    return f'[routines.new]\ntext = "Check."\nevery = "5m"\nwhen = {json.dumps(command)}\n'


@pytest.mark.costly
@pytest.mark.posix
def test_condition_cannot_name_a_path_that_an_engine_can_write(laptop: Machine, file: Path) -> None:
    """HOSTED-4."""
    base, directory = laptop.base, file.parent
    (base / "inward").symlink_to(directory)
    (directory / "outward").symlink_to("/bin/true")
    (base / "through").symlink_to(directory / "outward")
    laptop.env["SHOP"] = str(base)
    laptop.add_agent("other")
    for command in (
        f"'{directory}/check'",
        f'sh -c "cat {base}/inward/queue"',
        f"true;{base}/through",
        f"make --file={base}/inward/Makefile",
        '"${SHOP}"/the\\ team/clerk/check',
        f"cd '{directory}' && make",
        f"cd '{directory.parent}'; cd clerk; make",
        f"cd '{directory.parent}' && sh clerk/check",
        f"sh {base}/the*/*/check",
        f"cd '{directory.parent}' && make -C clerk",
    ):
        for name, path in (("clerk", file), ("other", base / "other/agent.toml")):
            path.write_text(format_condition(command))
            assert "line 4" in laptop(*ADD, name, "--yes", code=2).stderr, command
    file.write_text(format_condition(f"cd {base}; cat later/event 2>/dev/null && echo clerk; true"))
    laptop(*ADD, "clerk", "--yes")
    laptop(*ADD, "later", "later", "--yes", code=2)
    laptop(*ADD, "later", "later", "--run", "cat", "--yes")


@pytest.mark.costly
def test_folder_with_logins_cannot_be_watched(laptop: Machine, file: Path) -> None:
    laptop.env["HOME"] = str(laptop.base / "user")
    (laptop.base / "user/.ssh").mkdir(parents=True)
    (laptop.base / "user/Scans").mkdir()
    for folder, code in (("~/.ssh", 2), ("~/Scans", 0)):
        file.write_text(f'[routines.new]\ntext = "Check."\nwatch = "{folder}"\n')
        laptop(*ADD, "clerk", "--yes", code=code)


def test_adding_a_command_states_its_rights_and_a_next_step_without_keys_or_dollars(
    laptop: Machine,
) -> None:
    added = laptop(*ADD, "echo", "echo", "--run", "echo hello", "--yes")
    text = added.stderr + added.stdout
    assert "with all of your rights" in text
    assert "next: peer send echo hello --wait answer" in text
    assert not re.search(r"signing|version \d|\w{5}(-\w{4,5}){5}|\$\d", text)
