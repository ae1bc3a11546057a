"""An operation that one file declares is also a command of the bot."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.sample_operation import install_sample_operation
from tests.support.tasks.night import ALL, Night, night

__all__ = ["night"]


@pytest.mark.integration
def test_operation_is_a_chat_command(night: Night, tmp_path: Path) -> None:
    night.configure("kay", "bot")
    night.run(*ALL, minutes=1)
    with install_sample_operation(tmp_path):
        night.reply("/greet ada")
        night.run(*ALL)
    assert night.list_senders("hello ada from kay") == ["kay"]
