"""The folders that `read` and `write` grant to an engine, and the grant `web`."""

from __future__ import annotations

import os
import tomllib
from pathlib import Path

import pytest

from peer.agents.definition import engine_keys as definition
from peer.agents.definition import engine_options
from peer.agents.definition.config import load_agent_config
from peer.agents.definition.paths import select_granted_folders
from peer.agents.peers import open_host
from peer.engines.api.guarded_tools import GuardedTools
from peer.platform.workspace_tools import ToolError
from tests.support.agent_machines import ADD, Machine, create_laptop

pytestmark = [pytest.mark.costly, pytest.mark.posix]


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    """Return a machine with the sandboxed agents `clerk` and `other`."""
    monkeypatch.setattr(definition, "find_sandbox_problem", lambda peer: None)
    monkeypatch.setattr(definition, "list_login_warnings", lambda *_: ())
    monkeypatch.setattr(engine_options, "find_engine_problem", lambda host, name: "")
    machine = create_laptop(tmp_path, monkeypatch)
    machine.env["HOME"] = str(machine.base / "user")
    monkeypatch.setenv("HOME", machine.env["HOME"])
    (machine.base / "user/shop").mkdir(parents=True)
    for name in ("clerk", "other"):
        machine(*ADD, name, f"agents/{name}", "--engine", "codex", "--yes")
    return machine


def list_usable_folders(laptop: Machine) -> list[str]:
    with laptop.open("clerk") as agent, open_host(agent) as host:
        return select_granted_folders(host, "clerk", load_agent_config(agent.home)).read_only


def test_grants_are_shown_and_stored_and_a_missing_folder_is_only_reported(laptop: Machine) -> None:
    """FILES-2."""
    options = ("--read", "user/shop", "--read", "~/later", "--web")
    shown = laptop(*ADD, "clerk", *options, code=6).stderr
    assert "shop" in shown
    assert "leak" in shown
    laptop(*ADD, "clerk", *options, "--yes")
    stored = tomllib.loads((laptop.base / "agents/clerk/agent.toml").read_text())
    assert (stored["read"], stored["web"]) == (["~/shop", "~/later"], True)
    omissions = laptop("agent", "show", "clerk", "--json").json["omissions"]
    assert any(str(laptop.base / "user/later") in omission for omission in omissions)
    assert list_usable_folders(laptop) == [str(laptop.base / "user/shop")]
    laptop(*ADD, "third", "user/shop/third", "--run", "cat", "--yes", code=2)
    changed = laptop(*ADD, "clerk", "--read", "none", "--no-web", "--yes", "--json").json
    assert (changed["read_folders"], changed["reads_web"]) == ([], False)


def test_folder_with_private_files_or_a_path_that_an_engine_controls_is_refused(
    laptop: Machine,
) -> None:
    """FILES-2."""
    (laptop.base / "user/.config/gh").mkdir(parents=True)
    (laptop.base / "user/notes.txt").touch()
    for name in ("clerk", "other"):
        (laptop.base / f"agents/{name}/link").symlink_to(laptop.base / "user/shop")
    with laptop.open("clerk") as agent:
        private = [str(agent.folder), agent.identity.share]
    private += ["~", "/", "/proc", "/tmp", "~/.config", "~/.config/gh/hosts", "~/notes.txt", "~/*"]
    private += ["agents", "agents/other/data", "agents/other/link", "agents/clerk/link", ""]
    for path in private:
        laptop(*ADD, "clerk", "--read", path, "--yes", code=2)


def test_folder_is_withheld_once_it_holds_a_login_or_leads_through_a_link(laptop: Machine) -> None:
    """FILES-2."""
    user = laptop.base / "user"
    (user / ".config").mkdir()
    laptop(*ADD, "clerk", "--read", "~/shop", "--read", "~/.config", "--yes")
    assert len(list_usable_folders(laptop)) == 2
    (user / ".config/gh").mkdir()
    (user / "shop").rename(user / "private")
    (user / "shop").symlink_to("private")
    assert list_usable_folders(laptop) == []


def test_write_folder_is_stored_and_files_that_no_undo_restores_are_named(laptop: Machine) -> None:
    """FILES-3."""
    shop = laptop.base / "user/shop"
    (shop / "ledger").touch()
    options = (*ADD, "clerk", "--write", "user/shop", "--yes", "--json")
    assert laptop(*options).json["omissions"] == []
    assert tomllib.loads((laptop.base / "agents/clerk/agent.toml").read_text())["write"] == [
        "~/shop"
    ]
    (shop / "twin").hardlink_to(shop / "ledger")
    assert laptop(*options).json["omissions"] == []
    with (shop / "film").open("wb") as file:
        file.truncate(1 << 32)
    assert len(laptop(*options).json["omissions"]) == 1
    (shop / "link").symlink_to(laptop.base / "user/private")
    for name, option in (("clerk", "--read"), ("other", "--read"), ("other", "--write")):
        for path in ("~/shop/2027", "~/shop/link"):
            laptop(*ADD, name, option, path, "--yes", code=2)
    laptop(*ADD, "third", "user/shop/third", "--run", "cat", "--yes", code=2)
    laptop(*ADD, "third", "third", "--run", f"sh {shop}/run.sh", "--yes", code=2)


def test_folder_from_which_programs_load_files_cannot_be_written(laptop: Machine) -> None:
    """FILES-3."""
    user = laptop.base / "user"
    (user / ".bashrc").symlink_to("dotfiles/bashrc")
    laptop(*ADD, "other", "--read", "~/shop", "--yes")
    paths = ["~", "~/.config/autostart", "~/Library/LaunchAgents", "~/bin", "~/dotfiles", "/etc/x"]
    paths += ["~/code/.git/hooks", "~/tools", "~/tools/lib/x", "~/shop/2027", "agents/other/data"]
    environment = {"PATH": f"{user}/tools/bin:{os.environ['PATH']}"}
    for path in paths:
        laptop(*ADD, "clerk", "--write", path, "--yes", env=environment, code=2)
    laptop(*ADD, "clerk", "--write", "~/Library/CloudStorage/Drive/Accounts", "--yes")


@pytest.mark.parametrize(("folder", "code"), [("~/shop/in", 2), ("~/shop/in/a", 2), ("~/shop", 0)])
def test_write_folder_cannot_lie_in_a_watched_one(laptop: Machine, folder: str, code: int) -> None:
    """FILES-3."""
    (laptop.base / "user/shop/in").mkdir()
    with (laptop.base / "agents/clerk/agent.toml").open("a") as file:
        file.write("[routines.scans]\ntext = 'Book.'\nwatch = '~/shop/in'\n")
    laptop(*ADD, "clerk", "--write", folder, "--yes", code=code)


def test_file_tools_without_a_sandbox_read_a_granted_folder_but_do_not_change_it(
    tmp_path: Path,
) -> None:
    """FILES-2."""
    for name in ("clerk", "shop"):
        (tmp_path / name).mkdir()
    for name in ("shop/prices", "diary"):
        (tmp_path / name).write_text("KILO")
    tools = GuardedTools(*(str(tmp_path / name) for name in ("clerk", "inputs", "shop")))
    assert "KILO" in tools.read_file(str(tmp_path / "shop/prices"))
    with pytest.raises(ToolError):
        tools.write_file(str(tmp_path / "shop/prices"), "PLANTED")
    with pytest.raises(ToolError):
        tools.read_file(str(tmp_path / "shop/../diary"))
