"""Open an interactive session of Claude Code that uses a scripted model."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.engines.programs.model import FakeModel
from tests.engines.programs.programs.account import AgentAccount
from tests.support.terminal import Terminal, open_terminal

PROMPT_SIGN = "❯"


@contextmanager
def open_claude(
    account: AgentAccount, directory: Path, model: FakeModel, *arguments: str, **variables: str
) -> Iterator[Terminal]:
    """Start Claude Code in a directory, and wait for its prompt.

    Args:
        account: The user's account.
        directory: The project, which the user has already trusted.
        model: The scripted model.
        arguments: Further arguments of `claude`.
        variables: Further environment variables.
    """
    _answer_first_run_dialogs(account, directory)
    environment = account.environment | {"ANTHROPIC_BASE_URL": model.url} | variables
    with open_terminal(["claude", *arguments], directory, environment) as terminal:
        terminal.wait_for_text(PROMPT_SIGN)
        yield terminal


def _answer_first_run_dialogs(account: AgentAccount, directory: Path) -> None:
    path = Path(account.env["HOME"]) / ".claude.json"
    state = json.loads(path.read_text()) if path.exists() else {}
    state |= {
        "hasCompletedOnboarding": True,
        "customApiKeyResponses": {"approved": [account.env["ANTHROPIC_API_KEY"]], "rejected": []},
    }
    state.setdefault("projects", {})[str(directory)] = {"hasTrustDialogAccepted": True}
    path.write_text(json.dumps(state))
