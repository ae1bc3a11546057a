"""An ordinary user merges a change in twelve real projects without configuring any of them.

Claude Code, the sandbox and the package managers are real; uv, Poetry and Rust are installed in the
user's home. The scripted model makes a mistake first, so a check that runs stale code is noticed.
"""

from __future__ import annotations

import hashlib
import json
import re
import shlex
import subprocess
import tomllib
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from peer.platform.programs import require_program
from tests.acceptance.machines import TIMEOUT_S, Site, User, run_as_root
from tests.engines.programs.model import (
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.engines.programs.support import shell_call

pytestmark = [pytest.mark.integration, pytest.mark.timeout(3600)]

SETUP_ANSWERS = {r"(?i)\[y/n\]:?$": "y", r"(?i)(passphrase|repeat).*:$": "correct horse battery"}
# Fixtures later replace HOME, in which rustup looks for its directory.
RUSTUP_HOME = subprocess.check_output(["rustup", "show", "home"], text=True).strip()
EDIT_SCRIPT = """import pathlib, sys
path, original, wrong, correct = pathlib.Path(sys.argv[1]), *map(str.encode, sys.argv[2:])
text = path.read_bytes()
path.write_bytes(text.replace(wrong, correct) if wrong in text else text.replace(original, wrong))
"""


@dataclass
class Project:
    """An entry of `projects.toml`."""

    version: str
    url: str
    sha256: str
    path: str
    original: str
    wrong: str
    correct: str
    fix: str = ""
    refused_host: str = ""


_TABLES = tomllib.loads(Path(__file__).with_name("projects.toml").read_text(encoding="utf-8"))
PROJECTS = {name: Project(**table) for name, table in _TABLES.items()}


def respond(request: ModelRequest) -> ModelResponse:
    """Make the wrong edit, or correct it if an earlier attempt has made it."""
    if "mcp__peer__finish" not in request.tools or len(request.tool_results) > 1:
        return "Done."
    if request.tool_results:
        return ToolCall("mcp__peer__finish", {"text": "Simplified the expression."})
    name = re.findall(r"Simplify an expression in ([\w-]+)", request.history + request.user)[0]
    project = PROJECTS[name]
    edit = [project.path, project.original, project.wrong, project.correct]
    return shell_call("claude", shlex.join(["python3", "-c", EDIT_SCRIPT, *edit]))


@pytest.fixture(scope="module")
def user(site: Site) -> Iterator[User]:
    with serve_model(respond) as model:
        user = site.add_machine("developer", model.url, "claude")
        user.run("pipx install uv && pipx install poetry && mkdir ~/.cargo")
        run_as_root("cp", "-a", Path(require_program("rustup")).parent, user.home / ".cargo/bin")
        (user.home / ".rustup").mkdir()
        run_as_root("mount", "--bind", "-o", "ro", RUSTUP_HOME, user.home / ".rustup")
        user.append(".profile", "export PATH=$HOME/.cargo/bin:$PATH\n")
        user.type("peer setup", SETUP_ANSWERS)
        yield user
        user.type("peer uninstall", SETUP_ANSWERS)


def import_project(user: User, name: str) -> None:
    """Commit a source package to a new repository, which becomes the user's current directory."""
    project = PROJECTS[name]
    with urllib.request.urlopen(project.url, timeout=TIMEOUT_S) as response:
        archive = response.read()
    assert hashlib.sha256(archive).hexdigest() == project.sha256
    (user.home / "source.tar").write_bytes(archive)
    user.run(f"mkdir ~/{name} && tar xf ~/source.tar -C ~/{name} --strip-components 1")
    user.project = user.home / name
    # Projects such as tinyxml2 track files that their own .gitignore matches.
    user.run("git init -q -b main && git add --force . && git commit -qm 'Import the release'")
    user.run(f"git tag v{project.version}")


def test_at_least_ten_projects_need_no_configuration() -> None:
    assert sum(not (project.fix or project.refused_host) for project in PROJECTS.values()) >= 10


@pytest.mark.parametrize("name", [name for name in PROJECTS if PROJECTS[name].refused_host])
def test_a_refusal_prints_the_line_that_allows_the_host(user: User, name: str) -> None:
    import_project(user, name)
    output = user.run(f"! peer do --wait 'Simplify an expression in {name}.' 2>&1")
    line = re.findall(r"hosts = \[.*?\]", output, re.DOTALL)[0]
    assert PROJECTS[name].refused_host in tomllib.loads(line)["hosts"]


@pytest.mark.parametrize("name", [name for name in PROJECTS if not PROJECTS[name].refused_host])
def test_a_checked_change_is_merged(user: User, name: str) -> None:
    project = PROJECTS[name]
    import_project(user, name)
    if project.fix:
        assert ".peer.toml" in user.run("! peer task init 2>&1")
        user.append(f"{name}/.peer.toml", project.fix)
        user.run("git add . && git commit -qm 'Describe the check'")
    base = user.run("git rev-parse HEAD").strip()

    user.type(f"peer do --wait 'Simplify an expression in {name}.'", {r"(?i)\[y/n\]:?$": "n"})
    assert json.loads(user.run("peer task list --json"))[0]["evidence"] == "checked"
    user.type("peer task merge", {r"(?i)\[y/n\]:?$": "n"})

    assert user.run(f"git diff --name-only {base} main").split() == [project.path]
    assert project.correct in user.run(f"git show main:{project.path}")
    assert not user.run("git status --porcelain")
