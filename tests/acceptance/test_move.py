"""A server is destroyed while three requests wait, and one command continues its agent elsewhere.

No tick is run manually. The old server then returns from a backup, and cron starts it.
"""

from __future__ import annotations

import json
import re
import zlib
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from peer.home.local_peer import open_peer
from peer.home.storage.paths import read_identity
from soma_protocol.errors import ShareError
from tests.acceptance.machines import ANSWERS, TIMEOUT_S, Site, User, invite, run_as_root, set_up
from tests.support.polling import wait_until

pytestmark = [pytest.mark.integration, pytest.mark.timeout(1800)]

PRIVATE = "The margin on birch is 31 percent."
PRICES = {"birch": 14, "oak": 22, "pine": 9}
FUNCTION = """
import time
from pathlib import Path

def turn(turn):
    with Path("~/activity").expanduser().open("a") as log:
        log.write("turn\\n")
    if turn.briefing.causes[0].routine:
        return f"Report from {Path.home().name}."
    text, notes = turn.messages[0].text, Path("NOTES.md")
    if text.startswith("Remember"):
        notes.write_text(notes.read_text() + text.replace("; ", "\\n"))
        return "Noted."
    if Path("~/slow").expanduser().exists():
        time.sleep(3600)
    return next(line for line in notes.read_text().splitlines() if line.startswith(text))
"""
DEFINITION = """
python = "agent.py:turn"
[routines.report]
text = "Report."
every = "1m"
when = "echo condition | tee -a ~/activity"
"""


def query(user: User, command: str) -> Any:
    return json.loads(user.run(f"peer {command} --json"))


def list_inbox(user: User, part: str) -> list[str]:
    return sorted(row["text"] for row in query(user, "inbox") if part in row["text"])


def wait_patiently(condition: Any) -> None:
    wait_until(condition, timeout_s=TIMEOUT_S, interval_s=3)


def reveals_notes(data: bytes) -> bool:
    """Return whether the private note is in some bytes, or in any zlib stream within them."""
    for header in re.finditer(rb"\x78[\x01\x5e\x9c\xda]", data):
        with suppress(zlib.error):
            if reveals_notes(zlib.decompressobj().decompress(data[header.start() :])):
                return True
    return PRIVATE.encode() in data


def has_notes(directory: Path) -> bool:
    for path in directory.rglob("*"):
        with suppress(OSError):
            if path.is_file() and reveals_notes(path.read_bytes()):
                return True
    return False


def check_secrecy(folder: Path, colleague: User) -> None:
    """Read the copies that wait in the folder as its host, and with the colleague's keys."""
    files = [path for path in folder.glob("peers/books/copies/**/*") if path.is_file()]
    assert len(files) >= 2
    assert not has_notes(folder)
    [identity] = colleague.home.rglob("peers/*/identity.json")
    stolen = colleague.home.with_suffix(".stolen")
    run_as_root("cp", "-r", identity.parents[2], stolen)
    location = str(stolen / "peers" / identity.parent.name)
    peer = open_peer(location, read_identity(location))
    with closing(peer.home):
        for path in files:
            with suppress(ShareError):
                assert not reveals_notes(peer.share.read(str(path.relative_to(folder)), 1 << 24))


def set_up_shop(site: Site) -> tuple[User, User, User, Path]:
    """Return the laptop, the server with its agent, a colleague's machine and the shared folder."""
    laptop, server, colleague = (site.add_machine(name, "") for name in ("till", "attic", "clerk"))
    folder = site.create_folder(laptop, server, colleague)
    set_up(laptop, "peer setup")
    invite(laptop, f"attic --mine --move-to {folder}", server)
    invite(laptop, "clerk --squad shop", colleague)
    server.append("agents/books/agent.py", FUNCTION)
    server.append("agents/books/agent.toml", DEFINITION)
    server.append("agents/books/NOTES.md", f"{PRIVATE}\n")
    server.type("peer agent add books ~/agents/books", ANSWERS)
    laptop.append("passphrase", "correct horse battery")
    with server.close_lid():
        laptop.run("peer member admit books --passphrase-file ~/passphrase")
        laptop.power_off()  # The first copy must stay in the folder to be attacked.
    with laptop.switch_off():
        wait_patiently(lambda: len(list(folder.glob("peers/books/copies/*/*/*"))) >= 2)
        check_secrecy(folder, colleague)
    laptop.reboot()
    return laptop, server, colleague, folder


def test_agent_outlives_its_server(site: Site) -> None:
    laptop, server, colleague, folder = set_up_shop(site)
    answers = [f"{wood} costs {price}" for wood, price in PRICES.items()]
    laptop.run(f"peer send books 'Remember; {'; '.join(answers)}' --wait answer")
    wait_patiently(lambda: list_inbox(laptop, "Report from attic"))
    assert has_notes(laptop.home), "the search must be able to find a snapshot"

    # One request is being served, one is acknowledged, and one is still in the folder.
    server.append("slow", "")
    for wood in ("birch", "oak"):
        laptop.run(f"peer send books {wood} --kind question --wait received")
    with server.switch_off():
        laptop.run("peer send books pine --kind question")
        (server.home / "slow").unlink()
        backup = server.home.with_suffix(".backup")
        run_as_root("cp", "-a", server.home, backup)
        run_as_root("rm", "-r", server.home)

        screen = laptop.type("peer agent move books ~/agents/books", ANSWERS)
        assert screen.count("[Y/n]") == 1
        assert all(len(line.rstrip()) <= 80 for line in screen.splitlines())
        wait_patiently(lambda: len(list_inbox(laptop, "costs")) >= 3)
        wait_patiently(lambda: list_inbox(laptop, "Report from till"))
        activity = (backup / "activity").read_text()
        backup.rename(server.home)

    heartbeat = next(folder.glob("peers/attic/heartbeat*"))
    last_heartbeat = heartbeat.read_bytes()
    wait_patiently(lambda: heartbeat.read_bytes() != last_heartbeat)
    reports = len(list_inbox(laptop, "Report from till"))
    wait_patiently(lambda: len(list_inbox(laptop, "Report from till")) >= reports + 2)
    assert (server.home / "activity").read_text() == activity
    assert "peer agent remove books" in server.type("peer status")
    assert list_inbox(laptop, "costs") == answers
    assert not has_notes(colleague.home)
    laptop.type("peer status")

    # The way back starts from a living machine, and this account has no steward's key.
    screen = server.type("peer agent move books ~/agents/books", ANSWERS)
    [admission] = re.findall(r"peer member admit .*", screen)
    laptop.run(f"{admission} --passphrase-file ~/passphrase")
    assert "oak costs 22" in laptop.run("peer send books oak --wait answer")
    for user in (laptop, server, colleague):
        user.power_off()
