"""Helpers for running steward commands from several homes and in a terminal."""

from __future__ import annotations

import os
import pty
import select
import signal
import time

from tests.support.peer_cli import CliResult, PeerCli

ANN = "ann"
BOB = "bob"


def run_as(peer: PeerCli, name: str, *args: str, code: int = 0) -> CliResult:
    """Run a command in the separate home `name`, as if on another machine."""
    return peer(*args, code=code, env={"PEER_HOME": str(peer.base / name)})


def create_steward(peer: PeerCli, name: str) -> str:
    """Create a steward key in a separate home and return it as `NAME:KEY`."""
    result = run_as(
        peer, name, "steward", "create", str(peer.share), "--name", name, "--no-passphrase"
    )
    first_line = result.stdout.splitlines()[0]
    assert first_line.startswith(f"{name}:")
    return first_line


def run_in_terminal(
    peer: PeerCli, args: tuple[str, ...], answers: list[tuple[str, str]]
) -> tuple[int, str]:
    """Run a command in a pseudo-terminal, answer each prompt, and return exit code and output."""
    leader, follower = pty.openpty()
    process = peer.start(
        *args,
        stdin=follower,
        stdout=follower,
        stderr=follower,
        env=peer.environment | {"TERM": "xterm"},
        start_new_session=True,
    )
    os.close(follower)
    output = ""
    pending = list(answers)
    deadline = time.monotonic() + 60
    try:
        # Time out if the command waits at a prompt that the test did not expect.
        while select.select([leader], [], [], max(deadline - time.monotonic(), 0))[0]:
            try:
                data = os.read(leader, 4096)
            except OSError:  # Linux raises EIO once the other end is closed.
                break
            if not data:
                break
            output += data.decode()
            if pending and pending[0][0] in output:
                if (answer := pending.pop(0)[1]) == "\x03":  # It has no controlling terminal.
                    process.send_signal(signal.SIGINT)
                else:
                    os.write(leader, answer.encode() + b"\n")
    finally:
        os.close(leader)
    return process.wait(10), output
