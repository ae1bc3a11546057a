"""Find out which hosts, ports, paths and programs a sandboxed command was refused.

Hosts come from the proxy's record. The kernel keeps none, so everything else comes from error
messages, and is kept only if the policy really excludes it.

The output is untrusted and the findings return to the submitter. Unless the run is trusted, they
therefore never depend on whether a hidden file exists or a port is open.
"""

from __future__ import annotations

import os
import re
import socket
import stat
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import cached_property
from typing import get_args

from peer.core.local_peer import LocalPeer
from peer.governance.own_secrets import mask_own_secrets
from peer.platform.programs import find_program
from peer.sandbox.credentials import may_hold_credentials
from peer.sandbox.paths import find_innermost, has_prefix
from peer.sandbox.policy import Sandbox, list_private_paths
from peer.sandbox.ports import CAN_FORWARD_PORTS, LOOPBACK_HOSTS, MIN_PORT, PROXY_PORTS
from peer.sandbox.proxy_log import read_proxy_log
from soma_protocol import limits
from soma_protocol.task_records import MAX_REFUSALS, REFUSAL_SUBJECT, Refusal, RefusalKind

_MAX_LINES = 100
_MAX_LINE_CHARS = 1_000
_MAX_PORTS = 10
_MAX_PORT = 65_535
_CONNECT_TIMEOUT_S = 0.2
_FILE_ERROR = (
    r"no such file|not found|not exist|enoent|can(?:no|')t (?:open|find|access|cd|load)"
    r"|nosuchfile|permission denied|eacces|not permitted|eperm|directory nonexistent"
)
_WRITE_ERROR = r"read-only file system|erofs|can(?:no|')t (?:create|touch|write)"
_CONNECTION_ERROR = r"refused|(?:failed to|could ?n.t|can'?n?o?t) connect"
_LOCAL_PORT = r"(?:localhost|127\.0\.0\.1|::1)[\]\"'), :/]{1,4}(?:port[ =])?(\d{2,5})\b"
# Claude Code and Codex run their own proxies, and report its decisions with a command's output.
_AGENT_REFUSAL = r'(?:deny network-outbound |network access to ")([\w.-]+)(?::(\d+))?'
_FAILED_LOOKUP = (
    r"(?:getaddrinfo (?:eai_again|enotfound)|resolve host(?:name)?:?|unknownhostexception:"
    r'|translate host name|dial tcp: lookup) "?([\w-]+(?:\.[\w-]+)+)'
)
_CLUE = re.compile(
    f"{_FILE_ERROR}|{_WRITE_ERROR}|{_CONNECTION_ERROR}|{_LOCAL_PORT}|{_AGENT_REFUSAL}"
    f"|{_FAILED_LOOKUP}"
)
_PATH = re.compile(
    r"""['"‘`](/[^'"’`]+)['"’]|(?<=: )(/[^:'"]+)(?=: )|(?<![^\s(=])(/[^\s:,;'"()]+)"""
)
_MISSING_PROGRAM = re.compile(
    r"(?:\d|sh|exec): ([\w.+-]+): (?:command )?not found|command not found: ([\w.+-]+)"
    r"|(?:env|make(?:\[\d+\])?): ['‘]?([\w+-][\w.+-]*)['’]?: No such file"
)
_Finding = tuple[RefusalKind, str]


