"""A backup of an agent with 1 GiB of files, compared with `tar | gzip`.

The variable BENCHMARK_BACKUP_MIB sets a smaller size. Half of the bytes are text, and half cannot
be compressed, like photos. The backup's time includes its start, scrypt and `fsync`.
"""

from __future__ import annotations

import os
import random
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks.measure import Target, Trial, compare, measure, print_verdict

ROUNDS = 3
SIZE_MIB = 1024
MAX_MEMORY_MIB = 200
BASELINE = "tar | gzip"
BACKUP = "peer backup"
TARGETS = (
    f"{BACKUP}: at most twice as long as {BASELINE}",
    f"peak memory: at most {MAX_MEMORY_MIB} MiB",
)
_TEXT_FILES_PER_MIB = 16


def run(rounds: int) -> None:
    """Print the times and the peak memory."""
    size_mib = int(os.environ.get("BENCHMARK_BACKUP_MIB", SIZE_MIB))
    peaks_mib = []
    with tempfile.TemporaryDirectory(prefix="soma-benchmark-") as folder:
        environment = os.environ | {"PEER_HOME": f"{folder}/home", "USER": "kay", "LOGNAME": "kay"}

        def run_peer(arguments: str) -> int:
            """Run a command, and return its peak memory in MiB."""
            command = [sys.executable, "-m", "peer", *arguments.split()]
            with subprocess.Popen(
                command, cwd=folder, env=environment, stdout=subprocess.DEVNULL
            ) as process:
                _, status, usage = os.wait4(process.pid, 0)
            if status:
                raise RuntimeError(f"`peer {arguments}` has failed")
            return usage.ru_maxrss >> (20 if sys.platform == "darwin" else 10)

        def back_up() -> None:
            peaks_mib.append(run_peer("backup team.backup --passphrase-file passphrase"))

        def archive() -> None:
            script = "tar -cf - home books | gzip > team.tar.gz"
            subprocess.run(["sh", "-c", script], cwd=folder, check=True)

        run_peer("init share --no-passphrase --every never")
        run_peer("agent add books books --run cat --yes")
        Path(folder, "passphrase").write_text("correct horse battery staple")
        _write_files(Path(folder, "books"), size_mib)
        trials: dict[str, Trial] = {
            BASELINE: lambda: measure(archive),
            BACKUP: lambda: measure(back_up),
        }
        compare(f"{size_mib} MiB", BASELINE, trials, [Target(BACKUP, at_most=2)], rounds)
    peak_mib = max(peaks_mib)
    bound = f"at most {MAX_MEMORY_MIB} MiB"
    print_verdict("peak memory", bound, f"{peak_mib} MiB", peak_mib <= MAX_MEMORY_MIB)


def _write_files(directory: Path, size_mib: int) -> None:
    """Write one large file of random bytes, and many small ones of words."""
    generator = random.Random(0)
    words = [generator.randbytes(4).hex()[:7] for _ in range(5_000)]
    with (directory / "photos.bin").open("wb") as photos:
        for number in range(size_mib // 2):
            photos.write(generator.randbytes(1 << 20))
            (notes := directory / f"notes-{number}").mkdir()
            for index in range(_TEXT_FILES_PER_MIB):
                chosen = generator.choices(words, k=(1 << 17) // _TEXT_FILES_PER_MIB)
                (notes / f"{index}.md").write_text(" ".join(chosen) + "\n")
