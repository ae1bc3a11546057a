"""The hooks of a session while the shared folder is unavailable."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli


class Machine(PeerCli):
    """A CLI runner with its own home, standing in for a separate machine."""

    def __init__(self, base: Path, name: str) -> None:
        super().__init__(base, {"PEER_HOME": str(base / name), "LOGNAME": "kay"})


@pytest.fixture
def kay(tmp_path: Path) -> Machine:
    """Return the machine of a steward who has created a network."""
    machine = Machine(tmp_path, "desk")
    machine("init", str(machine.share), "--no-passphrase")
    return machine


def invite_peer(kay: Machine, name: str, *options: str) -> str:
    """Run `peer member invite` and return the code from the printed command."""
    args = kay("member", "invite", name, *options, "--home", str(kay.base / "desk")).stdout.split()
    assert args[:-1] == ["peer", "setup", str(kay.share), "--code"]
    return args[-1]


@pytest.mark.integration
def test_messages_survive_folder_outage_and_agent_hook_announces_each_once(
    kay: Machine, tmp_path: Path
) -> None:
    laptop = Machine(tmp_path, "laptop")
    away = tmp_path / "unplugged"

    def run_hook(event: str) -> str:
        options = ("--home", str(tmp_path / "laptop"), "--as", "codex")
        return laptop("hook", event, *options, stdin='{"stop_hook_active": false}').stdout

    laptop("join", str(kay.share), "--code", invite_peer(kay, "codex", "--mine"))
    for machine in (kay, laptop):
        machine("tick")
    kay("send", "codex", "in the evening", "--kind", "question")
    kay.share.rename(away)
    for machine, recipient in ((kay, "codex"), (laptop, "kay")):
        machine("send", recipient, "at night", "--kind", "question")
        for _ in range(3):
            machine("tick", code=5)
    assert f"cannot reach {kay.share}" in run_hook("SessionStart")
    assert run_hook("PreToolUse") == run_hook("Stop") == ""
    away.rename(kay.share)
    notice = run_hook("Stop")
    assert "1 unread message" in notice
    assert "| in the evening" in notice
    kay("member", "invite", "other")  # This roster also absorbs the admission.
    for machine in (laptop, kay, laptop):
        machine("tick")
    notice = run_hook("Stop")
    assert "1 unread message" in notice
    assert "| at night" in notice
    assert "in the evening" not in notice
    assert run_hook("Stop") == "", "each message is announced once"
    texts = [message["text"] for message in laptop("inbox", "--all", "--json").json]
    assert texts == ["in the evening", "at night"]
    assert [message["text"] for message in kay("inbox", "--json").json] == ["at night"]
