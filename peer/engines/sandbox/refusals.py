"""Find out which hosts, ports, paths and programs a sandboxed command was refused.

Hosts come from the proxy's record. The kernel keeps none, so the candidates for ports and paths are
all numbers and paths in the output, whatever words surround them. A candidate is kept only if the
policy really excludes it. `build_policy_refusal` stands for everything that the output omits.

The output is untrusted and the findings return to the submitter. Unless the run is trusted, they
therefore never depend on whether a hidden file exists or a port is open, and count as guesses.
"""

from __future__ import annotations

import errno
import os
import re
import socket
import stat
from collections.abc import Iterable, Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import cached_property
from typing import get_args

from peer.engines.sandbox.credentials import may_hold_credentials
from peer.engines.sandbox.environment import MIN_PORT, PROXY_PORTS
from peer.engines.sandbox.paths import find_innermost, has_prefix
from peer.engines.sandbox.policy import Sandbox, list_private_paths
from peer.engines.sandbox.ports import CAN_FORWARD_PORTS, LOOPBACK_HOSTS
from peer.engines.sandbox.proxy_log import read_proxy_log
from peer.engines.wire import (
    MAX_REFUSALS,
    POLICY_SUBJECT,
    REFUSAL_SUBJECT,
    Refusal,
    RefusalKind,
)
from peer.home.local_peer import LocalPeer
from peer.home.secrets import find_secret
from peer.platform.programs import find_program

_MAX_LINES = 500
_MAX_LINE_CHARS = 1_000
_MAX_PORTS = 100
_MAX_PORT = 65_535
_MIN_EPHEMERAL_PORT = 32_768
_CONNECT_TIMEOUT_S = 0.2
_PROBED_KINDS = ("port", "path", "read_only", "private")
# Without a look at the disk, any other path is more likely a URL's path or a test's invention.
_LIKELY_PATH = r"/(home|Users|root|srv|mnt|media|data|var|Volumes|work\w*)/"
_LOOPBACK = r"localhost|127\.0\.0\.1|::1\b"
_PORT = r"(?<![\w.-])[1-9]\d{1,4}(?!\w|[.-]\d)"
# Claude Code and Codex run their own proxies, and report its decisions with a command's output.
_AGENT_REFUSAL = r'(?:^deny network-outbound |network access to \\?")([\w.-]+)(?::(\d+))?'
_PATH = re.compile(
    r"""['"‘`](/[^'"’`]+)['"’]|(?<=: )(/[^:'"]+)(?=: )|(?<![^\s(=])(/[^\s:,;'"()]+)"""
)
# A missing program is not withheld by the policy, so only the message can name it.
_MISSING_PROGRAM = re.compile(
    r"(?:(?::|line) \d+|\b(?:ba|da)?sh|exec): ([\w.+-]+): (?:command )?not found"
    r'|command not found: ([\w.+-]+)|spawn(?:Sync)? ([\w.+-]+) ENOENT|exec: "([\w.+-]+)": exec'
    r"|(?:env|make(?:\[\d+\])?): ['‘]?([\w+-][\w.+-]*)['’]?: No such file"
)
_Finding = tuple[RefusalKind, str]


def build_policy_refusal(peer: LocalPeer) -> Refusal:
    """Return the record that a command failed in this peer's sandbox. It reveals nothing else."""
    return Refusal(kind="private", subject=POLICY_SUBJECT, machine=peer.address, is_guess=True)


