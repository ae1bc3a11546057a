"""A session of Claude Code works with a machine with which it shares only a git remote."""

from __future__ import annotations

import os
from pathlib import Path

from tests.engines.programs.programs.terminal import create_project
from tests.engines.programs.team import ask, list_inbox_texts, open_agent, set_up_team
from tests.support.servers.git_servers import HttpsGitServer, https_server

__all__ = ["https_server"]


def test_idle_session_is_woken_over_a_git_remote_and_answers(https_server: HttpsGitServer) -> None:
    url = https_server.create_repository()
    with (
        set_up_team(Path(os.environ["AGENTS"]).resolve(), share=url) as (laptop, desktop),
        open_agent("claude", desktop, create_project(desktop, "shop")) as shop,
    ):
        # The session's first tick may find the first question, but only polling finds the second.
        for turn, question in enumerate(("prices?", "stock?"), 1):
            ask(laptop, "desktop", question)
            shop.wait_for_turns(turn)
        assert list_inbox_texts(laptop) == ["shop answers: prices", "shop answers: stock"]
        assert len(shop.script.prompts) == 2
