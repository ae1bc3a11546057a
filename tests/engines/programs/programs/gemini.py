"""Run Gemini CLI, interactively or for one prompt, with a scripted model."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.engines.programs.model import FakeModel
from tests.engines.programs.programs.account import AgentAccount, build_gemini_variables
from tests.support.terminal import Terminal, open_terminal


def prepare_gemini(account: AgentAccount, directory: Path, model: FakeModel) -> dict[str, str]:
    """Answer the first-run dialogs, and return an environment that selects the scripted model."""
    account.write_gemini_settings()
    trusted_folders = Path(account.env["HOME"]) / ".gemini/trustedFolders.json"
    trusted_folders.write_text(json.dumps({str(directory): "TRUST_FOLDER"}))
    return account.environment | build_gemini_variables(model)


@contextmanager
def open_gemini(
    account: AgentAccount, directory: Path, model: FakeModel, *arguments: str
) -> Iterator[Terminal]:
    """Start Gemini CLI in a directory, and wait for its prompt.

    Args:
        account: The user's account.
        directory: The project, which the user has already trusted.
        model: The scripted model.
        arguments: Further arguments of `gemini`.
    """
    environment = prepare_gemini(account, directory, model)
    with open_terminal(["gemini", *arguments], directory, environment) as terminal:
        terminal.wait_for_text("Type your message")
        yield terminal
