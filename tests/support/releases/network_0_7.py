"""Have the real release 0.7.0 write a network with a held call, routines and a failed request.

The laptop has the steward kay, and a copy of the agent. The server, which is also kay's, has the
peer core with the agent clerk.
"""

from __future__ import annotations

from tests.support.releases.machines import Machines, query
from tests.support.releases.programs import settle

# Both versions run this.
CLERK = """\
def turn(turn):
    texts = [message.text for message in (*turn.open_questions, *turn.messages)]
    if "fail" in texts:
        raise ValueError("no such order")
    if "remind" in texts:
        turn.add_routine("the reminder", at="2h")
        turn.share("Valves stick in frost.")
        return "NO_REPLY"
    return f"posted {turn.call('shop', 'POST', '/refunds', data={'amount': 5})}"
"""
DEFINITION = """\
python = "agent.py:turn"

[connections.shop]
url = "{url}"

[routines.daily]
every = "1d"
text = "the slot"
"""


def write_network(machines: Machines) -> None:
    """Create the network, whose agent calls the shop."""
    laptop, server = machines.old_laptop, machines.old_server
    share = str(laptop.share)
    laptop("init", share, "--cluster", "lab", "--no-passphrase", "--every", "never")
    code = laptop("member", "invite", "core", "--mine", "--json").json["code"]
    server("join", share, "--code", code, "--every", "never")
    settle(laptop)
    (server.base / "clerk").mkdir()
    (server.base / "clerk/agent.py").write_text(CLERK)
    (server.base / "clerk/agent.toml").write_text(DEFINITION.format(url=machines.shop_url))
    output = server.run(["agent", "add", "clerk", "clerk", "--yes", "--json"])
    laptop(*output.json["admit_command"].split()[1:])
    server("do", "Tick.", "--method", "echo", "--every", "0 7 1 1 *", "--on", "core")
    for text in ("remind", "refund", "fail"):
        laptop("send", "clerk", text, "--kind", "question")
    for _ in range(3):
        settle(server)
        query(server.get_peer_dir("clerk"), "UPDATE turn_cause SET due_at = 1 WHERE failures")
    settle(server)
    settle(laptop)
