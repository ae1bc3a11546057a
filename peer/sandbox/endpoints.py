"""Let an agent that runs inside the sandbox reach its model, and nothing else on that server."""

from __future__ import annotations

import re
from collections.abc import Iterable
from urllib.parse import urlsplit

from peer.sandbox.policy import Sandbox
from peer.sandbox.ports import CAN_FORWARD_PORTS, LOOPBACK_HOSTS, MIN_PORT, PROXY_PORTS
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_DEFAULT_PORTS = {"http": 80, "https": 443}
_HOST = re.compile(r"[\w.:-]+", re.ASCII)  # A wildcard would allow other hosts too.


def allow_endpoints(sandbox: Sandbox, urls: Iterable[str]) -> Sandbox:
    """Return a policy that can also connect to the host and port of each URL.

    A port of this machine is forwarded where possible. Going through the proxy instead would keep
    the agent's commands from reaching the servers that they start themselves.

    Raises:
        UsageError: A URL is not a valid HTTP address.
        OSError: A port cannot be forwarded.
    """
    hosts = list(sandbox.hosts)
    ports = list(sandbox.ports)
    for host, port in map(_split_endpoint, urls):
        can_listen = CAN_FORWARD_PORTS and port >= MIN_PORT and port not in PROXY_PORTS
        if host in LOOPBACK_HOSTS and can_listen and sandbox.forward_port is not None:
            sandbox.forward_port(port)
            ports.append(port)
        else:
            hosts.append(f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
    return replace(sandbox, hosts=tuple(dict.fromkeys(hosts)), ports=tuple(dict.fromkeys(ports)))


def _split_endpoint(url: str) -> tuple[str, int]:
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        port = parts.port or _DEFAULT_PORTS[parts.scheme]
    except (KeyError, ValueError):
        host = ""
    if not _HOST.fullmatch(host):
        # The URL is not shown, because it may include a password.
        raise UsageError(
            "the base URL of the agent's model is invalid; write it as https://HOST/PATH in the "
            "agent's settings"
        )
    return host, port
