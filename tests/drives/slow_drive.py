"""A model of a network drive, which counts its operations and can delay each of them.

A `SlowDrive` is one machine's mount of a local folder. Two of them on the same folder are two
machines, each with its own cache. The drive charges for what an SMB or NFS client asks its server:

- Names and attributes are cached for a second, and come with each listing.
- Contents and missing names are not cached.
- Closing anything is free, and so is opening or syncing a directory.

An operation takes effect at once, and only its reply is delayed, so any number of them overlap. The
type of the mount is that of sshfs, by which programs recognise a network drive.

The module needs Linux, root and /dev/fuse, but no FUSE library: it speaks the kernel's protocol,
whose structures are in <linux/fuse.h>. Threads of the mounting process serve the drive.
"""

from __future__ import annotations

import ctypes
import errno
import itertools
import os
import resource
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path
from queue import SimpleQueue
from typing import NamedTuple

from tests.support.polling import pause

DELAY_S = 0.02
CACHE_S = 1
_DEVICE = "/dev/fuse"
_ROOT_NODE = 1
_PROTOCOL_VERSION = (7, 31)
_MAX_TRANSFER_BYTES = 1 << 17
_MAX_BACKGROUND_REQUESTS = 1024
_BLOCK_BYTES = 4096

# From <sys/mount.h>.
_MS_NOSUID = 2
_MS_NODEV = 4
_MS_REC = 1 << 14
_MS_PRIVATE = 1 << 18
_MNT_FORCE = 1
_MNT_DETACH = 2

# From <linux/fuse.h>.
_ASYNC_READ = 1
_BIG_WRITES = 1 << 5
_DO_READDIRPLUS = 1 << 13
_PARALLEL_DIROPS = 1 << 18
_FATTR_MODE = 1
_FATTR_SIZE = 8
_REQUEST_HEADER = struct.Struct("4xIQQ16x")  # The opcode, the request's ID and the node.
_REPLY_HEADER = struct.Struct("IiQ")  # The length, the negated errno and the request's ID.
_TRANSFER = struct.Struct("QQI20x")  # The handle, the offset and the size.
_HANDLE = struct.Struct("Q8x")
_LISTED_ENTRY_BYTES = 160  # Without the name, but with its greatest padding.


class _Opcode(IntEnum):
    """The requests that the drive serves. The kernel does without the others."""

    LOOKUP = 1
    FORGET = 2
    GETATTR = 3
    SETATTR = 4
    READLINK = 5
    MKDIR = 9
    UNLINK = 10
    RMDIR = 11
    RENAME = 12
    OPEN = 14
    READ = 15
    WRITE = 16
    STATFS = 17
    RELEASE = 18
    FSYNC = 20
    INIT = 26
    OPENDIR = 27
    RELEASEDIR = 29
    CREATE = 35
    INTERRUPT = 36
    BATCH_FORGET = 42
    READDIRPLUS = 44


_WITHOUT_REPLY = {_Opcode.FORGET, _Opcode.BATCH_FORGET, _Opcode.INTERRUPT}
_FREE = {_Opcode.INIT, _Opcode.RELEASE, _Opcode.OPENDIR, _Opcode.RELEASEDIR}
_CHANGES = {_Opcode.CREATE, _Opcode.RENAME, _Opcode.UNLINK, _Opcode.MKDIR}


class _Request(NamedTuple):
    opcode: int
    id: int
    node: int
    body: bytes


@dataclass
class _Node:
    """A file or directory that the kernel knows by its inode number."""

    descriptor: int
    references: int = 0
    attributes_sent_at: float = 0


