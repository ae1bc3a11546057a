"""The process that reports a stoppage and its end. `peer.channels.stoppage` starts it.

    python -m peer.channels.alarm FOLDER '[CAUSE, STAMP, GRACE_S]'

It never touches the shared folder, and works without the database and without any write. With an
empty CAUSE it only reports the end, for an alarm that a reboot has killed.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress

from peer.channels.bots.base import SendError
from peer.channels.delivery import Channel
from peer.channels.notifier_exchange import load_states
from peer.channels.stoppage import TOLD_FILE, load_target_settings, read_stamp
from peer.channels.targets import build_channels
from peer.channels.wire import NotifierState
from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.config.settings import Settings
from peer.home.local_peer import open_peer
from peer.home.secrets import mask_secrets
from peer.home.shared_folder import open_absent_share
from peer.home.storage.paths import read_identity, read_private, write_private
from peer.home.text import one_line
from soma_protocol.errors import SomaError

_POLL_INTERVAL_MS = 500
_RETRY_S = 30
_RESUMPTION_DELAYS_S = (0, 2, 10, _RETRY_S)
_MAX_CAUSE_CHARS = 400


class Alarm:
    """One stoppage of a machine, and the fingerprints of the targets that know of it."""

    def __init__(self, folder: str, stamp: int) -> None:
        self._folder = folder
        self._stamp = stamp
        self._name = os.path.basename(folder).partition(".")[0]
        self._path = os.path.join(folder, TOLD_FILE)
        self._told: set[str] = set()
        with suppress(SomaError, ValueError):
            self._told.update(json.loads(read_private(self._path)))

    def report_stop(self, cause: str, grace_s: int) -> None:
        """Tell each target, with retries, and return once a tick has succeeded."""
        text = (
            f"! Work has stopped on {self._name}: {one_line(mask_secrets(cause), _MAX_CAUSE_CHARS)}"
            f"\n→ on {self._name}, run: peer doctor"
        )
        delay_s, is_complete = grace_s, False
        while not self._wait_for_tick(delay_s):
            delay_s = _RETRY_S
            if not is_complete:
                is_complete = self._send(text, lambda target: target not in self._told)

    def report_resumption(self) -> None:
        """Tell the targets that have heard of the stop. After a failure, a later tick retries."""
        text = f"Work has resumed on {self._name}."
        for delay_s in _RESUMPTION_DELAYS_S:
            sleep_ms(delay_s * 1000)
            if not self._told or self._send(text, lambda target: target in self._told):
                with suppress(OSError):
                    os.unlink(self._path)
                return

    def _wait_for_tick(self, timeout_s: int) -> bool:
        """Return whether a tick has succeeded, waiting for one. Exit if the peer is removed."""
        for _ in range(timeout_s * 1000 // _POLL_INTERVAL_MS):
            if read_stamp(self._folder) != self._stamp:
                break
            sleep_ms(_POLL_INTERVAL_MS)
        if not os.path.isdir(self._folder):
            sys.exit()
        return read_stamp(self._folder) != self._stamp

    def _send(self, text: str, is_due: Callable[[str], bool]) -> bool:
        """Send a text to some targets, flip their state, and return whether all were reached."""
        is_complete = True
        with ExitStack() as stack:
            for channel in self._list_channels(stack):
                if not is_due(channel.state_key):
                    continue
                try:
                    channel.send_text(text)
                except SendError:
                    is_complete = False
                    continue
                self._told ^= {channel.state_key}
                with suppress(SomaError):
                    write_private(self._path, json.dumps(sorted(self._told)).encode())
        return is_complete

    def _list_channels(self, stack: ExitStack) -> list[Channel]:
        settings = load_target_settings(self._folder)
        states: dict[str, NotifierState] = {}
        with suppress(SomaError, OSError):  # The other machines then miss this one's heartbeats.
            states = self._load_shared_targets(settings)
        return build_channels(self._name, settings, states, stack)

    def _load_shared_targets(self, settings: Settings) -> dict[str, NotifierState]:
        identity = read_identity(self._folder)
        peer = open_peer(self._folder, identity, settings=settings, share=open_absent_share())
        with closing(peer.home):
            return {peer.short_name(each): state for each, state in load_states(peer).items()}


def main(folder: str, arguments_json: str) -> None:
    """Run the alarm of the peer in a directory, unless it has one."""
    cause, stamp, grace_s = json.loads(arguments_json)
    with lock.try_acquire_directory(folder) as acquired:
        if acquired:
            alarm = Alarm(folder, stamp)
            if cause:
                alarm.report_stop(cause, grace_s)
            alarm.report_resumption()


if __name__ == "__main__":
    main(*sys.argv[1:])
