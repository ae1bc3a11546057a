"""An agent whose turns change files between real snapshots."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Turn
from peer.agents.snapshots import tracking
from peer.agents.turn import run_turn_in_process
from tests.support import homes
from tests.support.agent_machines import Machine, create_laptop
from tests.support.file_trees import read_files, write_files


class Killed(BaseException):
    """Stands for the death of the process."""


class Clerk:
    """An agent whose turns run in this process, between real snapshots."""

    def __init__(self, laptop: Machine) -> None:
        self.laptop = laptop
        self.directory = laptop.base / "clerk"
        self.notices: list[tuple[int, str]] = []
        self.write_folders: list[str] = []
        laptop.add_agent("clerk")

    def take_turn(
        self,
        files: Mapping[str, str | None],
        action: Callable[[], object] = lambda: None,
        *,
        is_interrupted: bool = False,
    ) -> Any:
        def work(turn: Turn) -> str:
            self.notices = [(row.turn, row.event) for row in turn.briefing.file_notices]
            turn_id = homes.list_turns(agent)[-1].id
            tracking.begin_tracking(agent, turn_id, str(self.directory), self.write_folders)
            action()
            write_files(self.directory, files)
            tracking.finish_tracking(agent)
            if is_interrupted:
                self.laptop("agent", "pause", "clerk")
                raise RuntimeError("stopped")
            return "Tidied."

        self.laptop("send", "clerk", "Tidy up.", "--kind", "question")
        self.laptop("tick")
        with self.laptop.open("clerk") as agent:
            run_turn_in_process(agent, work, Peer.from_local)
        turn = self.log()[-1]
        assert turn["outcome"] == ("failed" if is_interrupted else "done"), turn["error"]
        return turn

    def log(self, *arguments: str) -> Any:
        return self.laptop("agent", "log", "clerk", *arguments, "--json").json

    def undo(self, *options: str, code: int = 0) -> Any:
        result = self.laptop("agent", "undo", "clerk", "--yes", "--json", *options, code=code)
        return None if code else result.json

    def read(self) -> dict[str, object]:
        texts = read_files(self.directory)
        paths = {str(path.relative_to(self.directory)): path for path in self.directory.rglob("*")}
        return {name: (path.lstat().st_mode, texts.get(name)) for name, path in paths.items()}


@pytest.fixture
def clerk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Clerk:
    # Commands run in this process, so that no tick starts a turn.
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    return Clerk(create_laptop(tmp_path, monkeypatch))
