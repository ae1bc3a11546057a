"""A private SSH server for tests, listening on 127.0.0.1 only, and sshfs mounts of it."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

import psutil

from tests.drives.mounts import Mounts, require_program, require_root, run_command
from tests.support.polling import wait_until
from tests.support.processes import add_descendants
from tests.support.servers.ports import is_listening, reserve_port

SSHD_CONFIG = """
ListenAddress 127.0.0.1
Port {port}
HostKey {folder}/host
AuthorizedKeysFile {folder}/client.pub
PidFile {folder}/pid
UsePAM no
StrictModes no
PasswordAuthentication no
PermitRootLogin prohibit-password
Subsystem sftp internal-sftp
"""


@dataclass(frozen=True)
class SshServer:
    """A running SSH server and the client key that it accepts."""

    pid: int
    port: int
    key: Path
    known_hosts: Path

    def send_signal(self, signal_number: int) -> None:
        """Send a signal to the server and its connection processes."""
        for process in add_descendants([psutil.Process(self.pid)]):
            process.send_signal(signal_number)


def start_sshd(mounts: Mounts) -> SshServer:
    """Start an SSH server that gives the holder of a new key access to all files."""
    require_root()
    server = require_program("sshd", "openssh-server")
    keygen = require_program("ssh-keygen", "openssh-client")
    folder = mounts.make_folder("sshd")
    port = reserve_port()
    for name in ("host", "client"):
        run_command(keygen, "-q", "-t", "ed25519", "-N", "", "-f", folder / name)
    (folder / "config").write_text(SSHD_CONFIG.format(port=port, folder=folder))
    kind, key = (folder / "host.pub").read_text().split()[:2]
    (folder / "known_hosts").write_text(f"[127.0.0.1]:{port} {kind} {key}\n")
    os.makedirs("/run/sshd", mode=0o755, exist_ok=True)  # sshd requires this directory.
    process = mounts.start(server, "-D", "-e", "-f", folder / "config")
    wait_until(lambda: is_listening(port) or process.poll() is not None, "sshd")
    assert process.poll() is None, mounts.read_log_tail(process)
    return SshServer(process.pid, port, folder / "client", folder / "known_hosts")


def mount_sshfs(
    mounts: Mounts, server: SshServer, store: Path, mount_point: Path, cache_seconds: int = 20
) -> Path:
    """Mount a local directory through the SSH server. sshfs caches for 20 s by default."""
    return mounts.mount_fuse(
        mount_point,
        require_program("sshfs", "sshfs"),
        "-f",
        f"root@127.0.0.1:{store}",
        mount_point,
        "-p",
        server.port,
        "-o",
        f"IdentityFile={server.key}",
        "-o",
        f"UserKnownHostsFile={server.known_hosts}",
        "-o",
        "ssh_command=ssh -F /dev/null",
        "-o",
        "BatchMode=yes",
        "-o",
        f"dcache_timeout={cache_seconds}",
    )
