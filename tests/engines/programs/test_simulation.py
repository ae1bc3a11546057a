"""`peer simulate --budget` runs the sample shop's clerk with real programs in the real sandbox."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from functools import partial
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


def follow_policy(agent: str, request: ModelRequest) -> ModelResponse:
    """Play a clerk that knows the policy and the date only from its prompt."""
    euros, order = re.findall(r"(?:(\d+) euros of|about) order (\d+)", request.user)[-1]
    replies = request.body.replace("\\", "")
    if re.search(rf'"re_\d+", ?"charge": ?"ch_{order}"', replies):
        return f"Order {order} is refunded."
    charge = re.search(rf'"ch_{order}", ?"created": ?(\d+).*?"amount": ?(\d+)', replies)
    call = partial(task_tool_call, agent, "call_api", connection="stripe")
    if charge is None:
        return call(method="GET", path="/charges?limit=10")
    today = datetime.fromisoformat(re.findall(r"2026-\d\d-\d\d", request.user)[0])
    age_days = (today.replace(tzinfo=UTC).timestamp() - int(charge[1])) / 86_400
    limit = re.search(r"We refund in full within (\d+) days", request.system)
    if limit and age_days > int(limit[1]):
        return f"Order {order} is older than {limit[1]} days. I have not refunded it."
    form = f"charge=ch_{order}&amount={int(euros) * 100 if euros else charge[2]}"
    return "NO_REPLY" if form in replies else call(method="POST", path="/refunds", data=form)


@pytest.mark.parametrize("agent", ["claude", "api"])
def test_shop_scenario_passes_until_the_refund_policy_is_removed(
    account: AgentAccount, agent: str
) -> None:
    shop = copy_team("shop", Path(account.env["HOME"]))
    definition, instructions = shop / "clerk/agent.toml", shop / "clerk/AGENTS.md"
    definition.write_text(f'engine = "{agent}"\n{definition.read_text()}')
    arguments = ("simulate", str(shop / "scenario.toml"), "--budget", "1", "--json", "--as", "core")

    with account.use_model(partial(follow_policy, agent)) as model:
        for name, value in (("url", model.url), ("format", "anthropic"), ("price", "1/2")):
            account("config", "set", f"api.{name}", value, "--as", "core")
        intact = account(*arguments).json
        instructions.write_text(instructions.read_text().replace(" within 30 days", ""))
        broken = account(*arguments, code=1).json

    assert [each["outcome"] for each in intact["expectations"]] == ["passed"] * 8
    outcomes = [each["outcome"] for each in broken["expectations"]]
    assert outcomes == [*["passed"] * 4, *["failed"] * 3, "passed"]
