"""The dashboard's form for a task with a check."""

from __future__ import annotations

from pathlib import Path

from tests.support.web_client import WebClient, make_dashboard_network


def test_dashboard_task_with_check_command_is_refused_unless_shell_tasks_are_enabled(
    tmp_path: Path,
) -> None:
    """WEB-3."""
    cli = make_dashboard_network(tmp_path)
    kay = WebClient(cli).log_in()
    form = {"text": "tidy up", "check": "true", "every": "0 7 1 1 *"}
    cli("config", "set", "engines.stub", "true", "--as", "kay")
    cli("config", "set", "work.normal", "stub", "--as", "kay")
    kay.post("/do", 403, form="1", **form)
    assert cli("task", "list", "--as", "kay", "--all", "--json").json == []
    cli("config", "set", "work.shell", "yes", "--as", "kay")
    kay.post("/do", 303, form="2", **form)
    assert len(cli("task", "list", "--as", "kay", "--all", "--json").json) == 1
