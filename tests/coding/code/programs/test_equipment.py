"""Real agent programs get the user's customisations in a sandboxed task."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.equipment.loader import load_equipment
from peer.coding.tasks.equipment.selection import HomeSource
from tests.coding.tasks.contract.engine_rig import EngineRig
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import for_each_agent
from tests.support.tasks.equipment import (
    write_files,
)


@for_each_agent
def test_variable_or_profile_overrides_the_configured_model(
    account: AgentAccount, agent: str
) -> None:
    account.env |= {"PEER_NAME": "core", "ANTHROPIC_MODEL": "preferred"}
    home = Path(account.env["HOME"])
    write_files(home, {".claude/settings.json": '{"model": "haiku"}'})
    with account.use_model(lambda request: "Done.") as model:
        config = home / ".codex/config.toml"
        config.write_text(f'profile = "x"\n{config.read_text()}[profiles.x]\nmodel = "preferred"\n')
        task = account("do", "--json", "--no-repo", "--engine", agent, "Look around.").json
        task = EngineRig(agent, account).wait_for(task["id"])
    assert task["model"] == model.requests[0].model == "preferred"


@pytest.mark.parametrize("agent", ["claude", "codex", "gemini"])
def test_files_of_peer_connect_count_as_no_customisation(
    account: AgentAccount, agent: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    account("connect", agent, "--as", "core")
    monkeypatch.setenv("HOME", account.env["HOME"])
    equipment = load_equipment(HomeSource(account.env))
    assert (equipment.files, equipment.lacks) == ([], [])
