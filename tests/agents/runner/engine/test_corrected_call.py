"""A correction reaches a real turn of the built-in engine while its model decides on a call."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.agents.model_replies import build_call, build_reply
from tests.support.peer_cli import make_network
from tests.support.polling import wait_until
from tests.support.servers.json_server import Json, Response, serve_json

DEFINITION = """every = "never"
[connections.shop]
url = "{}"
allow = [{{ call = "POST /refunds/*", per_day = 5 }}]
"""


@pytest.mark.integration
def test_engine_is_steered_and_makes_the_corrected_call_unasked(tmp_path: Path) -> None:
    """CALL-14, CAUSE-30."""

    def respond(request: Json) -> Response:
        if len(prompts) == 1:
            cli("message", "reply", request_id, "Stop, it is order 8.")
        if len(prompts) > 2:
            return build_reply("Refunded.")
        order = 8 if "it is order 8" in str(request["messages"]) else 7
        return build_reply(
            tool_calls=[
                build_call(
                    "call_api",
                    connection="shop",
                    method="POST",
                    path=f"/refunds/{order}",
                    data="{}",
                )
            ]
        )

    cli = make_network(tmp_path)
    cli.env["PEER_NAME"] = "core"
    (tmp_path / "clerk").mkdir()
    with (
        serve_json(respond) as (url, prompts),
        serve_json(lambda _: (200, {})) as (shop_url, refunds),
    ):
        (tmp_path / "clerk/agent.toml").write_text(DEFINITION.format(shop_url))
        cli("config", "set", "providers.local.url", url)
        cli("agent", "add", "clerk", "clerk", "--engine", "local:small", "--no-sandbox", "--yes")
        request_id = cli("send", "clerk", "Refund order 7.", "--kind", "question").stdout.split()[0]
        cli("tick")
        wait_until(lambda: len(prompts) == 3, timeout_s=90)
    result, steering = prompts[1]["messages"][-2:]
    assert (result["role"], "NOT sent" in result["content"]) == ("tool", True)
    assert (steering["role"], "it is order 8" in steering["content"]) == ("user", True)
    assert "order 8" not in result["content"]
    assert [refund["path"] for refund in refunds] == ["/refunds/8"]
