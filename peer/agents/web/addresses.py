"""Tell public addresses from those of this machine and its private networks (PAGES-1)."""

from __future__ import annotations

import socket
from ipaddress import ip_address, ip_network

from peer.platform.networks import list_own_networks
from soma_protocol.errors import UsageError

# All other IPv6 addresses are local or reserved, or stand for an IPv4 address, as NAT64's do.
_GLOBAL_UNICAST = ip_network("2000::/3")
# `is_global` accepts parts of these in some versions of Python.
_SPECIAL_NETWORKS = (
    ip_network("168.63.129.16/32"),  # Azure's service for the machine's own configuration.
    ip_network("192.0.0.0/24"),  # Protocol assignments.
    ip_network("192.88.99.0/24"),  # Relays for 6to4.
    ip_network("2001::/23"),  # Protocol assignments, including Teredo.
    ip_network("2002::/16"),  # 6to4.
    ip_network("3fff::/20"),  # Documentation.
)


def resolve_public_addresses(host: str, port: int) -> list[str]:
    """Look up a host once, and return those of its IP addresses that are public.

    Raises:
        UsageError: It has none.
        OSError: The name is unknown.
    """
    answers = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    addresses = list(filter(is_public, dict.fromkeys(str(answer[4][0]) for answer in answers)))
    if not addresses:
        raise UsageError(
            "the page is not at a public address",
            "this machine and private networks can be reached only through a connection",
        )
    return addresses


def is_public(text: str) -> bool:
    """Return whether an IP address is global, and outside the networks of this machine."""
    address = ip_address(text)
    if address.is_multicast or not address.is_global:
        return False
    if address.version == 6 and address not in _GLOBAL_UNICAST:
        return False
    return not any(address in network for network in (*_SPECIAL_NETWORKS, *list_own_networks()))
