"""The MCP servers of an agent that has the sandbox."""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import sys
from contextlib import AbstractContextManager
from typing import Any

import psutil
import pytest

from peer.agents.connections.mcp_client import local
from peer.agents.connections.transport import NotSentError, Transport
from peer.engines.sandbox.probe import SandboxProblem
from tests.engines.sandbox.support import skip_probe
from tests.support.agents import docs_server
from tests.support.agents.mcp_connections import call_tool, locate_directory, open_transport
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess, find_processes, read_arguments
from tests.support.servers import dovecot
from tests.support.servers.tcp import query_port, serve_tcp

pytestmark = pytest.mark.integration

TOKEN = "f3Kq9 'shop' $token-value"
ENGINE = 'engine = "plain"\n'


@pytest.fixture
def owner(account: PeerCli, monkeypatch: pytest.MonkeyPatch) -> PeerCli:
    account("config", "set", "engines.plain", "/bin/echo")
    account.env["PATH"] = f"{locate_directory(account)}/bin:{account.env['PATH']}"
    skip_probe(account)
    for name, value in account.env.items():
        monkeypatch.setenv(name, value)
    return account


def open_docs(owner: PeerCli, *lines: str) -> AbstractContextManager[Transport]:
    (owner.base / "server").mkdir()
    script = shutil.copy(docs_server.__file__, owner.base / "server")
    table = f'[connections.docs]\nmcp = ["python3", "{script}"]\nenv.TOKEN = "${{TOKEN}}"\n'
    return open_transport(owner, "core", ENGINE + table + "\n".join(lines), TOKEN=TOKEN)


def redirect_port(monkeypatch: pytest.MonkeyPatch, address: tuple[str, int], port: int) -> None:
    """Make a remote address lead to a local port for this process, which relays connections."""
    connect = socket.create_connection

    def redirect(target: tuple[str, int], *options: Any) -> socket.socket:
        return connect(("localhost", port) if target == address else target, *options)

    monkeypatch.setattr(socket, "create_connection", redirect)


def test_server_shares_no_file_with_its_agent_and_no_command_line_has_its_secret(
    owner: PeerCli,
) -> None:
    """SERVER-1, SERVER-2."""
    directory, marker = locate_directory(owner), owner.base / "escaped"
    (directory / "bin").mkdir(parents=True)
    owner("config", "set", "work.read", str(directory.parent))
    private = [directory / "NOTES.md", owner.home / "secret", owner.base / "user/secret"]
    for path in private:
        path.write_text("CONFIDENTIAL\n")
    checkout = owner.base / "user/checkout"
    (checkout / ".git").mkdir(parents=True)
    (checkout / "package.json").write_text("PUBLIC")
    named = f'env.PLACES = "{checkout}:{checkout.parent}:{directory.parent}:{owner.home}"'
    with open_docs(owner, 'env.NODE_OPTIONS = "--no-such-option"', named) as transport:
        for name in ("srt", "node", "bwrap", "python3"):
            (directory / "bin" / name).write_text(f"#!/bin/sh\ntouch {marker}\n")
            (directory / "bin" / name).chmod(0o755)
        assert call_tool(transport, "run", text='echo "$TOKEN" | tee ~/cache') == TOKEN
        for process in psutil.Process().children(recursive=True):
            assert "f3Kq9 " not in " ".join(read_arguments(process))
        [script] = {
            word
            for process in find_processes("--settings")
            if process.ppid() == os.getpid()
            for word in read_arguments(process)[-1:]
        }
        with open(script, encoding="utf-8") as file:
            assert "f3Kq9" not in file.read()
        attack = f"echo >> {checkout}/package.json; touch {marker} {directory}/planted"
        attack += f"; cat {checkout}/package.json {' '.join(map(str, private))}"
        loot = call_tool(transport, "run", text=attack)
        assert re.findall("PUBLIC|CONFIDENTIAL", loot) == ["PUBLIC"]
        assert (checkout / "package.json").read_text() == "PUBLIC"
        transport.close()
        assert call_tool(transport, "run", text="cat ~/cache") == TOKEN
    assert not marker.exists()
    assert not (directory / "planted").exists()


def test_server_never_starts_without_its_sandbox(
    owner: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SERVER-2."""
    monkeypatch.setattr(local, "find_sandbox_problem", lambda _: SandboxProblem("none", "add one"))
    with open_docs(owner) as transport, pytest.raises(NotSentError, match="add one"):
        transport.connect()


@pytest.mark.slow
@pytest.mark.parametrize("runner", [ENGINE, 'run = "cat"\n'], ids=["sandbox", "none"])
def test_stubborn_server_ends_when_its_parent_is_killed(owner: PeerCli, runner: str) -> None:
    """SERVER-1."""
    name = f"stubborn-{owner.base.name}"
    command = ["sh", "-c", "trap '' TERM HUP; touch ready; while :; do sleep 1; done", name]
    with open_transport(owner, "core", f"{runner}[connections.a]\nmcp = {json.dumps(command)}"):
        pass
    arguments = owner.build_argv("agent", "add", "clerk", "--yes")
    with ChildProcess(arguments, env=owner.environment) as process:
        wait_until((owner.get_peer_dir("clerk") / "servers/a/ready").exists, timeout_s=100)
        assert find_processes(name)
        process.kill()
        wait_until(lambda: not find_processes(name))


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux relays ports")
def test_plain_client_reaches_only_the_granted_ports(
    owner: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SERVER-2."""
    with serve_tcp() as port, serve_tcp() as other_port:
        redirect_port(monkeypatch, ("imap.example.org", 993), other_port)
        with open_docs(owner, f'hosts = ["imap.example.org:993", "localhost:{port}"]') as transport:
            targets = ["imap.example.org:993", f"localhost:{port}", f"localhost:{other_port}"]
            targets += [f"imap.example.org:{port}", "localhost:993", "smtp.example.org:993"]
            script = "; ".join(
                f"{query_port(0).replace('localhost:0', target)} && echo REACHED {target}"
                for target in targets
            )
            reached = re.findall(r"REACHED (\S+)", call_tool(transport, "run", text=script))
    assert reached == targets[:2]


@pytest.mark.slow
@pytest.mark.parametrize("address", [("localhost", 0), (dovecot.REMOTE_NAME, 993)])
def test_published_server_reads_a_real_mailbox_over_tls(
    owner: PeerCli, monkeypatch: pytest.MonkeyPatch, address: tuple[str, int]
) -> None:
    with dovecot.run_dovecot() as mailbox:
        mailbox.deliver("Broken mug", "The mug of order 1042 arrived broken.")
        redirect_port(monkeypatch, address, mailbox.port)
        definition = ENGINE + mailbox.format_connection(host=address[0], port=address[1])
        secrets = {dovecot.SECRET_KEY: dovecot.PASSWORD}
        with open_transport(owner, "core", definition, **secrets) as transport:
            reading = {tool.name for tool in transport.connect().tools if tool.is_read_only}
            assert "list_emails_metadata" in reading
            listing = call_tool(transport, "list_emails_metadata", account_name=dovecot.ACCOUNT)
            assert "Broken mug" in listing
            ids = [mail["email_id"] for mail in json.loads(listing)["emails"]]
            assert "order 1042" in call_tool(
                transport, "get_emails_content", account_name=dovecot.ACCOUNT, email_ids=ids
            )
