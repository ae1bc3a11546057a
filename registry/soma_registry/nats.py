"""The adapter for NATS JetStream: a subject is a file, of which it keeps the newest record.

`peers/ada/card.json` of the stream `lab` is the subject `lab.peers.ada.card%2Ejson`. A plain record
is a file; one with a header `Soma` is something else: a `folder`, a file in `parts`, or what nobody
can read. Parts are named by their hashes and stand below their file; the record that lists them is
written last, so a reader sees one whole content.

Where it bends a rule of the port, that stands beside the rule in `registry/soma_registry/interface.py`.
"""

from __future__ import annotations

import base64
import binascii
import json
import re
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from hashlib import sha256
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

from soma_protocol.errors import (
    MissingError,
    OversizedError,
    ShareError,
    ShareFullError,
    ShareUnavailableError,
    SpecialFileError,
)
from soma_registry.interface import (
    Entry,
    Rank,
    check_entry_name,
    check_folder,
    check_path,
    content_digest,
    is_listed,
    select_names,
    split_path,
)
from soma_registry.nats_connection import NatsRequest, get_connection

MAX_INLINE_BYTES = 65_536  # larger files are in parts
PART_BYTES = 524_288  # servers take 1 MiB unless they are told otherwise
MAX_CONCURRENT_READS = 64  # files that are read together
_MAX_READ_ATTEMPTS = 5
_SIZE_HEADER = struct.Struct(">Q")  # of a record that lists parts: bytes in all
_PART_HASH_BYTES = 16
_KIND_HEADER = re.compile(rb"\r\nSoma: *([^\r]*)")

_NO_MESSAGE_CODE = 10037
_NO_STREAM_CODE = 10059
_TOO_FEW_SERVERS_CODES = (10005, 10074)  # servers for three copies
_STREAM_FULL_CODES = (10023, 10047, 10077, 10122)  # resources, storage, bytes or messages exceeded


class _Node(NamedTuple):
    """What stands at a path; `size` is None where it is no file."""

    kind: str
    data: bytes
    size: int | None
    parts: tuple[str, ...] = ()


@contextmanager
def _rejecting_malformed_responses() -> Iterator[None]:
    """Whoever may listen to a subject can answer in place of the servers, with anything."""
    try:
        yield
    except (AttributeError, KeyError, TypeError, binascii.Error) as error:
        raise ShareUnavailableError(
            "an answer is none of a NATS server; its administrator can see who else listens"
        ) from error


