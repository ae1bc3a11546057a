"""A new agent program needs one directory and one name in the catalog."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from peer.coding.tasks.dispatch.candidates import select_model_engine
from peer.engines import catalog, programs
from peer.engines.connect.connector import list_connectors
from peer.engines.edit_tools import list_edited_files
from peer.engines.interface.waker import select_hook_waker
from peer.engines.sandbox.account_paths import list_account_paths
from peer.engines.selection.engines import get_engine
from peer.engines.selection.login_exposure import exposes_login
from peer.engines.selection.status import list_engine_programs
from peer.home.agent_programs import PROGRAM_NAMES
from tests.support.network import make_network

if TYPE_CHECKING:
    pass

NEW_PROGRAM = {
    "__init__.py": """
from peer.engines.catalog.descriptor import AgentProgram

class Program(AgentProgram):
    connector = "parts:CONNECTOR"
    waker = "parts:NovaWaker"
    engine = "parts:ENGINE"
    login_path_variables = {"XDG_DATA_HOME": "nova"}
    default_models = {"hard": "nova-large"}
    model_pattern = "nova-"
    edit_tools = {"save": "path"}
""",
    "parts.py": """
from peer.engines.interface.command import CommandEngine
from peer.engines.interface.waker import Waker
from peer.engines.connect.config_files import ServerEntry
from peer.engines.connect.connector import SERVER, Connector
from peer.engines.connect.connector import ConfigDirectory

ENGINE = CommandEngine("nova --print")
CONNECTOR = Connector(
    name="nova",
    title="Nova",
    directory=ConfigDirectory("~/.nova", "NOVA_HOME"),
    servers=("~/.nova/mcp.json", "servers"),
    entries=(ServerEntry("~/.nova/mcp.json", ("servers", "peer"), SERVER),),
)

class NovaWaker(Waker):
    name = "nova"

    def owns_hook(self, event, payload):
        return "nova_id" in payload
""",
}


@pytest.fixture
def new_program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Add the directory of the program `nova`, and its name in the catalog."""
    (tmp_path / "nova").mkdir()
    for name, text in NEW_PROGRAM.items():
        (tmp_path / "nova" / name).write_text(text, encoding="utf-8")
    monkeypatch.setattr(programs, "__path__", [*programs.__path__, str(tmp_path)])
    monkeypatch.setattr(catalog, "PROGRAM_NAMES", (*PROGRAM_NAMES, "nova"))
    yield
    for module in (f"{programs.__name__}.nova", f"{programs.__name__}.nova.parts"):
        sys.modules.pop(module, None)


@pytest.mark.usefixtures("new_program")
def test_new_program_can_be_connected_and_its_hooks_are_understood(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from peer.engines.connect import install  # noqa: PLC0415

    monkeypatch.setenv("NOVA_HOME", str(tmp_path))
    identity = make_network().peers["core"].identity
    agent = list_connectors()[-1]
    install.apply_changes(agent, install.plan_changes(agent, str(tmp_path), identity.address))
    server = json.loads((tmp_path / "mcp.json").read_bytes())["servers"]["peer"]
    assert server["env"]["PEER_PROGRAM"] == "nova"
    assert select_hook_waker("Stop", {"nova_id": 1}, "").name == "nova"
    (tmp_path / ".git").mkdir()
    assert list_edited_files("save", {"path": "a.py"}, str(tmp_path)) == [(str(tmp_path), "a.py")]


@pytest.mark.usefixtures("new_program")
def test_new_program_is_an_engine_whose_login_is_guarded(tmp_path: Path) -> None:
    peer = make_network().peers["core"]
    assert catalog.format_default_engines("hard").endswith(" nova:nova-large")
    assert select_model_engine("nova-small", list(list_engine_programs(peer))) == "nova"
    assert get_engine(peer, "nova").program == "nova"
    assert exposes_login(peer, "nova"), "it does not claim to protect its login"
    hidden = list_account_paths(peer, {"XDG_DATA_HOME": str(tmp_path)})
    assert {str(tmp_path / "nova"), str(tmp_path / "opencode")} <= set(hidden)
