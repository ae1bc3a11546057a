"""Wake the processes of a machine that wait for its peer or its agents to have news (RUN-151).

The service, `peer chat` and `peer send --wait` listen. Each has a UDP port on the loopback
interface, which works alike on every system, and holds a locked file with that port in its name.
A wakeup is a datagram with that name, whose random part keeps other users from causing work. It is
only a hint: a listener then reads its database, and also does that from time to time without one.
So no failure here is reported.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from peer.home import lock
from peer.home.agent_facts import find_host_folder
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.storage.paths import make_private_folder
from soma_protocol.errors import HomeError

_FOLDER = "listeners"  # In the host's directory. Each file is named `PID.PORT.TOKEN`.
_MAX_DATAGRAM_BYTES = 1 << 16  # Windows would refuse one that does not fit.
_STALE_MS = 60_000
_TOKEN_BYTES = 8
_ADDRESS = "127.0.0.1"


def wake_listeners(folder: str | None) -> None:
    """Wake all other processes that listen to a peer, given its directory or None."""
    with suppress(HomeError, OSError):
        listeners = list(_list_listeners(_locate_listeners(folder))) if folder else []
        for name, port in listeners:
            import socket  # Most commands find no listener.

            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
                sender.sendto(name.encode(), (_ADDRESS, port))


@contextmanager
def listen_for_wakeups(folder: str | None, on_wakeup: Callable[[], object]) -> Iterator[None]:
    """Call a function from another thread for each wakeup, until the block ends.

    Args:
        folder: The directory of a host or of one of its agents, or None for an in-memory peer.
        on_wakeup: It must return at once.
    """
    with ExitStack() as stack:
        if folder is not None:
            with suppress(HomeError, OSError):  # A sandbox may have no writable home.
                _start_listener(_locate_listeners(folder), on_wakeup, stack)
        yield


def _locate_listeners(folder: str) -> str:
    return os.path.join(find_host_folder(folder) or folder, _FOLDER)


def _list_listeners(directory: str) -> Iterator[tuple[str, int]]:
    for name in os.listdir(directory):
        pid, port, *_ = *name.split("."), ""
        if pid != str(os.getpid()) and port.isdecimal() and lock.is_held(directory, name):
            yield name, int(port)


def _start_listener(directory: str, on_wakeup: Callable[[], object], stack: ExitStack) -> None:
    import socket
    from threading import Event, Thread

    make_private_folder(directory)
    receiver = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
    receiver.bind((_ADDRESS, 0))
    token = SystemEntropy().random_bytes(_TOKEN_BYTES).hex()
    name = f"{os.getpid()}.{receiver.getsockname()[1]}.{token}"
    stack.callback(_delete_unheld_files, directory, name)
    stack.enter_context(lock.hold_lock(directory, name))
    closed = Event()

    def receive() -> None:
        with suppress(OSError):
            while True:
                datagram = receiver.recv(_MAX_DATAGRAM_BYTES)
                if closed.is_set():
                    return
                if datagram == name.encode():
                    on_wakeup()

    def stop() -> None:
        closed.set()
        with suppress(OSError):
            receiver.sendto(b"", receiver.getsockname())
            thread.join(1)

    thread = Thread(target=receive, name="wakeups", daemon=True)
    thread.start()
    stack.callback(stop)


def _delete_unheld_files(directory: str, own_name: str) -> None:
    """Delete this listener's file, and those of killed ones. A new file may not be locked yet."""
    with suppress(HomeError, OSError):
        for name in os.listdir(directory):
            path = os.path.join(directory, name)
            age_ms = SystemClock().wall_ms() - os.stat(path).st_mtime_ns // 1_000_000
            if name == own_name or (age_ms > _STALE_MS and not lock.is_held(directory, name)):
                os.unlink(path)
