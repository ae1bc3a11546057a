"""Have the real release 0.6.0 write a network with unfinished work in every state.

The laptop has the steward kay with the chat, and copies of all agents. The server, which is also
kay's, has the peer core with the agents. The function `clerk` does the work, and is paused at the
end. The sandboxed `reader`, `scout` and `vault` never take a turn.
"""

from __future__ import annotations

from tests.support.peer_cli import PeerCli
from tests.support.releases.machines import Machines, connect_chat, count_calls, find_approval
from tests.support.releases.programs import settle

# Both versions run this. A message is a word that says what to do, and perhaps a path to call.
CLERK = """\
import os, signal
from pathlib import Path

def turn(turn):
    texts = [message.text for message in (*turn.open_questions, *turn.messages)]
    verb, _, path = (texts or ["routine"])[0].partition(" ")
    if verb == "routine":
        return "ran " + turn.briefing.causes[0].text
    if verb == "ask" and not turn.open_questions:
        turn.ask(path, "count?")
    elif verb == "remind":
        turn.add_routine("the reminder", at="2h")
        turn.add_routine("its own routine", every="1d")
        turn.announce("I plan.")
        Path("plan.md").write_text("A plan.")
        return "NO_REPLY"
    elif verb == "post":
        return f"posted {turn.call('shop', 'POST', path, data={'amount': 1.50, 'for': 'Zoë'})}"
    elif verb == "crash":
        turn.send("kay", "before the crash")
        turn.propose("AGENTS.md", "Be brief.")
        turn.call("shop", "POST", path, data={})
        if Path("crash").exists():
            Path("crash").unlink()
            os.kill(os.getppid(), signal.SIGKILL)
        return "survived"
    else:
        return "got " + " ".join(texts)
"""
_SHOP = '[connections.shop]\nurl = "{url}"\n'
_SANDBOXED = '# Keep this.\nengine = "claude"\nevery = "never"\n'
_ROUTINES = """\
[routines.hourly]
every = "1h"
text = "the slot"

[routines.files]
watch = "inbox"
text = "the files"
"""


def write_network(machines: Machines) -> None:
    """Create the network, whose agents call the shop."""
    laptop, server, url = machines.old_laptop, machines.old_server, machines.shop_url
    # The sandboxed agents take no turn, so they can be added on a machine without a sandbox.
    with (laptop.source / "peer/extensions/engines/turns/definition.py").open("a") as file:
        file.write("find_sandbox_problem = lambda host: None\n")
    share = str(laptop.share)
    laptop("init", share, "--cluster", "lab", "--no-passphrase", "--every", "never")
    code = laptop("member", "invite", "core", "--mine", "--json").json["code"]
    server("join", share, "--code", code, "--every", "never")
    connect_chat(machines)
    settle(laptop)
    _add_agents(laptop, server, url)
    questions = ("post /refunds", "post /refunds", "post /credits", "post /lost")
    for text in (*questions, "post /notes?draft=1", "post /tags?name=*", "ask kay", "ask books"):
        laptop("send", "clerk", text, "--kind", "question")
    server("send", "clerk", "remind", "--as", "books")  # Its routine then needs an approval.
    for recipient in ("reader", "vault"):
        server("send", recipient, "from a sandbox", "--as", "scout")
    settle(server)
    for row in server("approve", "--json").json:
        if "?" in row["text"]:
            server("approve", row["id"], "--always")
        elif row["kind"] == "routine" or row["subject"] == "vault/scout":
            server("approve", row["id"])
    settle(server)
    laptop("send", "clerk", "crash /logs", "--kind", "question")
    settle(server)
    server("agent", "pause", "clerk")
    server("approve", find_approval(server, "/credits")["id"])
    settle(server)
    settle(laptop)
    sent_paths = ["/lost", "/notes?draft=1", "/tags?name=*", "/logs"]
    assert count_calls(machines) == dict.fromkeys(sent_paths, 1)


def _add_agents(laptop: PeerCli, server: PeerCli, url: str) -> None:
    shop = _SHOP.format(url=url)
    for name, text in {
        "clerk/agent.py": CLERK,
        "clerk/agent.toml": (
            f'python = "agent.py:turn"\n{shop}allow = ["POST /logs", "POST /lost"]\n{_ROUTINES}'
        ),
        "clerk/crash": "",
        "clerk/inbox/old.txt": "An old file.",
        "books/agent.toml": 'run = "echo seven"\n',
        "reader/agent.toml": f"{_SANDBOXED}{shop}",
        "scout/agent.toml": f"{_SANDBOXED}web = true\n",
        "vault/agent.toml": f'{_SANDBOXED}{shop}allow = ["POST /logs"]\n',
    }.items():
        (server.base / name).parent.mkdir(exist_ok=True)
        (server.base / name).write_text(text)
    names = ("clerk", "books", "reader", "scout", "vault")
    for name in names:
        output = server.run(["agent", "add", name, name, "--yes", "--json"])
        assert output.exit_code in (0, 6), output
        laptop(*output.json["admit_command"].split()[1:])
    settle(server)
    for name in names[1:]:
        server("agent", "pause", name)
