"""The README's three jobs, from an empty folder to the result."""

from __future__ import annotations

import re
from contextlib import ExitStack

import pytest

from tests.journeys.team import Account
from tests.support.repositories import run_git
from tests.support.scripted_session import ScriptedSession, run_hook

pytestmark = [pytest.mark.journey, pytest.mark.posix]

PLAN = """
squad = "dev"

[[task]]
name = "price"
text = "STEP:price"

[[task]]
name = "docs"
text = "STEP:docs"
after = ["price"]
"""
# The first task fails its check once, and the second one asks a question.
NIGHT_AGENT = """
case "$1" in
*ANSWER:cents*) cp price.txt docs.txt; echo documented;;
*STEP:docs*) echo '{"question": "Which unit?"}';;
*) if [ -e price.txt ]; then echo rounded; else echo BROKEN; fi > new
   mv new price.txt; echo fixed;;
esac
"""


def test_question_wakes_an_idle_session_and_its_reply_arrives(
    laptop: Account, server: Account
) -> None:
    with ExitStack() as cleanup:
        session = ScriptedSession(server, cleanup)
        session.initialize()
        sent = laptop("send", "scout", "Why do renames fail?", "--kind", "question", "--json").json

        session.wait_for_wake()
        assert "Why do renames fail?" in session.call_tool("read_inbox")
        session.call_tool("reply", id=sent["ids"][0], text="The file is open.")

        [reply] = laptop.wait_for_rows("inbox")
    assert (reply["from"], reply["text"]) == ("scout", "The file is open.")


@pytest.mark.parametrize("server", ["--mine"], indirect=True)
def test_imported_insight_reaches_a_relevant_prompt_on_another_machine(
    laptop: Account, server: Account
) -> None:
    insight = "Round a price down to whole cents after a discount."
    laptop.create_repository()
    run_git(server.base, "clone", str(laptop.base), ".")
    (laptop.base / "CLAUDE.md").write_text(f"# Prices\n\n{insight}\n")
    laptop("knowledge", "import", "CLAUDE.md")
    server.start_daemon()
    server.wait_for_insight("cents")

    def submit_prompt(prompt: str) -> str:
        payload = {"session_id": "first", "cwd": str(server.base), "prompt": prompt}
        return run_hook(server, "UserPromptSubmit", payload)

    assert insight not in submit_prompt("Which port does the staging database use?")
    assert insight in submit_prompt("How should I round the price after a discount?")


def test_plan_runs_while_the_laptop_is_off_and_is_merged_in_the_morning(
    laptop: Account, server: Account
) -> None:
    server.install_agent(NIGHT_AGENT)
    server.start_daemon(is_forked=False)  # Its daemon and its workers start as they do for a user.
    laptop("config", "set", "work.sandbox", "off")
    laptop.create_repository()
    (laptop.directory / "plan.toml").write_text(PLAN)
    plan = laptop("do", "--repo", ".", "--plan", "../plan.toml", "--json").json
    price, docs = (task["id"] for task in plan["tasks"])
    laptop.power_off()

    server.wait_for_state(docs, "needs_input")

    laptop.start_daemon()
    laptop.wait_for_state(docs, "needs_input")
    assert "Which unit?" in laptop("status", "report").stdout
    attempts = laptop.show_task(price)["attempts"]
    assert [attempt["outcome"] for attempt in attempts] == ["check_failed", "landed"]
    laptop("task", "answer", docs, "ANSWER:cents")
    laptop.wait_for_state(docs, "done")
    assert "+rounded" in laptop("task", "diff", price).stdout
    assert not (laptop.base / "price.txt").exists()
    assert laptop("task", "merge", "--json").json["merged"] == [price, docs]
    assert re.findall(r"Peer-Task: (\w+)", run_git(laptop.base, "log")) == [docs, price]
    assert (laptop.base / "docs.txt").read_text() == "rounded\n"
    assert not run_git(laptop.base, "status", "--porcelain")
