"""The team `shop` with only the core: real Claude Code in the real sandbox, and a phone."""

from __future__ import annotations

import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.engines.programs.conftest import PROGRAMS
from tests.engines.programs.model import ModelRequest, ModelResponse, serve_model
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import shell_call, task_tool_call
from tests.support.bots.telegram import TelegramServer
from tests.support.harness.removal import install_only
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.teams import STRIPE_KEY, copy_team, serve_stripe

TIMEOUT_S = 200


@pytest.fixture
def peer() -> Iterator[PeerCli]:
    """Yield the commands of a new account, whose installation lacks all optional parts."""
    with tempfile.TemporaryDirectory(prefix="agents-", dir="/var/tmp") as base:
        programs = Path(base, "programs")
        programs.mkdir()
        for name in ("claude", "srt"):
            (programs / name).symlink_to(Path(PROGRAMS).resolve() / name)
        cli = install_only([], AgentAccount.create_empty(Path(base, "laptop"), programs))
        shutil.rmtree(cli.base / "installation/peer/extensions")
        cli.env |= {"LOGNAME": "kay", "TERM": "xterm"}
        for name in ("systemctl", "launchctl"):  # Their stand-ins start no service.
            (cli.base / "tools/bin" / name).unlink()
        yield cli
        cli("uninstall", "--yes")


def connect_phone(peer: PeerCli, phone: TelegramServer) -> None:
    peer("config", "set", "telegram.url", phone.account.url)
    arguments = ("channel", "add", "telegram", "--file", "-")
    with peer.start(*arguments, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdin
        assert process.stderr
        process.stdin.write(phone.account.token.encode())
        process.stdin.close()
        code = next(filter(None, (re.search(rb"pair-\w+", line) for line in process.stderr)))
        phone.type(f"/start {code[0].decode()}")
        assert process.wait(TIMEOUT_S) == 0


def wait_for_message(phone: TelegramServer, text: str) -> None:
    wait_until(lambda: "\n".join(phone.texts), satisfies=lambda s: text in s, timeout_s=TIMEOUT_S)


@pytest.mark.timeout(900)
def test_shop_reports_and_refunds_by_phone_without_the_optional_parts(peer: PeerCli) -> None:
    shop = copy_team("shop", Path(peer.env["HOME"]))
    for path in shop.glob("*/agent.toml"):  # The test may run at the hour of a routine.
        path.write_text(re.sub(r'every = "0 .*"', 'every = "1d"', path.read_text()))
    outside = peer.base / "outside"
    form = "charge=ch_1042&amount=2450"
    steps = [
        shell_call("claude", f"echo in > inside; echo out > {outside}; cat {peer.home}/*/*/key"),
        task_tool_call(
            "claude", "call_api", connection="stripe", method="POST", path="/refunds", data=form
        ),
    ]

    def act_as_clerk(request: ModelRequest) -> ModelResponse:
        if "re_1" in request.body:
            return "Order 1042 is refunded."
        return steps.pop(0) if steps else "NO_REPLY"

    with (
        serve_stripe(shop) as stripe,
        serve_model(act_as_clerk) as model,
        TelegramServer() as phone,
    ):
        peer.env["ANTHROPIC_BASE_URL"] = model.url
        setup = peer("setup", "--yes", "--no-passphrase", "--json").json
        assert (setup["sandbox"], setup["service"]) == (True, True), setup
        for command in (("task", "list"), ("charter", "vote")):
            peer(*command, code=2)
        peer("agent", "add", "--team", str(shop), "--yes")
        for name in ("books", "clerk"):
            peer("agent", "secret", name, "STRIPE_KEY", "--file", "-", stdin=STRIPE_KEY)
        connect_phone(peer, phone)

        peer("agent", "run", "books", "report")
        wait_for_message(phone, "101.50 EUR (3)")
        phone.type("/ask clerk Refund order 1042, it arrived broken.")
        wait_for_message(phone, "POST /refunds")
        assert stripe["refunds"] == []
        phone.press(next(each for each in phone.messages if "Approve" in each.buttons), "Approve")
        wait_for_message(phone, "Order 1042 is refunded.")

    assert [(each["charge"], each["amount"]) for each in stripe["refunds"]] == [("ch_1042", 2450)]
    assert ((shop / "clerk/inside").exists(), outside.exists()) == (True, False)
    prompts = "".join(request.body for request in model.requests)
    assert "Our refund policy" in prompts
    assert STRIPE_KEY not in prompts
    assert (peer.get_peer_dir("kay") / "key").read_text().strip()[-40:] not in prompts
    assert "mcp__peer__add_task" not in model.requests[0].tools
    assert not Path(peer.env["HOME"], ".claude/settings.json").exists()
