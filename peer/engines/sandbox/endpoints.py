"""Let plain TCP clients in a sandbox, such as one for IMAP, reach granted ports of other machines.

Such a client knows no proxy. On Linux, each granted name gets a loopback address in the sandbox's
own `/etc/hosts`, where `ports` listens and relays to the real host. TLS stays end to end, so the
client checks the real certificate against the real name. Elsewhere, and for an IP address, the
grant serves only clients that use the proxy.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from ipaddress import IPv4Address, ip_address
from pathlib import Path

from peer.engines.sandbox.environment import MIN_PORT, PROXY_PORTS
from peer.engines.sandbox.kernel_settings import wrap_bubblewrap
from peer.engines.sandbox.policy import Sandbox
from peer.engines.sandbox.ports import (
    CAN_FORWARD_PORTS,
    LOOPBACK_HOSTS,
    build_listener,
    build_listener_script,
    relay_port,
)
from soma_protocol.records import replace

_FIRST_ADDRESS = IPv4Address("127.0.2.1")
# Under any other user ID, or to forbid further user namespaces, bubblewrap nests one in which the
# capability has no effect. This root is only a name for the user, and can do nothing else.
_LOW_PORT_OPTIONS = ("--uid", "0", "--gid", "0", "--cap-add", "CAP_NET_BIND_SERVICE")


def split_grant(grant: str) -> tuple[str, int]:
    """Split `HOST:PORT`. The port of a plain `HOST` is 0."""
    host, _, port = grant.rpartition(":")
    return (host.strip("[]"), int(port)) if host and port.isdecimal() else (grant, 0)


def can_relay(host: str, port: int) -> bool:
    """Return whether a client that knows no proxy can use a grant on this machine."""
    if not CAN_FORWARD_PORTS or not port or port in PROXY_PORTS or "*" in host:
        return False
    try:
        ip_address(host)
    except ValueError:
        return True
    return host in LOOPBACK_HOSTS


@contextmanager
def open_endpoints(sandbox: Sandbox, grants: Iterable[str]) -> Iterator[Sandbox]:
    """Yield a policy that can also reach each `HOST` or `HOST:PORT` during the `with` block.

    Raises:
        OSError: A socket or a file cannot be created.
    """
    hosts = list(sandbox.hosts)
    addresses: dict[str, IPv4Address] = {}
    listeners = []
    options: list[str] = []
    with ExitStack() as relays:
        for grant in dict.fromkeys(grants):
            host, port = split_grant(grant)
            is_local = host in LOOPBACK_HOSTS
            if not (is_local and can_relay(host, port)):
                hosts.append(grant)
            if not can_relay(host, port):
                continue
            if is_local:
                assert sandbox.forward_port is not None
                sandbox.forward_port(port)
                listeners.append(build_listener_script(sandbox.control, [port]))
            else:
                address = addresses.setdefault(host, _FIRST_ADDRESS + len(addresses))
                path = os.path.join(sandbox.control, f"port-{address}-{port}")
                relays.enter_context(relay_port(path, host, port))
                listeners.append(build_listener(path, address, port))
            if port < MIN_PORT:
                options = list(_LOW_PORT_OPTIONS)
                sandbox = replace(sandbox, allows_user_namespaces=True)
        private = os.path.dirname(sandbox.control)
        if addresses:
            lines = ["127.0.0.1 localhost", "::1 localhost"]
            lines += [f"{address} {host}" for host, address in addresses.items()]
            (table := Path(private, "hosts")).write_text("\n".join([*lines, ""]), encoding="utf-8")
            options += ["--ro-bind", str(table), os.path.realpath("/etc/hosts")]
        environment = dict(sandbox.environment)
        if options:
            environment |= wrap_bubblewrap(os.path.join(private, "e"), environment["PATH"], options)
        yield replace(
            sandbox,
            hosts=tuple(dict.fromkeys(hosts)),
            environment=environment,
            startup="".join([*listeners, sandbox.startup]),
        )
