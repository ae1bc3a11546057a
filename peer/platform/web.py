"""Prepare a local web server's socket, and open its pages in the user's browser."""

from __future__ import annotations

import os
import socket
import sys
import webbrowser
from contextlib import suppress


def allow_port_reuse(listener: socket.socket) -> None:
    """Let a socket bind a port that a previous server has just closed.

    Windows allows that by default. There, the option would let other programs bind the same port.
    """
    if sys.platform != "win32":
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def open_browser(link: str) -> None:
    """Open a link in a graphical browser only; a text browser would take over the terminal."""
    if sys.platform == "win32":
        # `webbrowser` would also try browsers that it finds in the current directory.
        with suppress(OSError):
            os.startfile(link)
    elif sys.platform == "darwin" or {"DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys():
        webbrowser.open(link)
