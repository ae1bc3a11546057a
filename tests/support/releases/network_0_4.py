"""Have the real release 0.4.0 write a network with a link, mail, knowledge and tasks.

The laptop has the steward kay with a mailbox, the halted peer scout, a bridge, and the member pia
of the linked cluster. The server has the peer core.
"""

from __future__ import annotations

import shutil
import subprocess

from tests.support.peer_cli import PeerCli
from tests.support.releases.machines import Machines
from tests.support.releases.programs import ANY_PEER, wait_for_processes

CHARTER = """\
[[goals]]
id = "prices"
text = "Track prices."

[[policy]]
effect = "send"
kind = "question"
verdict = "approve"
"""
SETTINGS = """
[work]
shell = "yes"  # For the nightly script.
worker = "yes"
full = "dev"

[memory]
semantic = "no"

[ping]
timeout_s = 7
"""


def finish_task(laptop: PeerCli) -> str:
    """Have a task add a line to `work.txt` in the repository `shop`, and return its id."""
    options = ("--on", "kay", "--repo", "shop", "--engine", "claude", "--check", "test -d .")
    task_id: str = laptop("do", *options, "--wait", "--json", "Add a line.").json["id"]
    wait_for_processes(laptop)
    return task_id


def write_network(machines: Machines) -> None:
    """Create the network, with a merged, an unmerged and a repeating task."""
    laptop, server = machines.old_laptop, machines.old_server
    share = str(laptop.share)
    laptop("init", share, "--cluster", "lab", "--no-passphrase", "--every", "never")
    laptop("join", share, "--name", "scout")
    laptop("member", "admit", "scout")
    fingerprint = server("join", share, "--name", "core", "--json").json["fingerprint"]
    laptop("member", "admit", "core", "--fingerprint", fingerprint)
    plant = str(laptop.base / "plant")
    laptop(
        "init", plant, "--cluster", "plant", "--no-passphrase", "--every", "never", "--as", "pia"
    )
    laptop("network", "link", "add", plant)
    shutil.rmtree(next(laptop.home.glob("stewards/pia.*")))  # Signing then needs no `--as`.
    (laptop.base / "charter.toml").write_text(CHARTER)
    laptop("charter", "sign", "charter.toml")
    laptop("halt", "scout")
    folder = laptop.get_peer_dir("kay")
    with (folder / "settings.toml").open("a") as file:
        file.write(SETTINGS)
    (folder / "brain/skills/sort").mkdir(parents=True)
    (folder / "brain/skills/sort/SKILL.md").write_text("Sort.")
    (folder / "brain/skills/gone").symlink_to("missing")

    server("tick")
    (server.base / "prices.txt").write_text("14 euros")
    server("send", "kay", "unread", "--attach", "prices.txt")
    server("send", "scout", "held", "--kind", "question", code=6)
    server("knowledge", "add", "Valves stick in frost.", "--topic", "valves")
    laptop("tick", "--all", env=ANY_PEER)
    [hit] = laptop("knowledge", "search", "valves", "--json").json["hits"]
    laptop("knowledge", "endorse", hit["id"])

    script = (
        "git init shop && cd shop && git config user.name kay && git config user.email k@localhost"
        " && git commit --allow-empty -m Start"
    )
    subprocess.run(["sh", "-c", script], cwd=laptop.base, check=True, capture_output=True)
    finish_task(laptop)
    laptop("task", "merge")
    finish_task(laptop)
    laptop("do", "Tick.", "--method", "echo", "--every", "0 7 1 1 *", "--on", "kay")
    wait_for_processes(laptop)

    server("send", "kay", "in the folder")
    unmounted = laptop.share.rename(laptop.base / "unmounted")
    laptop("send", "core", "undelivered")
    unmounted.rename(laptop.share)
