"""One tick over an inbox backlog of 100,000 single-message pages."""

from __future__ import annotations

import os
import resource
import subprocess
import sys
from functools import partial
from hashlib import sha256

import orjson

from benchmarks.measure import format_seconds, measure, print_verdict
from benchmarks.network import find_tmpfs, make_notes, temporary_network
from peer.home.clock import SystemEntropy
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from peer.service.tick.phases import run_tick
from soma_protocol import canonical
from soma_protocol.messages import ItemHead, build_item
from soma_protocol.page import PageHeader, build_page
from soma_protocol.signing import verify_signature
from soma_registry import layout
from soma_registry.layout import PageName

ROUNDS = 1
PAGES = 100_000
MIN_MESSAGES_PER_SECOND = 1_500
MAX_MEMORY_MIB = 200  # For the whole process.
TARGETS = (
    (f"one tick receives {PAGES:,} pages at {MIN_MESSAGES_PER_SECOND:,} or more per second"),
    f"the process uses at most {MAX_MEMORY_MIB} MiB",
)


def run(rounds: int) -> None:
    """Print the speed and peak memory of each round, compared with a minimal reader."""
    if (tmpfs := find_tmpfs()) is None:
        print("  skipped: no memory-backed file system")
        return
    print(f"\nA tick over {PAGES:,} single-message pages of 1 KiB ({rounds} rounds)\n")
    speeds = []
    peaks = []
    for _ in range(rounds):
        with temporary_network(("core", "librarian"), parent=tmpfs) as network:
            inbox = os.path.join(network.share, layout.inbox_folder("librarian"))
            write_pages(network.peers["core"], network.peers["librarian"].address, inbox, PAGES)
            baseline_seconds = measure(partial(read_and_verify, network.peers["librarian"], inbox))
            result = _tick_in_subprocess(network.home)
        speeds.append(PAGES / result["seconds"])
        peaks.append(result["peak_mib"])
        seconds = result["seconds"]
        print(
            f"  ours {format_seconds(seconds)}, {speeds[-1]:,.0f} messages/s, {peaks[-1]:.0f} MiB;"
            f"  baseline (read, decrypt, parse, verify) {format_seconds(baseline_seconds)}:"
            f" {seconds / baseline_seconds:.2f} ×"
        )
    print()
    speed = sorted(speeds)[len(speeds) // 2]
    peak = max(peaks)
    print_verdict(
        "messages per second",
        f"at least {MIN_MESSAGES_PER_SECOND:,}",
        f"{speed:,.0f}",
        speed >= MIN_MESSAGES_PER_SECOND,
    )
    print_verdict("MiB", f"at most {MAX_MEMORY_MIB}", f"{peak:.0f}", peak <= MAX_MEMORY_MIB)


def write_pages(author: LocalPeer, recipient: str, inbox: str, count: int) -> None:
    """Write valid single-message pages directly into an inbox, bypassing the send window."""
    entropy = SystemEntropy()
    prev = None
    epoch = author.home.state.epoch
    for seq, body in enumerate(make_notes(count), start=1):
        salt = canonical.encode_base32(entropy.random_bytes(16))
        item = build_item(ItemHead(author=author.address, kind="note", salt=salt, at=seq), body)
        header = PageHeader(
            network=author.identity.network,
            author=author.address,
            key=author.signer.key,
            epoch=epoch,
            audience=recipient,
            seq=seq,
            prev=prev,
            at=seq,
        )
        prev, data = build_page(header, [item.data], author.signer)
        name = layout.inbox_file_name(PageName(author.name, epoch[:8], seq))
        with open(os.path.join(inbox, name), "wb") as file:
            path = f"{layout.inbox_folder(author.short_name(recipient))}/{name}"
            file.write(author.share.encode(path, data))


def read_and_verify(recipient: LocalPeer, inbox: str) -> None:
    """Read, decrypt, parse and verify each page without storing it, as a baseline."""
    for name in sorted(os.listdir(inbox)):
        with open(os.path.join(inbox, name), "rb") as file:
            path = f"{layout.inbox_folder(recipient.name)}/{name}"
            value = orjson.loads(recipient.share.decode(path, file.read()))
        body = orjson.dumps(value["signed"], option=orjson.OPT_SORT_KEYS)
        [signature] = value["signatures"]
        key = canonical.decode_base64(signature["key"], 32)
        sig = canonical.decode_base64(signature["sig"], 64)
        message = b"DSSEv1 11 soma/page/1 %d %b" % (len(body), body)
        if not verify_signature(key, message, sig):
            raise RuntimeError(f"{name} does not verify")
        sha256(orjson.dumps(value["items"][0], option=orjson.OPT_SORT_KEYS)).digest()


def _tick_in_subprocess(home: str) -> dict[str, float]:
    """Run the recipient's tick in a new process, so that its peak memory can be measured."""
    process = subprocess.run(
        [sys.executable, "-m", "benchmarks.backlog", home], check=True, stdout=subprocess.PIPE
    )
    result: dict[str, float] = orjson.loads(process.stdout)
    return result


def main(home: str) -> None:
    """Run one tick and print its duration and peak memory as JSON."""
    recipient = open_peer(*select_identity(home, "peers", "librarian", None))
    reports = []
    seconds = measure(lambda: reports.append(run_tick(recipient)))
    if (reports[0].received, reports[0].processed) != (PAGES, PAGES):
        raise RuntimeError(
            f"{reports[0].received} received, {reports[0].processed} processed, not {PAGES}"
        )
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    sys.stdout.buffer.write(orjson.dumps({"seconds": seconds, "peak_mib": peak}))


if __name__ == "__main__":
    main(sys.argv[1])
