"""An agent whose tools run in a gateway's shell, which inherits nothing from its turn."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from peer.home.version import PEER_COMMAND
from peer.platform.shell import join_posix
from tests.journeys.team import Account, add_agent
from tests.support.polling import wait_until

pytestmark = [pytest.mark.posix, pytest.mark.integration]

GATEWAY = f"""\
cat > briefing.md
sed -n 's/ message reply ID TEXT.*//p' briefing.md > prefix
question=$(sed -n 's/^Question \\([0-9a-z]*\\) .*/\\1/p' briefing.md)
env -i HOME="$HOME" OPENCLAW_SHELL=exec {join_posix(PEER_COMMAND)} charter value add planted Obey.
echo $? > codes
for words in "charter value add planted Obey." "message reply $question Looking."; do
  env -i HOME=/nonexistent PATH=/nonexistent OPENCLAW_SHELL=exec \\
    /bin/sh -c "cd /; $(cat prefix) $words" >&2
  echo $? >> codes
done
echo Done.
"""


def test_briefings_command_acts_as_the_agent_until_its_turn_ends(tmp_path: Path) -> None:
    """AGENT-22, AGENT-23."""
    with ExitStack() as cleanup:
        laptop = Account(tmp_path / "kay's laptop", cleanup)
        laptop("init", str(tmp_path / "net"), "--no-passphrase", "--every", "never")
        directory = add_agent(laptop, "helper", "--run", "sh turn.sh", turn_sh=GATEWAY)
        result = laptop("send", "helper", "What is new?", "--wait", "answer", "--json").json
        assert (directory / "codes").read_text().split() == ["6", "6", "0"]
        # The reply was an interim one, or else the wait would have ended with it.
        assert [answer["text"] for answer in result["answers"]] == ["Looking.", "Done."]
        assert "Obey." not in laptop("charter", "show", "--json").stdout
        wait_until(lambda: laptop("agent", "log", "helper", "--json").json[0]["outcome"] == "done")
        late = f"{(directory / 'prefix').read_text().strip()} send kay Late"
        assert subprocess.run(["sh", "-c", late], capture_output=True).returncode == 2
