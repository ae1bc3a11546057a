"""Run opencode, interactively or for one prompt, with a scripted model."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.engines.programs.model import FakeModel
from tests.engines.programs.programs.account import (
    OPENCODE_VARIABLES,
    AgentAccount,
    build_opencode_config,
)
from tests.support.terminal import Terminal, open_terminal


def build_opencode_environment(account: AgentAccount, model: FakeModel) -> dict[str, str]:
    """Return an environment in which opencode uses the scripted model and downloads nothing."""
    config = {"OPENCODE_CONFIG_CONTENT": build_opencode_config(model)}
    return account.environment | OPENCODE_VARIABLES | config


@contextmanager
def open_opencode(
    account: AgentAccount, directory: Path, model: FakeModel, *arguments: str, **variables: str
) -> Iterator[Terminal]:
    """Start opencode in a directory, and wait for its prompt.

    Args:
        account: The user's account.
        directory: The project.
        model: The scripted model.
        arguments: Further arguments of `opencode`.
        variables: Further environment variables.
    """
    environment = build_opencode_environment(account, model) | variables
    with open_terminal(["opencode", *arguments], directory, environment) as terminal:
        terminal.wait_for_text("ctrl+p")
        yield terminal
