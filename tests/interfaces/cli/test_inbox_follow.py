"""`peer inbox --follow` prints messages as they arrive, and ends cleanly."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from peer import Peer
from peer.interfaces.api import inbox
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import WAIT_TIMEOUT_S


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@contextmanager
def start_following(cli: PeerCli, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(
        cli.build_argv("inbox", "--follow", "--as", "scout", *options),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=cli.environment,
        # A test run in the background inherits an ignored SIGINT.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509
    ) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.integration
@pytest.mark.parametrize("ending", ["interrupt", "closed pipe"])
def test_follow_prints_one_json_line_per_message_and_exits_quietly(
    cli: PeerCli, ending: str
) -> None:
    cli("send", "--as", "core", "scout", "first")
    with start_following(cli, "--json") as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert json.loads(process.stdout.readline())["text"] == "first"
        cli("send", "--as", "core", "scout", "second\nline")
        assert json.loads(process.stdout.readline())["text"] == "second\nline"
        if ending == "interrupt":
            process.send_signal(signal.SIGINT)
        else:
            process.stdout.close()
        assert process.wait(WAIT_TIMEOUT_S) == 0
        assert process.stderr.read() == b""
    assert len(cli("inbox", "--as", "scout", "--json").json) == 2


@pytest.mark.integration
def test_follow_does_not_mark_a_message_as_read_if_its_output_is_lost(cli: PeerCli) -> None:
    cli("send", "--as", "core", "scout", "first")
    with start_following(cli, "--mark-read") as process:
        assert process.stdout is not None
        process.stdout.close()
        assert process.wait(WAIT_TIMEOUT_S) == 0
    assert len(cli("inbox", "--as", "scout", "--json").json) == 1


def test_follow_yields_each_new_message_once_and_survives_an_outage(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inbox, "FOLLOW_INTERVAL_MS", 0)
    for text in ("old", "newest"):
        cli("send", "--as", "core", "scout", text)
    with Peer.open(name="scout", home=str(cli.home)) as scout:
        batches = scout.follow_inbox(limit=1)
        assert [message.text for message in next(batches)] == ["newest"]
        cli("send", "--as", "core", "scout", "read elsewhere")
        cli("inbox", "--as", "scout", "--mark-read")
        cli.share.rename(cli.base / "unmounted")
        cli.share.mkdir()
        assert [message.text for message in next(batches)] == ["read elsewhere"]
        assert scout.warning
        assert next(batches) == []
