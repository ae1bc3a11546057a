"""Run a restricted turn in a temporary directory, without any of the agent's grants (CAUSE-141)."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path, PurePath

from peer.agents.briefing.restricted import copy_permitted_files
from peer.agents.definition.config import AgentConfig
from peer.agents.definition.paths import list_runner_files
from peer.agents.runner.context import RunningTurn
from peer.agents.turns.limits import list_due_causes
from peer.agents.turns.linked import WITHDRAWN, find_answerable_question
from peer.agents.turns.store import LINKED, TurnResult, TurnStore
from peer.home.caller import RESTRICTED_VARIABLE, TURN_VARIABLE
from peer.home.storage.paths import SANDBOX_FOLDER_PREFIX
from peer.platform.temporary import SANDBOX_ROOT, open_temporary_directory
from soma_protocol.errors import UsageError

MAX_DURATION_MS = 5 * 60_000
MAX_BLOCKING_MS = 60_000  # After this time, it gives way to the agent's own work.


class RestrictedRun(RunningTurn):
    """A running turn that answers a linked cluster."""

    is_restricted = True

    @contextmanager
    def prepare(self) -> Iterator[None]:
        """Replace `config` and `variables` with ones that name only the runner.

        Raises:
            UsageError: The permission has ended since the turn began.
            OSError: The directory cannot be prepared.
        """
        own = self.config
        if not (own.answers_linked and self._is_permitted()):
            raise UsageError(WITHDRAWN)
        with open_temporary_directory(f"{SANDBOX_FOLDER_PREFIX}answer-", SANDBOX_ROOT) as temporary:
            directory = os.path.realpath(temporary)
            if not own.engines:  # An engine has these in its prompt.
                copy_permitted_files(self.peer, directory)
                _link_scripts(own, directory)
            self.config = AgentConfig(
                directory=directory,
                engines=own.engines,
                command=own.command,
                function=own.function and os.path.join(own.directory, own.function),
                is_unconfined=own.is_unconfined,
                timeout_ms=own.timeout_ms,
            )
            self.variables = {
                TURN_VARIABLE: self.variables[TURN_VARIABLE],
                RESTRICTED_VARIABLE: "1",
            }
            yield

    def publish_steps(self, *, is_last: bool = False) -> None:
        """Report nothing, because an outsider must not write in the owner's chat."""

    def check_interrupt(self) -> TurnResult | None:
        """Also end the turn if its permission has ended, or it keeps the agent from its work."""
        if interruption := super().check_interrupt():
            return interruption
        elapsed_ms = self.peer.clock.monotonic_ms() - self._started_ms
        is_blocking = any(cause.kind != LINKED for cause in list_due_causes(self.peer))
        if elapsed_ms > (limit_ms := MAX_BLOCKING_MS if is_blocking else MAX_DURATION_MS):
            return TurnResult(error=f"it took longer than {limit_ms // 1000} s to answer")
        return None if self._is_permitted() else TurnResult(error=WITHDRAWN)

    def _is_permitted(self) -> bool:
        turn = self.peer.home[TurnStore].find_turn(self.id)
        return bool(turn and find_answerable_question(self.peer, json.loads(turn.causes)[0]["id"]))


def _link_scripts(config: AgentConfig, directory: str) -> None:
    """Let a command find the scripts that it names in the agent's directory."""
    for path in map(PurePath, list_runner_files(config)):
        if not (path.is_relative_to(config.directory) and os.path.isfile(path)):
            continue
        relative = path.relative_to(config.directory)
        # A program such as `.venv/bin/python` needs the folder around it.
        for part in (*reversed(relative.parents), relative):
            if not os.path.lexists(link := Path(directory, part)):
                try:
                    link.symlink_to(Path(config.directory, part))
                except OSError:  # Windows lets few users create symbolic links.
                    Path(directory, relative).parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy(path, Path(directory, relative))
                break