class NatsShare:
    """A shared folder that is a stream, which must exist (`create` makes one)."""

    def __init__(self, url: str) -> None:
        self._connection = get_connection(url)
        self.stream = self._connection.stream

    @classmethod
    def create(cls, url: str) -> NatsShare:
        """Make the stream, if need be, on three servers where there are as many."""
        share = cls(url)
        config = {
            "name": share.stream,
            "subjects": [f"{share.stream}.>"],
            "storage": "file",
            "retention": "limits",
            "max_msgs_per_subject": 1,
            "discard": "new",
        }
        if (
            _error_code(share._call_stream_api("INFO", {})) == _NO_STREAM_CODE
        ):  # else it stays as its administrator likes
            answer = share._call_stream_api("CREATE", {**config, "num_replicas": 3})
            _check_response(
                share._call_stream_api("CREATE", config)
                if _error_code(answer) in _TOO_FEW_SERVERS_CODES
                else answer
            )
        return share

    def info(self) -> dict[str, Any]:
        """How the stream is set up, in the words of the servers; `servers`: (host, port)."""
        return _check_response(self._call_stream_api("INFO", {})) | {
            "servers": self._connection.servers
        }

    def read(self, path: str, bytes_max: int) -> bytes:
        """See `Share.read`."""
        return self._read_content(path, self._fetch_node(path), bytes_max)

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """See `Share.read_part`."""
        return self._read_node_range(path, self._fetch_node(path), offset, bytes_max)

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """See `Share.read_many`."""
        before = [None] * len(paths) if known is None else known
        asked = list(zip(paths, before, strict=True))
        subjects = list(map(self._file_subject, paths))
        results: list[bytes | ShareError | None] = []
        try:
            nodes = list(self._fetch_nodes(subjects))
        except ShareError as error:
            return [error] * len(paths)
        for (path, old), node in zip(asked, nodes, strict=True):
            try:
                data = self._read_content(path, node or self._raise_missing(path), bytes_max)
            except ShareError as error:
                results.append(error)
            else:
                results.append(data if old is None or old != content_digest(data) else None)
        return results

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """See `Share.entries`."""
        names = self.list_names(folder, names_max, rank)
        above = self._folder_subject(folder)
        nodes = self._fetch_nodes(build_subject(above, [name]) for name in names)
        return [Entry(name, node.size) for name, node in zip(names, nodes, strict=True) if node]

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """See `Share.names`."""
        return select_names(self._list_tokens(folder), names_max, rank, is_listed)

    def write(self, path: str, data: bytes) -> None:
        """See `Share.place`."""
        self.write_chunks(path, [data])

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """See `Share.place_file`."""
        subject = self._file_subject(path)
        old = self._fetch_replaced_parts(path)
        size = 0
        written = list[str]()
        whole = b""
        try:
            for part in _rechunk_parts(parts):
                if len(part) <= MAX_INLINE_BYTES and not written:
                    whole = part
                    break
                written.append(sha256(part).hexdigest()[: 2 * _PART_HASH_BYTES])
                self._publish(f"{subject}.{written[-1]}", part)
                size += len(part)
            record = _SIZE_HEADER.pack(size) + bytes.fromhex("".join(written)) if written else whole
            self._publish(subject, record, "parts" if written else "")
        except BaseException:
            with suppress(ShareError):  # what the caller must hear of is the first failure
                needed = (
                    self._fetch_replaced_parts(path) if written else ()
                )  # only the answer may be lost
                self._purge(f"{subject}.{one}" for one in {*written} - {*needed})
            raise
        self._purge(f"{subject}.{one}" for one in {*old} - {*written})

    def remove(self, path: str) -> None:
        """See `Share.remove`."""
        subject = self._file_subject(path)
        node = self._fetch_node(path)
        self._purge([f"{subject}.>", subject] if node.kind else [subject])

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """See `Share.clear`."""
        above = self._folder_subject(folder)
        for name in names:
            check_entry_name(name)
        there = self._list_tokens(folder)
        gone = [f"{above}.{there[name]}" for name in dict.fromkeys(names) if name in there]
        self._purge(subject + end for subject in gone for end in (".>", ""))
        return len(gone)

    def make_folder(self, path: str, shared: bool = False) -> None:
        """See `Share.make_folder`."""
        names = check_path(path)
        above = ["/".join(names[: depth + 1]) for depth in range(len(names))]
        for folder, node in zip(
            above, list(self._fetch_nodes(map(self._file_subject, above))), strict=True
        ):
            if node is None:
                self._publish(self._file_subject(folder), b"", "folder")
            elif node.kind != "folder":
                raise _not_a_folder_error(path)

    def _file_subject(self, path: str) -> str:
        return build_subject(self.stream, split_path(path))

    def _folder_subject(self, path: str) -> str:
        return build_subject(self.stream, check_folder(path))

    def _fetch_node(self, path: str) -> _Node:
        [node] = self._fetch_nodes([self._file_subject(path)])
        return node or self._raise_missing(path)

    def _raise_missing(self, path: str) -> _Node:
        """Why nothing stands at a path: a name is missing, or one on the way is no folder."""
        names = split_path(path)
        above = [self._file_subject("/".join(names[:depth])) for depth in range(1, len(names))]
        for node in self._fetch_nodes(above):
            if node is None:
                break
            if node.kind != "folder":
                raise _not_a_folder_error(path)
        raise MissingError(f"{path}: no such name; it may appear later")

    def _fetch_replaced_parts(self, path: str) -> tuple[str, ...]:
        """The parts of the file that is about to be replaced, once it is clear that it can be."""
        folder = path.rpartition("/")[0]
        nodes = list(self._fetch_nodes([self._file_subject(path), self._folder_subject(folder)]))
        if folder and (nodes[1] is None or nodes[1].kind != "folder"):
            self._raise_missing(path)
        if nodes[0] is not None and nodes[0].kind == "folder":
            raise SpecialFileError(f"{path}: a folder stands there; its owner can remove it")
        return nodes[0].parts if nodes[0] else ()

    def _read_content(self, path: str, node: _Node, bytes_max: int) -> bytes:
        if node.size is not None and node.size > bytes_max:
            raise OversizedError(f"{path}: more than {bytes_max} bytes; ignored until replaced")
        return self._read_node_range(path, node, 0, bytes_max)

    def _read_node_range(self, path: str, node: _Node, offset: int, bytes_max: int) -> bytes:
        for _ in range(_MAX_READ_ATTEMPTS):
            if node.size is None:
                raise SpecialFileError(f"{path}: not a regular file; its owner can remove it")
            if not node.parts:
                return node.data[offset : offset + bytes_max]
            first = offset // PART_BYTES
            last = -(-min(offset + bytes_max, node.size) // PART_BYTES)
            subject = self._file_subject(path)
            found = list(self._fetch_nodes(f"{subject}.{one}" for one in node.parts[first:last]))
            data = b"".join(part.data for part in found if part)
            if None not in found:
                return data[offset - first * PART_BYTES :][:bytes_max]
            node = self._fetch_node(path)  # replaced meanwhile
        raise SpecialFileError(f"{path}: parts of it are missing; its owner can replace it")

    def _fetch_nodes(self, subjects: Iterable[str]) -> Iterator[_Node | None]:
        """What stands at each subject, in order; few of them are in memory at a time."""
        rest = list(subjects)
        while rest:
            some = rest[:MAX_CONCURRENT_READS]
            rest = rest[MAX_CONCURRENT_READS:]
            get = f"$JS.API.STREAM.MSG.GET.{self.stream}"
            asks = [
                NatsRequest(get, json.dumps({"last_by_subj": subject}).encode()) for subject in some
            ]
            answers = self._connection.request_all(asks)
            with _rejecting_malformed_responses():
                yield from map(_parse_node, answers)

    @_rejecting_malformed_responses()
    def _list_tokens(self, folder: str) -> dict[str, str]:
        """Every name in a folder, with what it is called in a subject."""
        above = self._folder_subject(folder)
        if folder and self._fetch_node(folder).kind != "folder":
            raise _not_a_folder_error(folder)
        found = dict[str, str]()
        count = 0
        total = 1
        while count < total:
            asked = {"subjects_filter": f"{above}.*", "offset": count}
            info = _check_response(self._call_stream_api("INFO", asked))
            subjects = info["state"].get("subjects") or {}
            tokens = [subject[len(above) + 1 :] for subject in subjects]
            found.update(
                (_decode_token(token), token) for token in tokens if token not in ("*", ">")
            )
            count = count + len(tokens)
            total = info.get("total", 0) if tokens else 0
        return found

    def _publish(self, subject: str, data: bytes, kind: str = "") -> None:
        _check_response(*self._connection.request_all([NatsRequest(subject, data, kind)]))

    def _purge(self, subjects: Iterable[str]) -> None:
        purge = f"$JS.API.STREAM.PURGE.{self.stream}"
        asks = [
            NatsRequest(purge, json.dumps({"filter": subject}).encode()) for subject in subjects
        ]
        for answer in self._connection.request_all(asks):
            _check_response(answer)

    def _call_stream_api(self, operation: str, arguments: dict[str, Any]) -> dict[str, Any]:
        ask = NatsRequest(
            f"$JS.API.STREAM.{operation}.{self.stream}", json.dumps(arguments).encode()
        )
        return self._connection.request_all([ask])[0]


class StreamWatcher:
    """The servers' own word that something was written, for whoever waits for it."""

    def __init__(self, url: str, on_change: Callable[[], None]) -> None:
        self._connection = get_connection(url)
        self._on_change = on_change

    def watch_folders(self, folders: Iterable[str]) -> str | None:
        """From now on these folders; returns why nobody tells of them, where that is so."""
        stream = self._connection.stream
        subjects = {f"{build_subject(stream, folder.split('/'))}.*" for folder in folders}
        try:
            self._connection.set_subscriptions(subjects, self._on_change)
        except ShareError as error:
            return f"polling, because the servers tell nothing ({error})"
        return None

    def close(self) -> None:
        """No more hints."""
        with suppress(ShareError):
            self._connection.set_subscriptions(set(), lambda: None)


def build_subject(stream: str, names: Iterable[str]) -> str:
    """The subject of a path: its names, in which nothing is left that means something to NATS."""
    return ".".join([stream, *(quote(name, safe="").replace(".", "%2E") for name in names)])


def _decode_token(token: str) -> str:
    """What a part of a subject stands for; an unsafe name where no file would be called so."""
    name = unquote(token)
    with suppress(ValueError):
        check_entry_name(name)
        if build_subject("", [name]) == f".{token}":
            return name
    return "%" + quote(token, safe="")


def _error_code(response: dict[str, Any]) -> object:
    return response.get("error", {}).get("err_code")


def _parse_node(response: dict[str, Any]) -> _Node | None:
    if _error_code(response) == _NO_MESSAGE_CODE:
        return None
    message = _check_response(response)["message"]
    data = base64.b64decode((message.get("data") or "").encode("ascii", "replace"))
    found = _KIND_HEADER.search(
        base64.b64decode((message.get("hdrs") or "").encode("ascii", "replace"))
    )
    if found is None:
        return _Node("", data, len(data))
    kind = found[1].decode("ascii", "replace")
    if kind == "parts" and len(data) > _SIZE_HEADER.size:
        [size] = _SIZE_HEADER.unpack_from(data)
        parts = data[_SIZE_HEADER.size :].hex()
        names = [
            parts[at : at + 2 * _PART_HASH_BYTES]
            for at in range(0, len(parts), 2 * _PART_HASH_BYTES)
        ]
        if len(names) == -(-size // PART_BYTES):
            return _Node(kind, data, size, tuple(names))
    return _Node(kind, data, None)


def _check_response(response: dict[str, Any]) -> dict[str, Any]:
    """The answer, where it is none of an error."""
    error = response.get("error")
    if error is None:
        return response
    what = error.get("description", "")
    if _error_code(response) in _STREAM_FULL_CODES:
        raise ShareFullError(f"the NATS stream is full ({what}); its administrator can make room")
    if _error_code(response) == _NO_STREAM_CODE:
        raise ShareUnavailableError("there is no such NATS stream; check the place's name")
    raise ShareUnavailableError(f"the NATS server says: {what}")


def _not_a_folder_error(path: str) -> SpecialFileError:
    return SpecialFileError(f"{path}: not a folder; its owner can remove what stands there")


def _rechunk_parts(parts: Iterable[bytes]) -> Iterator[bytes]:
    """The same bytes in parts of `part_bytes`; only the last one may be shorter."""
    rest = b""
    for part in parts:
        rest += part
        while len(rest) >= PART_BYTES:
            yield rest[:PART_BYTES]
            rest = rest[PART_BYTES:]
    if rest:
        yield rest