class RefusalFinder:
    """Collects the error messages of one run, and compares them with its policy.

    Args:
        peer: The local peer.
        sandbox: The policy, or None if the run is unconfined and can only lack a program.
        is_trusted: Whether no other peer or agent has influenced the commands or the code.
    """

    def __init__(self, peer: LocalPeer, sandbox: Sandbox | None, *, is_trusted: bool) -> None:
        self._peer = peer
        self._sandbox = sandbox
        self._is_trusted = is_trusted
        self._lines: dict[str, None] = {}

    def add_output(self, text: str) -> None:
        """Remember the lines of a command's output that may report a refusal."""
        for line in text.splitlines():
            start = line[:_MAX_LINE_CHARS]
            if _CLUE.search(start.lower()):
                self._lines[re.sub(r"\x1b\[[\d;]*m", "", start)] = None
                if len(self._lines) > _MAX_LINES:
                    del self._lines[next(iter(self._lines))]

    def list_refusals(self) -> tuple[Refusal, ...]:
        """Return the refusals so far, the most certain first. The sandbox must still be open."""
        text = "\n".join(self._lines)
        findings = list(self._find_programs(text))
        if (sandbox := self._sandbox) is not None:
            findings += _find_hosts(sandbox, text.lower())
            findings += self._find_ports(sandbox, text.lower())
            findings += self._find_paths(sandbox)
        work = self._peer.settings.work
        settings = {"host": work.hosts, "path": work.read}
        findings = [item for item in findings if re.fullmatch(REFUSAL_SUBJECT, item[1])]
        findings.sort(key=lambda finding: get_args(RefusalKind).index(finding[0]))
        return tuple(
            Refusal(
                kind=kind,
                subject=subject,
                machine=self._peer.address,
                setting=_limit_setting(settings.get(kind, "")),
            )
            for kind, subject in list(dict.fromkeys(findings))[:MAX_REFUSALS]
            if mask_own_secrets(self._peer, subject) == subject
        )

    @cached_property
    def _private_paths(self) -> list[str]:
        return list_private_paths(self._peer)

    def _find_programs(self, text: str) -> Iterator[_Finding]:
        sandbox = self._sandbox
        for name in dict.fromkeys(map("".join, _MISSING_PROGRAM.findall(text))):
            program = find_program(name, sandbox.environment.get("PATH") if sandbox else None)
            if program is None:
                yield "program", name
            elif sandbox is not None and not _is_visible(sandbox, os.path.realpath(program)):
                if self._is_trusted:
                    yield from self._classify_hidden(os.path.realpath(program))
                else:
                    yield "program", name

    def _find_ports(self, sandbox: Sandbox, text: str) -> Iterator[_Finding]:
        if not re.search(f"{_CONNECTION_ERROR}|not permitted|eperm", text):
            return
        for port in list(dict.fromkeys(map(int, re.findall(_LOCAL_PORT, text))))[-_MAX_PORTS:]:
            is_closed = port not in (*sandbox.ports, *PROXY_PORTS) and port <= _MAX_PORT
            if is_closed and (not self._is_trusted or _is_listening(port)):
                yield _classify_port(port)

    def _find_paths(self, sandbox: Sandbox) -> Iterator[_Finding]:
        private_home = sandbox.environment["HOME"]
        for line in reversed(self._lines):
            is_write = re.search(_WRITE_ERROR, line.lower())
            if not (is_write or re.search(_FILE_ERROR, line.lower())):
                continue
            paths = ["".join(groups).rstrip(".") for groups in _PATH.findall(line)]
            # An earlier path usually names the program or the script that reports the error.
            for spelling in paths[-1:] if is_write or not self._is_trusted else paths[-3:]:
                path = os.path.normpath("/" + spelling.lstrip("/"))
                if not re.fullmatch(REFUSAL_SUBJECT, path):
                    continue
                if not has_prefix(path, sandbox.writable):
                    if is_write:
                        yield "read_only", path
                    elif not _is_visible(sandbox, path):
                        yield from self._classify_hidden(path)
                elif self._is_trusted and not is_write and path.startswith(f"{private_home}/"):
                    original = os.path.expanduser("~") + path.removeprefix(private_home)
                    yield from self._classify_hidden(original)

    def _classify_hidden(self, path: str) -> Iterator[_Finding]:
        spellings = [path]
        is_private = False
        if self._is_trusted:
            try:
                mode = os.stat(path).st_mode
            except OSError:
                return
            spellings.append(os.path.realpath(path))
            is_private = not (stat.S_ISDIR(mode) or (stat.S_ISREG(mode) and mode & 0o155))
        elif not re.match(r"/(home|Users|root|srv|mnt|media|data|var|tmp|Volumes|work\w*)/", path):
            return  # It is more likely a URL's path or a test's invention.
        for spelling in spellings:
            is_private |= may_hold_credentials(spelling) or has_prefix(
                spelling, self._private_paths
            )
            is_private |= has_prefix(os.path.expanduser("~"), [spelling])
        yield "private" if is_private else "path", path


def _find_hosts(sandbox: Sandbox, text: str) -> Iterator[_Finding]:
    connections = read_proxy_log(sandbox.control)
    connections += [
        (False, host, port)
        for host, port in re.findall(_AGENT_REFUSAL, text)
        if not any(fnmatchcase(host, pattern) for pattern in sandbox.hosts)
    ]
    for is_allowed, spelling, port in connections:
        host = spelling.lower().strip("[].")
        if is_allowed:
            yield "unreachable", host
        elif host not in LOOPBACK_HOSTS:
            yield "host", host
        elif port.isdecimal():
            yield _classify_port(int(port))
    proxied_hosts = {host for _, host, _ in connections}
    for host in re.findall(_FAILED_LOOKUP, text):
        if host not in proxied_hosts:
            yield "direct", host


def _classify_port(port: int) -> _Finding:
    if CAN_FORWARD_PORTS and port >= MIN_PORT:
        return "port", str(port)
    return "direct", f"localhost:{port}"


def _is_listening(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("localhost", port), _CONNECT_TIMEOUT_S):
        return True
    return False


def _is_visible(sandbox: Sandbox, path: str) -> bool:
    visible = [*sandbox.readable, *sandbox.writable, "/dev", "/proc", "/sys"]
    return find_innermost(path, [*visible, *sandbox.hidden]) in visible


def _limit_setting(value: str) -> str | None:
    return value if value.isprintable() and len(value) <= limits.line_chars_max else None
