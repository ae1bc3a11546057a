"""An autonomous peer's Claude Code or Codex pursues a goal, answers a question and votes."""

from __future__ import annotations

import json

from tests.agents.model import ModelRequest, ModelResponse, ToolCall
from tests.agents.programs.account import AgentAccount
from tests.agents.support import for_each_agent
from tests.support.polling import wait_until
from tests.support.tasks.autonomy import WAIT, plan_task

ANSWER = "They are in the blue bucket."
LESSON = "The shop's sign hangs on two hooks."


def respond(request: ModelRequest) -> ModelResponse:
    if "You plan" in request.user:
        plan = WAIT if "It hangs." in request.user else plan_task("Hang the sign")
        uses_schema_tool = "StructuredOutput" in request.tools and not request.tool_results
        return ToolCall("StructuredOutput", plan) if uses_schema_tool else json.dumps(plan)
    if "VOTE: yes" in request.user:
        return "VOTE: yes\nIt serves the goal."
    if "backups" in request.user:
        return ANSWER
    return f"It hangs.\nLESSON: {LESSON}"


@for_each_agent
def test_one_switch_makes_the_agent_plan_work_answer_and_vote(
    account: AgentAccount, agent: str
) -> None:
    steward = {"PEER_NAME": "kay"}
    account("charter", "goal", "add", "shop", "Open the shop", env=steward)
    charter = account.base / "charter.toml"
    votable = '\n[[votable]]\nkey = "pace"\ncluster = "lab"\nroster = 4\n'
    charter.write_text(account("charter", "show", "--toml", env=steward).stdout + votable)
    account("charter", "sign", str(charter), env=steward)
    account("config", "set", "work.normal", agent, "--as", "core")
    account("config", "set", "answer.delay_minutes", "0", "--as", "core")

    def has_finished() -> bool:
        account("tick", "--all")
        runs = account("autonomy", "show", "--json", "--as", "core").json["runs"]
        assert "failed" not in [run["state"] for run in runs]
        kinds = sorted(run["kind"] for run in runs if run["state"] == "done")
        return kinds == ["answer", "goal", "plan", "plan", "vote"]

    with account.use_model(respond):
        account("autonomy", "on", "--as", "core")
        account("tick", "--all")
        account(
            "knowledge",
            "ask",
            "Where are the backups?",
            "--preferred-peer",
            "core",
            "--as",
            "scout",
        )
        account("charter", "vote", "propose", "pace", "slow", "--as", "scout")
        wait_until(has_finished)
        account("tick", "--as", "core")
        account("tick", "--as", "scout")
    assert ANSWER in account("inbox", "--as", "scout").stdout
    assert (
        LESSON
        in account("knowledge", "search", "sign", "--kind", "insight", "--as", "scout").stdout
    )
    [proposal] = account("charter", "vote", "list", "--json", "--as", "scout").json
    assert proposal["yes"] == ["core"]
