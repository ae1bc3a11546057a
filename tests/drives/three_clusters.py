"""Guest program that links three clusters in a chain: on CIFS, on NATS and on NFS.

Each cluster's steward and bridge access its drive through different mounts.
"""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Callable
from pathlib import Path

from peer.home.storage.location import get_storage_type
from tests.drives.guest import RESULT_PREFIX
from tests.support.links import invite_bridge
from tests.support.peer_cli import PeerCli
from tests.support.servers.nats_servers import get_shared_server

MAX_ROUNDS = 30


def main() -> None:
    os.environ["PEER_CHECKS_DISK_WARN_PERCENT"] = "0"  # The VM's disks are always nearly full.
    kay, kim, pia, west, east = (PeerCli(Path(tempfile.mkdtemp())) for _ in range(5))
    region = get_shared_server().share_url("eu")
    problems = list[str]()
    assert [get_storage_type(f"/run/{letter}") for letter in "ABCD"] == [
        "cifs",
        "cifs",
        "nfs4",
        "nfs4",
    ]
    for steward, name, cluster, location in (
        (kay, "kay", "lab", "/run/A/net"),
        (kim, "kim", "eu", region),
        (pia, "pia", "plant", "/run/C/net"),
    ):
        steward(
            "network",
            "create",
            location,
            "--cluster",
            cluster,
            "--steward",
            name,
            "--no-passphrase",
        )
    sites = ((west, kay, "lab", "/run/B/net"), (east, pia, "plant", "/run/D/net"))
    for bridge, steward, cluster, location in sites:
        key = bridge("join", location, "--name", "gate", "--json").json["fingerprint"]
        steward("member", "admit", "gate", "--fingerprint", key)
        codes = (*invite_bridge(steward, "eu"), *invite_bridge(kim, cluster))
        bridge("network", "link", "add", region, *codes)
        for admitter in (steward, kim):
            admitter("tick")

    def tick_until(condition: Callable[[], object]) -> int:
        for number in range(1, MAX_ROUNDS + 1):
            for cli in (kay, west, east, pia):
                result = cli.run(["tick", "--all"])
                assert result.exit_code in (0, 5), result  # See STALLS in lab/cifs.sh.
                problems.extend([result.stderr] if result.exit_code else [])
            if condition():
                return number
        raise AssertionError(f"condition not met after {MAX_ROUNDS} rounds: {problems}")

    tick_until(lambda: True)
    figures = os.urandom(700_000)
    (kay.base / "figures").write_bytes(figures)
    message_id = kay("send", "pia@plant", "the figures", "--attach", "figures").stdout.strip()
    insight_id = kay("knowledge", "add", "valves stick in frost").stdout.strip()
    outbound_rounds = tick_until(lambda: pia("inbox", "--json").json)
    west(
        "knowledge", "rate", insight_id, "helped"
    )  # An endorsed insight is forwarded without delay.
    pia("message", "show", message_id, "--save", ".")
    assert (pia.base / "figures").read_bytes() == figures
    pia("send", "kay@lab", "thank you", "--encrypt")
    return_rounds = tick_until(
        lambda: all("have been received" in cli("message", "trace").stdout for cli in (kay, pia))
    )
    for cli, text in ((pia, "the figures"), (kay, "thank you")):
        assert [message["text"] for message in cli("inbox", "--all", "--json").json] == [text]
    east("knowledge", "rate", insight_id, "helped", "--as", "plant")
    tick_until(lambda: "frost" in east.run(["message", "show", insight_id, "--as", "gate"]).stdout)
    assert len(problems) <= int(os.environ["STALLS"]), problems
    summary = (
        f"the attachment took {outbound_rounds} rounds; the encrypted reply and all receipts took "
        f"{return_rounds}"
    )
    print(RESULT_PREFIX + json.dumps({"summary": summary, "problems": problems}), flush=True)


if __name__ == "__main__":
    main()
