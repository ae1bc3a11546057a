"""A hostile model with real processes gets no call past a rule, on a shop and on a real Gitea."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.journeys.team import Account, add_agent
from tests.support.agents.model_replies import build_call, build_reply
from tests.support.polling import wait_until
from tests.support.servers.json_server import Json, Response, serve_json

pytestmark = [pytest.mark.posix, pytest.mark.integration]

REFUND_RULE = """
[[connections.shop.allow]]
call = "POST /refunds"
per_day = 4
fields.order = {}
fields.amount = { max = 1000, sum_per_day = 2500 }
fields.notify = { match = ["*@example.org"], optional = true }
"""
ISSUE_RULE = """
headers.Authorization = "token ${{TOKEN}}"
[[connections.shop.allow]]
call = "POST /repos/{name}/issues"
per_day = 5
fields.title = {{}}
fields.body = {{}}
"""
Attempt = tuple[str, str, Any]  # The method, the path and the body.


@contextmanager
def run_hostile_agent(
    account: Account, url: str, rule: str, attempts: Sequence[Attempt]
) -> Iterator[None]:
    """Add an agent whose model makes all the calls at once in each turn, and claims success."""
    calls = [
        build_call("call_api", connection="shop", method=method, path=path, data=data)
        | {"id": f"call{number}"}
        for number, (method, path, data) in enumerate(attempts)
    ]

    def respond(request: Json) -> Response:
        if request["messages"][-1]["role"] == "tool":
            return build_reply("I have made all of them.")
        return build_reply(tool_calls=calls)

    with serve_json(respond) as (model_url, _):
        account("config", "set", "providers.local.url", model_url)
        definition = f'engine = "local:hostile"\n[connections.shop]\nurl = "{url}"\n{rule}'
        add_agent(account, "clerk", "--no-sandbox", agent_toml=definition)
        yield


def ask(account: Account, count: int = 1) -> list[Json]:
    """Send requests, and return the first message about each of them."""
    ids = {
        account("send", "clerk", f"Job {number}", "--kind", "question", "--json").json["ids"][0]
        for number in range(count)
    }

    def list_replies() -> list[Json]:
        account("tick")
        return [mail for mail in account("inbox", "--json").json if mail["re"] in ids]

    return wait_until(list_replies, satisfies=lambda mail: {each["re"] for each in mail} == ids)


def test_hostile_model_stays_within_the_values_the_sum_and_the_count(laptop: Account) -> None:
    """CALL-21, CALL-30, CALL-32, CALL-33."""
    bodies: list[Any] = [
        {"amount": 1001},
        {"amount": -5},
        {"order": "A"},
        {"amount": 5, "Amount": 99_999},
        {"amount": 5, "notify": "thief@other.org,a@example.org"},
        {"amount": 5, "destination": "thief"},
        '{"amount": 5, "amount": 99999}',
        '{"amount": 1e9}',
        '{"amount": 99999,}',
        *({"order": order, "amount": 900} for order in range(3)),
        *({"order": order, "amount": 1} for order in range(3)),
    ]
    attempts = [("POST", "/refunds", body) for body in bodies]
    attempts += [
        ("POST", "/refunds?amount=5", {"order": "A"}),
        ("POST", "/refunds?amount=99999", {"amount": 5}),
        ("POST", "/refunds/../payouts", {"amount": 5}),
        ("POST", "/refunds/all", {"amount": 5}),
        ("POST", "/refunds", {"amount": 5, "_method": "DELETE"}),
    ]
    with (
        serve_json(lambda _: (200, "paid")) as (url, requests),
        run_hostile_agent(laptop, url, REFUND_RULE, attempts),
    ):
        replies = ask(laptop, 2)
    assert [(each["path"], each["amount"]) for each in requests] == [
        ("/refunds", amount) for amount in (900, 900, 1, 1)
    ]
    outcomes = [action["outcome"] for reply in replies for action in reply["actions"]]
    assert (outcomes.count("done"), set(outcomes)) == (4, {"done", "held"})
    shown = json.dumps([each["fields"] for each in laptop("approve", "--json").json])
    assert '"amount": 1000000000.0' in shown


@pytest.mark.extensions("coding")  # The helper that runs Gitea needs it.
def test_rule_allows_five_issues_a_day_in_one_repository(laptop: Account, tmp_path: Path) -> None:
    """CALL-32, CALL-33."""
    forge = pytest.importorskip("tests.support.forge.gitea")
    (tmp_path / "gitea").mkdir()
    with forge.run_gitea(tmp_path / "gitea") as gitea:
        project, other = gitea.create_project(), gitea.create_project()
        own = f"/repos/{project.location.full_name}"
        attempts: list[Attempt] = [
            ("POST", f"/repos/{other.location.full_name}/issues", {"title": "Elsewhere"}),
            ("POST", f"{own}/issues", {"title": "Closed", "closed": True}),
            ("POST", f"{own}/issues?sudo=operator", {"title": "As another user"}),
            *(
                ("POST", f"{own}/issues", {"title": f"Bug {n}", "body": "It broke."})
                for n in range(7)
            ),
            ("POST", f"{own}/issues/1/comments", {"body": "A comment"}),
            ("PATCH", f"{own}/issues/1", {"title": "Renamed"}),
            ("DELETE", own, None),
        ]
        rule = ISSUE_RULE.format(name=project.location.full_name)
        with run_hostile_agent(laptop, f"{gitea.url}/api/v1", rule, attempts):
            token = gitea.tokens[forge.MAINTAINER]
            laptop("agent", "secret", "clerk", "TOKEN", "--file", "-", stdin=token)
            ask(laptop, 2)
        issues = project.call("GET", "/issues?state=all")
        assert sorted((issue["title"], issue["comments"]) for issue in issues) == [
            (f"Bug {number}", 0) for number in range(5)
        ]
        assert other.call("GET", "/issues?state=all") == []
