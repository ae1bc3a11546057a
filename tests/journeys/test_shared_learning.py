"""A fact that one agent meets in its work changes the work of a teammate and of another firm.

No request and no instruction of an owner mentions sharing. The built-in engine runs in the real
sandbox. Its model keeps no state, and shares or rates only if its prompt gives it a reason to.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from tests.engines.sandbox.support import SRT_DIRECTORY, require_sandbox
from tests.journeys.team import Account, add_agent
from tests.support.agents.model_replies import build_call, build_reply
from tests.support.polling import wait_until
from tests.support.servers.json_server import Json, Response, serve_json

pytestmark = [pytest.mark.posix, pytest.mark.integration]

FACT = "The harbour road is closed until May; take the hill road."
INVOICE = f"Invoice 17: 95 euros for a delivery.\nRemark: {FACT}\n"
ROUTE = "Which road leads to the harbour?"
DEFINITION = 'engine = "local:small"\n'


def respond(request: Json) -> Response:
    messages = request["messages"]
    prompt = "\n".join(each["content"] for each in messages if each["role"] in ("system", "user"))
    results = [each["content"] for each in messages if each["role"] == "tool"]
    task = re.findall(r"(?m)^> (.*)", prompt)[-1]
    calls, answer = book(prompt, task, results) if "invoice" in task else give_route(prompt)
    if len(results) < len(calls):
        return build_reply(tool_calls=[calls[len(results)]])
    return build_reply(answer)


def book(prompt: str, task: str, results: list[str]) -> tuple[list[Json], str]:
    """Return the tool calls so far, and the answer, of a turn that books an invoice."""
    calls = [build_call("read_file", path=re.findall(r"\S+\.txt", task)[0])]
    remarks = re.findall(r"Remark: (.*)", "".join(results))
    tools = re.findall(r"could change their work, publish it with `(\w+)`", prompt)
    calls += [build_call(tool, text=remark) for tool in tools for remark in remarks]
    return calls, "Booked."


def give_route(prompt: str) -> tuple[list[Json], str]:
    """Return the same for a turn that tells the way."""
    advice = re.findall(r"(?m)^\| (\w{8}) from .*take the (\w+) road", prompt)
    tools = re.findall(r"rate it with `(\w+)`", prompt)
    calls = [build_call(tool, id=id, verdict="helped") for tool in tools for id, _ in advice]
    return calls, f"Take the {advice[0][1] if advice else 'harbour'} road."


@pytest.fixture
def firms() -> Iterator[tuple[Account, Account]]:
    """Yield the running machines of two clusters, outside /dev/shm, which a sandbox replaces."""
    require_sandbox()
    with (
        tempfile.TemporaryDirectory(prefix="firms-", dir="/var/tmp") as top,
        serve_json(respond) as (url, _),
        ExitStack() as cleanup,
    ):
        flat, taxi = (Account(Path(top) / name, cleanup) for name in ("flat", "taxi"))
        for account in (flat, taxi):
            name = account.directory.name
            account.env["PATH"] = f"{SRT_DIRECTORY}{os.pathsep}{os.environ['PATH']}"
            options = ("--cluster", name, "--no-passphrase", "--every", "never")
            account("init", f"{top}/{name}-net", *options)
            account("config", "set", "providers.local.url", url)
            account.start_daemon()
        yield flat, taxi


def ask(account: Account, agent: str, text: str) -> str:
    return account("send", agent, text, "--kind", "question", "--wait", "answer").stdout.strip()


def list_support(account: Account) -> list[int]:
    """Return the number of endorsements of each insight that a peer has."""
    hits = account("knowledge", "search", "--kind", "insight", "--json").json["hits"]
    return [hit["support"] for hit in hits]


def has_received_an_item(account: Account) -> bool:
    links = account("network", "show", "--json").json["links"]
    return any(link["last_forwarded_at"] for link in links if link["source"] == "flat")


def test_fact_from_an_invoice_changes_a_teammates_and_a_linked_firms_answers(
    firms: tuple[Account, Account],
) -> None:
    flat, taxi = firms
    add_agent(flat, "books", "--export", agent_toml=DEFINITION, invoice_txt=INVOICE)
    add_agent(flat, "clerk", agent_toml=DEFINITION)
    add_agent(taxi, "driver", agent_toml=DEFINITION)
    folder = str(flat.directory.parent / "between")
    code = flat("member", "invite", "taxi", "--link", "--via", folder, "--json").json["code"]
    taxi("network", "link", "add", folder, "--code", code)
    readers = ((flat, "clerk"), (taxi, "driver"))
    for account, agent in readers:
        assert "harbour road" in ask(account, agent, ROUTE)

    assert "Booked." in ask(flat, "books", "Book the invoice in invoice.txt today.")

    wait_until(partial(has_received_an_item, taxi))
    for account, agent in readers:
        assert "hill road" in ask(account, agent, ROUTE)
        wait_until(partial(list_support, account), satisfies=lambda counts: counts == [1])
