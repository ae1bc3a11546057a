"""A peer process that sends a list of messages one by one, ticks in between, and may be killed.

It appends a line to its journal before and after each send, and never repeats a message that it has
started: `python sender.py JOURNAL REFLOG RECIPIENT:TEXT...`.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path

from peer import Peer
from soma_protocol.errors import ShareUnavailableError

SENDS_PER_TICK = 4


def main(journal: str, reflog: str, *messages: str) -> None:
    started = set(Path(journal).read_text().split())
    with Peer.open() as peer, open(journal, "a", buffering=1) as log:
        for number, message in enumerate(messages, 1):
            recipient, text = message.split(":")
            if text in started:
                continue
            log.write(f"started {text} 0\n")
            state = peer.send(recipient, text).state
            ref_updates = len(Path(reflog).read_bytes().splitlines())
            log.write(f"{state} {text} {ref_updates}\n")
            if number % SENDS_PER_TICK == 0:
                with suppress(ShareUnavailableError):
                    peer.tick()


if __name__ == "__main__":
    main(*sys.argv[1:])
