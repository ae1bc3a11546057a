"""What the lab machine runs for three clusters in a row: on CIFS, on NATS, on NFS.

A steward and the bridge of its cluster see their drive through different mounts.
"""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Callable
from pathlib import Path

from peer.storage.location import get_storage_type
from tests.drives.inside import MARK
from tests.support.links import find_admit_commands
from tests.support.nats_servers import get_shared_server
from tests.support.peer_cli import PeerCli

ROUNDS_MAX = 30


def main() -> None:
    os.environ["PEER_CHECKS_DISK_WARN_PERCENT"] = "0"  # its small disks are no news
    kay, kim, pia, west, east = (PeerCli(Path(tempfile.mkdtemp())) for _ in range(5))
    region = get_shared_server().share_url("eu")
    problems = list[str]()
    assert [get_storage_type(f"/run/{at}") for at in "ABCD"] == ["cifs", "cifs", "nfs4", "nfs4"]
    for steward, name, cluster, place in (
        (kay, "kay", "lab", "/run/A/net"),
        (kim, "kim", "eu", region),
        (pia, "pia", "plant", "/run/C/net"),
    ):
        steward(
            "network", "create", place, "--cluster", cluster, "--steward", name, "--no-passphrase"
        )
    for bridge, steward, place in ((west, kay, "/run/B/net"), (east, pia, "/run/D/net")):
        bridge("join", place, "--name", "gate")
        for command in find_admit_commands(bridge("link", "add", region).stdout):
            (steward if command[1] == "gate" else kim)(*command)

    def until(done: Callable[[], object]) -> int:
        for number in range(1, ROUNDS_MAX + 1):
            for one in (kay, west, east, pia):
                said = one.run(["tick", "--all"])
                assert said.exit_code in (0, 5), said  # see STALLS in cifs.sh
                problems.extend([said.stderr] if said.exit_code else [])
            if done():
                return number
        raise AssertionError(f"not after {ROUNDS_MAX} rounds: {problems}")

    until(lambda: True)
    figures = os.urandom(700_000)
    (kay.base / "figures").write_bytes(figures)
    sent = kay("send", "pia@plant", "the figures", "--attach", "figures").stdout.strip()
    told = kay("share", "valves stick in frost").stdout.strip()
    there = until(lambda: pia("inbox", "--json").json)
    west("knowledge", "endorse", told)  # so it need not wait
    pia("save", sent)
    assert (pia.base / "figures").read_bytes() == figures
    pia("send", "kay@lab", "thank you", "--encrypt")
    back = until(lambda: all("was received" in one("outbox").stdout for one in (kay, pia)))
    for one, text in ((pia, "the figures"), (kay, "thank you")):
        assert [came["text"] for came in one("inbox", "--all", "--json").json] == [text]
    east("knowledge", "endorse", told, "--as", "plant")
    until(lambda: "frost" in east.run(["read", told, "--as", "gate"]).stdout)
    assert len(problems) <= int(os.environ["STALLS"]), problems
    words = f"a file crossed in {there} rounds; an encrypted answer and all receipts in {back}"
    print(MARK + json.dumps({"told": words, "problems": problems}), flush=True)


if __name__ == "__main__":
    main()