class RefusalFinder:
    """Collects the error messages of one run, and compares them with its policy.

    Args:
        peer: The local peer.
        sandbox: The policy, or None if the run is unconfined and can only lack a program.
        may_probe: Whether the findings may reveal that a hidden file exists or a port is open.
    """

    def __init__(self, peer: LocalPeer, sandbox: Sandbox | None, *, may_probe: bool) -> None:
        self._peer = peer
        self._sandbox = sandbox
        self._may_probe = may_probe
        self._lines: dict[str, None] = {}
        self._agent_refusals: dict[tuple[str, str], None] = {}

    def add_output(self, text: str) -> None:
        """Remember the lines of a command's output that may name a port, path or program."""
        for line in text.splitlines():
            start = re.sub(r"\x1b\[[\d;]*m", "", line[:_MAX_LINE_CHARS])
            if len(self._agent_refusals) < _MAX_LINES:
                self._agent_refusals |= dict.fromkeys(re.findall(_AGENT_REFUSAL, start.lower()))
            if re.search(f"/|{_PORT}", start) or _MISSING_PROGRAM.search(start):
                self._lines[start] = None
                if len(self._lines) > _MAX_LINES:
                    del self._lines[next(iter(self._lines))]

    def clear_output(self) -> None:
        """Forget the error messages of a step that has succeeded despite them."""
        self._lines.clear()

    def list_refusals(self) -> tuple[Refusal, ...]:
        """Return the refusals so far, the most certain first. The sandbox must still be open."""
        text = "\n".join(self._lines)
        findings = list(self._find_programs(text))
        if (sandbox := self._sandbox) is not None:
            findings += _find_hosts(sandbox, self._agent_refusals)
            findings += self._find_ports(sandbox, text)
            findings += self._find_paths(sandbox)
        findings = [item for item in findings if re.fullmatch(REFUSAL_SUBJECT, item[1])]
        # A number without an address may equal an open port by chance.
        bare_numbers = set(re.findall(_PORT, text)).difference(_list_local_ports(text))
        findings.sort(key=lambda finding: get_args(RefusalKind).index(finding[0]))
        return tuple(
            Refusal(
                kind=kind,
                subject=subject,
                machine=self._peer.address,
                is_guess=(not self._may_probe or subject.removeprefix("localhost:") in bare_numbers)
                and (kind in _PROBED_KINDS or subject.startswith("localhost:")),
            )
            for kind, subject in list(dict.fromkeys(findings))[:MAX_REFUSALS]
            if not find_secret(subject, self._peer)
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
                if self._may_probe:
                    yield from self._classify_hidden(os.path.realpath(program))
                else:
                    yield "program", name

    def _find_ports(self, sandbox: Sandbox, text: str) -> Iterator[_Finding]:
        numbers = re.findall(_PORT, text) if self._may_probe else []
        ports = [number for number in map(int, numbers) if number >= MIN_PORT]
        ports += map(int, _list_local_ports(text))
        for port in list(dict.fromkeys(reversed(ports)))[:_MAX_PORTS]:
            if port in (*sandbox.ports, *PROXY_PORTS) or port > _MAX_PORT:
                continue
            if _is_listening(port) if self._may_probe else MIN_PORT <= port < _MIN_EPHEMERAL_PORT:
                yield _classify_port(port)

    def _find_paths(self, sandbox: Sandbox) -> Iterator[_Finding]:
        private_home = sandbox.environment["HOME"]
        for line in reversed(self._lines):
            is_write = "EROFS" in line or os.strerror(errno.EROFS).lower() in line.lower()
            paths = ["".join(groups).rstrip(".") for groups in _PATH.findall(line)]
            # An earlier path usually names the program or the script that reports the error.
            for spelling in paths[-1:] if is_write or not self._may_probe else paths[-3:]:
                path = os.path.normpath("/" + spelling.lstrip("/"))
                if not re.fullmatch(REFUSAL_SUBJECT, path) or path.count("/") == 1:
                    continue
                if has_prefix(sandbox.directory, [path]):
                    continue
                if not has_prefix(path, sandbox.writable):
                    if is_write:
                        if not self._may_probe or _can_user_write(path):
                            yield "read_only", path
                    elif not _is_visible(sandbox, path):
                        yield from self._classify_hidden(path)
                elif self._may_probe and not is_write and path.startswith(f"{private_home}/"):
                    original = os.path.expanduser("~") + path.removeprefix(private_home)
                    if not os.path.lexists(path):
                        yield from self._classify_hidden(original)

    def _classify_hidden(self, path: str) -> Iterator[_Finding]:
        is_private = False
        if self._may_probe:
            try:
                mode = os.stat(path).st_mode
            except OSError:
                return
            is_private = not (stat.S_ISDIR(mode) or (stat.S_ISREG(mode) and mode & 0o155))
        elif not re.match(_LIKELY_PATH, path):
            return
        for spelling in (path, os.path.realpath(path)):
            is_private |= may_hold_credentials(spelling)
            is_private |= has_prefix(spelling, self._private_paths)
            for private in (os.path.expanduser("~"), *self._private_paths):
                is_private |= has_prefix(private, [spelling])
        yield "private" if is_private else "path", path


def _find_hosts(sandbox: Sandbox, agent_refusals: Iterable[tuple[str, str]]) -> Iterator[_Finding]:
    connections = read_proxy_log(sandbox.control)
    connections += [
        (False, host, port)
        for host, port in agent_refusals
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


def _list_local_ports(text: str) -> list[str]:
    """Return the numbers that closely follow a name of this machine."""
    return re.findall(rf"(?:{_LOOPBACK})[^\d\n]{{1,12}}({_PORT})", text)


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


def _can_user_write(path: str) -> bool:
    """Return whether writing or creating a path could succeed outside the sandbox."""
    while not os.path.exists(path):
        path = os.path.dirname(path)
    return path != "/" and os.access(path, os.W_OK)
