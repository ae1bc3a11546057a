"""Have the real release 0.5.0 write a network with agents, a link, a chat, tasks and mail.

The laptop has the steward kay with the chat, a bridge, and the member pia of the cluster below.
The server, which is also kay's, has the peer core with the agents.
"""

from __future__ import annotations

import json
import shutil

from tests.support.peer_cli import PeerCli
from tests.support.releases.machines import Machines, connect_chat
from tests.support.releases.programs import settle

CHARTER = """\
[[policy]]
effect = "send"
kind = "alert"
verdict = "approve"
"""
# Both versions run this. The file `crash` makes it kill its turn's process.
CLERK = """\
import os, signal
from datetime import timedelta
from pathlib import Path

def turn(turn):
    texts = [message.text for message in turn.messages]
    if "price?" in texts:
        turn.ask("kay", "count?")
    elif "tomorrow?" in texts or "remind" in texts:
        turn.finish("Later.", follow_up=timedelta(days=1))
    elif "propose" in texts:
        turn.propose("AGENTS.md", "Be brief.")
    elif "delegate" in texts:
        from peer.extensions.tasks.turns.tasks import add_task  # Only the release gets here.
        add_task(turn.peer.local, "Count the valves.", risky=True)
    elif "poison" in texts:
        os.kill(os.getppid(), signal.SIGKILL)
    elif "refund?" in texts:
        turn.send("kay", "refunding")
        turn.share("Refunds take a week.")
        if Path("crash").exists():
            Path("crash").unlink()
            os.kill(os.getppid(), signal.SIGKILL)
        return "refunded"
    else:
        return "got " + " ".join(texts)
"""


def write_network(machines: Machines) -> None:
    """Create the network, with mail in every state."""
    laptop, server = machines.old_laptop, machines.old_server
    share, plant = str(laptop.share), str(laptop.base / "plant")
    options = ("--no-passphrase", "--every", "never")
    laptop("init", share, "--cluster", "lab", *options)
    code = laptop("member", "invite", "core", "--mine", "--json").json["code"]
    server("join", share, "--code", code, "--every", "never")
    laptop("init", plant, "--cluster", "plant.lab", *options, "--as", "pia")
    laptop("network", "link", "add", plant)
    laptop("config", "schedule", "never")
    shutil.rmtree(next(laptop.home.glob("stewards/pia.*")))  # Signing then needs no `--as`.
    laptop("knowledge", "add", "Valves stick in frost.", "--everywhere", "--as", "pia")
    (laptop.base / "charter.toml").write_text(CHARTER)
    laptop("charter", "sign", "charter.toml")
    connect_chat(machines)
    settle(laptop)
    _add_agents(laptop, server)
    laptop("send", "clerk", "poison")
    for _ in range(3):
        settle(server)
    for text in ("notified?", "price?", "tomorrow?", "remind", "delegate"):
        laptop("send", "clerk", text, "--kind", "question" if "?" in text else "note")
        settle(server)
    server("send", "stock", "held", "--kind", "alert", code=6)
    machines.telegram.type("echo from the chat")
    settle(laptop)
    laptop("send", "clerk", "refund?", "--kind", "question")
    settle(server)
    laptop("send", "clerk", "in the folder?", "--kind", "question")
    unmounted = laptop.share.rename(laptop.base / "unmounted")
    laptop("send", "core", "undelivered")
    unmounted.rename(laptop.share)


def _add_agents(laptop: PeerCli, server: PeerCli) -> None:
    """Add an agent for each runner."""
    servers = {"mcpServers": {"ledger": {"command": "cat"}}}
    for name, text in {
        "clerk/agent.py": CLERK,
        "clerk/crash": "",
        "stock/agent.toml": "# Another program's file.",
        "writer/.mcp.json": json.dumps(servers),
    }.items():
        (server.base / name).parent.mkdir(exist_ok=True)
        (server.base / name).write_text(text)
    for name, options in {
        "clerk": ("--python", "agent.py:turn"),
        "stock": ("--run", "echo counted", "--every", "12h"),
        "writer": ("--engine", "claude", "--mcp", "ledger", "--no-sandbox", "--every", "never"),
    }.items():
        output = server.run(["agent", "add", name, name, *options, "--yes", "--json"])
        assert output.exit_code in (0, 6), output
        laptop(*output.json["admit_command"].split()[1:])
    server("config", "schedule", "never")
