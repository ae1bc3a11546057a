"""A tick over 100,000 one-message pages that a tool put into an inbox, past the sending window."""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial
from hashlib import sha256

import orjson

from benchmarks.measure import shown, timed, verdict
from benchmarks.network import memory, messages, network
from peer.core.clock import SystemEntropy
from peer.core.context import Context, open_peer
from peer.storage.paths import select_identity
from peer.tick.phases import run_tick
from soma_protocol import canonical
from soma_protocol.messages import ItemHead, build_item
from soma_protocol.page import PageHeader, build_page
from soma_protocol.signing import verify_signature
from soma_registry import layout
from soma_registry.layout import PageName

ROUNDS = 1
PAGES = 100_000
SPEED_MIN = 1_500  # messages a second
MEMORY_MAX = 200  # MiB, the whole process
TARGETS = (
    f"one tick takes in {PAGES:,} one-message pages at {SPEED_MIN:,} messages a second or faster",
    f"and its process needs at most {MEMORY_MAX} MiB",
)


def run(rounds: int) -> None:
    """Print speed and memory of each round, a process of its own, beside the floor."""
    if (place := memory()) is None:
        print("  skipped: no memory-backed disk here")
        return
    print(f"\nA tick over {PAGES:,} waiting one-message pages of 1 KiB ({rounds} rounds)\n")
    speeds = []
    peaks = []
    for _ in range(rounds):
        with network(("core", "librarian"), within=place) as made:
            box = os.path.join(made.share, layout.inbox_folder("librarian"))
            put_pages(made.peers["core"], made.peers["librarian"].address, box, PAGES)
            floor = timed(partial(read_and_verify, box))
            done = _in_a_process(made.home)
        speeds.append(PAGES / done["seconds"])
        peaks.append(done["peak_mib"])
        print(
            f"  ours {shown(done['seconds'])}, {speeds[-1]:,.0f} messages/s, {peaks[-1]:.0f} MiB;"
            f"  floor (list, read, parse, verify) {shown(floor)}: {done['seconds'] / floor:.2f} ×"
        )
    print()
    speed = sorted(speeds)[len(speeds) // 2]
    peak = max(peaks)
    verdict("messages a second", f"at least {SPEED_MIN:,}", f"{speed:,.0f}", speed >= SPEED_MIN)
    verdict("MiB", f"at most {MEMORY_MAX}", f"{peak:.0f}", peak <= MEMORY_MAX)


def put_pages(author: Context, reader: str, box: str, count: int) -> None:
    """Genuine pages of one message each, as a tool writes them that knows no sending window."""
    entropy = SystemEntropy()
    prev = None
    epoch = author.home.state.epoch
    for seq, body in enumerate(messages(count), start=1):
        salt = canonical.encode_base32(entropy.random_bytes(16))
        item = build_item(ItemHead(author=author.address, kind="note", salt=salt, at=seq), body)
        header = PageHeader(
            network=author.identity.network,
            author=author.address,
            key=author.signer.key,
            epoch=epoch,
            audience=reader,
            seq=seq,
            prev=prev,
            at=seq,
        )
        prev, data = build_page(header, [item.data], author.signer)
        name = layout.inbox_file_name(PageName(author.name, epoch[:8], seq))
        with open(os.path.join(box, name), "wb") as file:
            file.write(data)


def read_and_verify(box: str) -> None:
    """The least that a reader of signed files must do, and keep nothing of it."""
    for name in sorted(os.listdir(box)):
        with open(os.path.join(box, name), "rb") as file:
            value = orjson.loads(file.read())
        body = orjson.dumps(value["signed"], option=orjson.OPT_SORT_KEYS)
        [signature] = value["signatures"]
        key = canonical.decode_base64(signature["key"], 32)
        sig = canonical.decode_base64(signature["sig"], 64)
        message = b"DSSEv1 11 soma/page/1 %d %b" % (len(body), body)
        if not verify_signature(key, message, sig):
            raise RuntimeError(f"{name} does not verify")
        sha256(orjson.dumps(value["items"][0], option=orjson.OPT_SORT_KEYS)).digest()


def _in_a_process(home: str) -> dict[str, float]:
    """One tick of the reader in a fresh process, whose peak is its own."""
    told = subprocess.run(
        [sys.executable, "-m", "benchmarks.waiting", home], check=True, stdout=subprocess.PIPE
    )
    answer: dict[str, float] = orjson.loads(told.stdout)
    return answer


def main(home: str) -> None:
    """The reader's process: one tick, and what it needed."""
    import resource

    reader = open_peer(*select_identity(home, "peers", "librarian", None))
    found = []
    seconds = timed(lambda: found.append(run_tick(reader)))
    if (found[0].received, found[0].processed) != (PAGES, PAGES):
        raise RuntimeError(
            f"{found[0].received} received, {found[0].processed} processed, not {PAGES}"
        )
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    sys.stdout.buffer.write(orjson.dumps({"seconds": seconds, "peak_mib": peak}))


if __name__ == "__main__":
    main(sys.argv[1])
