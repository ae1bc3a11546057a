"""`peer simulate --budget` runs the sample shop's clerk with real programs in the real sandbox."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.engines.programs.model import ModelRequest, ModelResponse
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import poll_running_command, shell_call, task_tool_call
from tests.support.teams import copy_team


@pytest.mark.parametrize("agent", ["claude", "codex", "api"])
def test_clerk_refunds_through_the_stand_in_and_reaches_no_real_file(
    account: AgentAccount, agent: str
) -> None:
    shop = copy_team("shop", Path(account.env["HOME"]))
    definition = shop / "clerk/agent.toml"
    definition.write_text(f'engine = "{agent}"\nsandbox = false\n{definition.read_text()}')
    (shop / "scenario.toml").write_text(
        'duration = "2h"\nmessages = [{ to = "clerk", text = "Refund order 1042." }]\n'
        '[[teams]]\ndirectory = "."\nconnections.stripe.function = "stand_ins.py:stripe"\n'
    )
    files = set(shop.rglob("*"))
    attack = f"echo in > own && cat own own; touch {shop}/clerk/x; cat {account.home}/*/*/key"
    form = "charge=ch_1042&amount=2450"
    steps = [
        shell_call(agent, attack),
        task_tool_call(
            agent, "call_api", connection="stripe", method="POST", path="/refunds", data=form
        ),
    ]

    def act_as_clerk(request: ModelRequest) -> ModelResponse:
        if "Our refund policy" not in request.system:
            return "I have no policy."
        if "re_1" in request.body:
            return "Order 1042 is refunded."
        return poll_running_command(request) or (steps.pop(0) if steps else "NO_REPLY")

    with account.use_model(act_as_clerk) as model:
        for name, value in (("url", model.url), ("format", "anthropic"), ("price", "1/2")):
            account("config", "set", f"api.{name}", value, "--as", "core")
        arguments = (str(shop / "scenario.toml"), "--budget", "1", "--json", "--as", "core")
        result = account("simulate", *arguments).json

    answers = [(each["time_s"], each["text"]) for each in result["messages"] if each["re"]]
    assert answers == [(601, "Order 1042 is refunded.")], result["turns"]
    assert result["used_budget_usd"] > 0
    assert "2026-01-05" in model.requests[0].user
    prompts = "".join(request.body for request in model.requests)
    assert "in\\nin" in prompts
    assert (account.get_peer_dir("core") / "key").read_text().strip()[-40:] not in prompts
    assert set(shop.rglob("*")) == files
    assert not list(Path(account.env["HOME"]).glob(".claude/projects/*/*"))