class _FileServer:
    """Applies requests to a local folder. Each public handler is named after its opcode."""

    def __init__(self, folder: Path) -> None:
        self.nodes = {_ROOT_NODE: _Node(os.open(folder, os.O_PATH), references=1)}
        self._open_files: set[int] = set()
        self._listings: dict[int, list[bytes]] = {}
        self._directory_handles = itertools.count(1)

    def close(self) -> None:
        """Close the descriptors that the kernel has not released."""
        for descriptor in (*self._open_files, *(node.descriptor for node in self.nodes.values())):
            os.close(descriptor)

    def apply(self, request: _Request) -> tuple[int, bytes]:
        """Return the errno of a request, which is 0 on success, and the body of its reply."""
        if request.opcode not in _Opcode:
            return errno.ENOSYS, b""
        name = _Opcode(request.opcode).name.lower()
        handler: Callable[[int, bytes], bytes | None] = getattr(self, name)
        try:
            return 0, handler(request.node, request.body) or b""
        except OSError as error:
            return error.errno or errno.EIO, b""

    def _locate(self, node: int) -> bytes:
        """Return a path of a node that stays valid if the node is renamed or deleted."""
        return b"/proc/self/fd/%d" % self.nodes[node].descriptor

    def _locate_child(self, node: int, name: bytes) -> bytes:
        return self._locate(node) + b"/" + name.partition(b"\0")[0]

    def _register_child(self, parent: int, name: bytes) -> int:
        """Return the node of a directory's entry, and count the kernel's new reference to it."""
        descriptor = os.open(self._locate_child(parent, name), os.O_PATH | os.O_NOFOLLOW)
        child = os.fstat(descriptor).st_ino
        if child in self.nodes:
            os.close(descriptor)
        else:
            self.nodes[child] = _Node(descriptor)
        self.nodes[child].references += 1
        self.nodes[child].attributes_sent_at = time.monotonic()
        return child

    def _drop_references(self, node: int, count: int) -> None:
        self.nodes[node].references -= count
        if node != _ROOT_NODE and not self.nodes[node].references:
            os.close(self.nodes.pop(node).descriptor)

    def _open_file(self, path: bytes, flags: int, mode: int = 0) -> bytes:
        handle = os.open(path, flags, mode)
        self._open_files.add(handle)
        return _HANDLE.pack(handle)

    def _pack_attributes(self, node: int) -> bytes:
        status = os.fstat(self.nodes[node].descriptor)
        times_ns = (status.st_atime_ns, status.st_mtime_ns, status.st_ctime_ns)
        return struct.pack(
            "6Q7I4xI4x",
            status.st_ino,
            status.st_size,
            status.st_blocks,
            *(time_ns // 10**9 for time_ns in times_ns),
            *(time_ns % 10**9 for time_ns in times_ns),
            status.st_mode,
            status.st_nlink,
            status.st_uid,
            status.st_gid,
            _BLOCK_BYTES,
        )

    def _pack_entry(self, node: int) -> bytes:
        return struct.pack("Q8xQQ8x", node, CACHE_S, CACHE_S) + self._pack_attributes(node)

    def _pack_listed_entry(self, parent: int, name: bytes, position: int) -> bytes:
        child = self._register_child(parent, name)
        file_type = os.fstat(self.nodes[child].descriptor).st_mode >> 12
        header = struct.pack("QQII", child, position, len(name), file_type)
        return self._pack_entry(child) + header + name + bytes(-len(name) % 8)

    def init(self, node: int, body: bytes) -> bytes:
        return struct.pack(
            "4I2H2I36x",
            *_PROTOCOL_VERSION,
            _MAX_TRANSFER_BYTES,  # For reading ahead.
            _ASYNC_READ | _BIG_WRITES | _DO_READDIRPLUS | _PARALLEL_DIROPS,
            _MAX_BACKGROUND_REQUESTS,
            _MAX_BACKGROUND_REQUESTS,  # The threshold of congestion.
            _MAX_TRANSFER_BYTES,  # For writing.
            1,  # The resolution of timestamps, in nanoseconds.
        )

    def interrupt(self, node: int, body: bytes) -> None:
        """Do nothing, because the interrupted request has already taken effect."""

    def lookup(self, node: int, name: bytes) -> bytes:
        return self._pack_entry(self._register_child(node, name))

    def forget(self, node: int, body: bytes) -> None:
        self._drop_references(node, *struct.unpack("Q", body))

    def batch_forget(self, node: int, body: bytes) -> None:
        for forgotten_node, count in struct.iter_unpack("QQ", body[8:]):
            self._drop_references(forgotten_node, count)

    def getattr(self, node: int, body: bytes) -> bytes:
        return struct.pack("Q8x", CACHE_S) + self._pack_attributes(node)

    def setattr(self, node: int, body: bytes) -> bytes:
        fields, size, mode = struct.unpack_from("I12xQ44xI", body)
        if fields & _FATTR_MODE:
            os.chmod(self._locate(node), mode & 0o7777)
        if fields & _FATTR_SIZE:
            os.truncate(self._locate(node), size)
        return self.getattr(node, body)

    def readlink(self, node: int, body: bytes) -> bytes:
        return os.readlink(b"", dir_fd=self.nodes[node].descriptor)

    def statfs(self, node: int, body: bytes) -> bytes:
        status = os.statvfs(self._locate(node))
        blocks = (status.f_blocks, status.f_bfree, status.f_bavail)
        files = (status.f_files, status.f_ffree)
        sizes = (status.f_bsize, status.f_namemax, status.f_frsize)
        return struct.pack("5Q3I28x", *blocks, *files, *sizes)

    def mkdir(self, node: int, body: bytes) -> bytes:
        [mode] = struct.unpack_from("I", body)
        name = body[8:]
        os.mkdir(self._locate_child(node, name), mode)
        return self.lookup(node, name)

    def rmdir(self, node: int, name: bytes) -> None:
        os.rmdir(self._locate_child(node, name))

    def unlink(self, node: int, name: bytes) -> None:
        os.unlink(self._locate_child(node, name))

    def rename(self, node: int, body: bytes) -> None:
        [new_parent] = struct.unpack_from("Q", body)
        old_name, new_name, _ = body[8:].split(b"\0")
        os.rename(self._locate_child(node, old_name), self._locate_child(new_parent, new_name))

    def create(self, node: int, body: bytes) -> bytes:
        flags, mode = struct.unpack_from("II", body)
        name = body[16:]
        handle = self._open_file(self._locate_child(node, name), flags, mode)
        return self.lookup(node, name) + handle

    def open(self, node: int, body: bytes) -> bytes:
        [flags] = struct.unpack_from("I", body)
        return self._open_file(self._locate(node), flags & os.O_ACCMODE)

    def read(self, node: int, body: bytes) -> bytes:
        handle, offset, size = _TRANSFER.unpack_from(body)
        return os.pread(handle, size, offset)

    def write(self, node: int, body: bytes) -> bytes:
        handle, offset, _ = _TRANSFER.unpack_from(body)
        return struct.pack("I4x", os.pwrite(handle, body[_TRANSFER.size :], offset))

    def fsync(self, node: int, body: bytes) -> None:
        """Do nothing, so that the local disk adds no time to the round trip."""

    def release(self, node: int, body: bytes) -> None:
        [handle] = _HANDLE.unpack_from(body)
        self._open_files.remove(handle)
        os.close(handle)

    def opendir(self, node: int, body: bytes) -> bytes:
        return _HANDLE.pack(next(self._directory_handles))

    def readdirplus(self, node: int, body: bytes) -> bytes:
        handle, offset, size = _TRANSFER.unpack_from(body)
        if offset == 0:
            self._listings[handle] = os.listdir(self._locate(node))
        entries = b""
        for position, name in enumerate(self._listings[handle][offset:], offset + 1):
            if len(entries) + _LISTED_ENTRY_BYTES + len(name) > size:
                break
            with suppress(FileNotFoundError):  # It was deleted after the listing began.
                entries += self._pack_listed_entry(node, name, position)
        return entries

    def releasedir(self, node: int, body: bytes) -> None:
        [handle] = _HANDLE.unpack_from(body)
        self._listings.pop(handle, None)


class SlowDrive:
    """The connection to one mount, which `mount_slow_drive` creates.

    Attributes:
        delay_s: The time that each charged operation takes. It may be changed at any time.
        operations: The number of charged operations so far.
        changed_at: The monotonic time at which a name was last created, renamed or unlinked.
    """

    def __init__(self, device: int, server: _FileServer) -> None:
        self.delay_s = 0.0
        self.operations = 0
        self.changed_at = 0.0
        self._device = device
        self._server = server
        self._delayed_replies: SimpleQueue[tuple[float, bytes] | None] = SimpleQueue()

    def serve(self) -> None:
        """Answer the kernel's requests until the drive is unmounted."""
        sender = threading.Thread(target=self._send_delayed_replies, daemon=True)
        sender.start()
        for request in self._read_requests():
            self._answer(request)
        self._delayed_replies.put(None)
        sender.join()

    def _read_requests(self) -> Iterator[_Request]:
        while True:
            try:
                data = os.read(self._device, 2 * _MAX_TRANSFER_BYTES)
            except FileNotFoundError:  # The request was interrupted.
                continue
            except OSError:  # The drive was unmounted.
                return
            opcode, request_id, node = _REQUEST_HEADER.unpack_from(data)
            yield _Request(opcode, request_id, node, data[_REQUEST_HEADER.size :])

    def _answer(self, request: _Request) -> None:
        now = time.monotonic()
        error, body = self._server.apply(request)
        if request.opcode in _WITHOUT_REPLY:
            return
        reply = _REPLY_HEADER.pack(_REPLY_HEADER.size + len(body), -error, request.id) + body
        if self._is_free(request, now):
            self._send(reply)
            return
        self.operations += 1
        # Every reply of a real server carries attributes.
        self._server.nodes[request.node].attributes_sent_at = now
        if request.opcode in _CHANGES:
            self.changed_at = now
        if self.delay_s:
            self._delayed_replies.put((now + self.delay_s, reply))
        else:
            self._send(reply)

    def _is_free(self, request: _Request, now: float) -> bool:
        """Return whether a real client would answer a request without asking its server."""
        if request.opcode == _Opcode.READDIRPLUS:
            _, offset, _ = _TRANSFER.unpack_from(request.body)
            return bool(offset)  # The first reply of a server has the whole listing.
        if request.opcode == _Opcode.GETATTR:
            return now - self._server.nodes[request.node].attributes_sent_at < CACHE_S
        return request.opcode in _FREE or request.opcode not in _Opcode

    def _send_delayed_replies(self) -> None:
        for due_at, reply in iter(self._delayed_replies.get, None):
            pause(max(due_at - time.monotonic(), 0), "the delay is the purpose of this drive")
            self._send(reply)

    def _send(self, reply: bytes) -> None:
        with suppress(OSError):  # The request was aborted, or the drive was unmounted.
            os.write(self._device, reply)


@contextmanager
def mount_slow_drive(folder: Path, mount_point: Path) -> Iterator[SlowDrive]:
    """Mount a folder on an existing directory, without a delay, and unmount it even if it is busy.

    Raises:
        PermissionError: This process may not mount file systems.
    """
    with ExitStack() as undo:
        # The server keeps a descriptor for every file in the kernel's cache.
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
        undo.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        device = os.open(_DEVICE, os.O_RDWR)
        undo.callback(os.close, device)
        server = _FileServer(folder)
        undo.callback(server.close)
        target = bytes(mount_point)
        options = b"fd=%d,rootmode=40000,user_id=0,group_id=0,allow_other" % device
        _call_libc("mount", b"slow", target, b"fuse.sshfs", _MS_NOSUID | _MS_NODEV, options)
        drive = SlowDrive(device, server)
        thread = threading.Thread(target=drive.serve, daemon=True)
        thread.start()
        try:
            yield drive
        finally:
            _call_libc("umount2", target, _MNT_FORCE | _MNT_DETACH)
            thread.join()


def enter_private_mount_namespace() -> None:
    """Make later mounts end with this process and its children, even if they are killed.

    This lasts as long as the process, so a test must not call it.

    Raises:
        OSError: The process is not root, or cannot use /dev/fuse.
    """
    os.close(os.open(_DEVICE, os.O_RDWR))
    os.unshare(os.CLONE_NEWNS)
    _call_libc("mount", None, b"/", None, _MS_REC | _MS_PRIVATE, None)


def _call_libc(name: str, *arguments: bytes | int | None) -> None:
    function = getattr(ctypes.CDLL(None, use_errno=True), name)
    if function(*arguments) != 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{name}: {os.strerror(code)}")
