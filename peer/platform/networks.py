"""List the networks to which this machine is attached."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network


def list_own_networks() -> Iterator[IPv4Network | IPv6Network]:
    """Yield each interface's network. With IPv6, even a home's router has a global address."""
    import psutil

    for entries in psutil.net_if_addrs().values():
        for entry in entries:
            with suppress(ValueError):  # An interface also has a hardware address.
                address = ip_address(entry.address.partition("%")[0])
                length = int(ip_address(entry.netmask)).bit_count() if entry.netmask else 128
                # A lease from DHCPv6 has the length 128, although its network is a /64.
                length = min(length, 64 if address.version == 6 else 32)
                yield ip_network((address, length), strict=False)
