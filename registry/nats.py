"""The adapter for NATS JetStream: a subject is a file, of which it keeps the newest record.

`peers/ada/card.json` of the stream `lab` is the subject `lab.peers.ada.card%2Ejson`. A plain record
is a file; one with a header `Soma` is something else: a `folder`, a file in `parts`, or what nobody
can read. Parts are named by their hashes and stand below their file; the record that lists them is
written last, so a reader sees one whole content.

Where it bends a rule of the port, that stands beside the rule in `registry/share.py`.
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

from protocol.errors import (
    MissingError,
    OversizedError,
    ShareError,
    ShareFullError,
    ShareUnavailableError,
    SpecialFileError,
)
from registry.nats_connection import Ask, connection
from registry.share import (
    Entry,
    Rank,
    check_folder,
    check_name,
    check_path,
    digest,
    is_listed,
    path_names,
    smallest,
)

whole_bytes_max = 65_536  # larger files are in parts
part_bytes = 524_288  # servers take 1 MiB unless they are told otherwise
at_once_max = 64  # files that are read together
_torn_max = 5
_head = struct.Struct(">Q")  # of a record that lists parts: bytes in all
_hash_bytes = 16
_kind = re.compile(rb"\r\nSoma: *([^\r]*)")

_no_message, _no_stream = 10037, 10059
_too_few = (10005, 10074)  # servers for three copies
_full = (10023, 10047, 10077, 10122)  # resources, storage, bytes or messages exceeded


class _Node(NamedTuple):
    """What stands at a path; `size` is None where it is no file."""

    kind: str
    data: bytes
    size: int | None
    parts: tuple[str, ...] = ()


@contextmanager
def _understood() -> Iterator[None]:
    """Whoever may listen to a subject can answer in place of the servers, with anything."""
    try:
        yield
    except (AttributeError, KeyError, TypeError, binascii.Error) as error:
        raise ShareUnavailableError(
            "an answer is none of a NATS server; its administrator can see who else listens"
        ) from error


class NatsShare:
    """A shared folder that is a stream, which must exist (`create` makes one)."""

    def __init__(self, place: str) -> None:
        self._connection = connection(place)
        self.stream = self._connection.stream

    @classmethod
    def create(cls, place: str) -> NatsShare:
        """Make the stream, if need be, on three servers where there are as many."""
        share = cls(place)
        config = {
            "name": share.stream, "subjects": [f"{share.stream}.>"], "storage": "file",
            "retention": "limits", "max_msgs_per_subject": 1, "discard": "new",
        }  # fmt: skip
        if _code(share._ask("INFO", {})) == _no_stream:  # else it stays as its administrator likes
            answer = share._ask("CREATE", {**config, "num_replicas": 3})
            _check(share._ask("CREATE", config) if _code(answer) in _too_few else answer)
        return share

    def info(self) -> dict[str, Any]:
        """How the stream is set up, in the words of the servers; `servers`: (host, port)."""
        return _check(self._ask("INFO", {})) | {"servers": self._connection.servers}

    def read(self, path: str, bytes_max: int) -> bytes:
        """See `Share.read`."""
        return self._content(path, self._node(path), bytes_max)

    def read_part(self, path: str, offset: int, bytes_max: int) -> bytes:
        """See `Share.read_part`."""
        return self._part(path, self._node(path), offset, bytes_max)

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """See `Share.read_many`."""
        before = [None] * len(paths) if known is None else known
        asked, subjects = list(zip(paths, before, strict=True)), list(map(self._subject, paths))
        results: list[bytes | ShareError | None] = []
        try:
            nodes = list(self._nodes(subjects))
        except ShareError as error:
            return [error] * len(paths)
        for (path, old), node in zip(asked, nodes, strict=True):
            try:
                data = self._content(path, node or self._raise_missing(path), bytes_max)
            except ShareError as error:
                results.append(error)
            else:
                results.append(data if old is None or old != digest(data) else None)
        return results

    def entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """See `Share.entries`."""
        names, above = self.names(folder, names_max, rank), self._folder(folder)
        nodes = self._nodes(subject_of(above, [name]) for name in names)
        return [Entry(name, node.size) for name, node in zip(names, nodes, strict=True) if node]

    def names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """See `Share.names`."""
        return smallest(self._tokens(folder), names_max, rank, is_listed)

    def place(self, path: str, data: bytes) -> None:
        """See `Share.place`."""
        self.place_file(path, [data])

    def place_file(self, path: str, parts: Iterable[bytes]) -> None:
        """See `Share.place_file`."""
        subject, old = self._subject(path), self._parts_at(path)
        size, written, whole = 0, list[str](), b""
        try:
            for part in _even(parts):
                if len(part) <= whole_bytes_max and not written:
                    whole = part
                    break
                written.append(sha256(part).hexdigest()[: 2 * _hash_bytes])
                self._put(f"{subject}.{written[-1]}", part)
                size += len(part)
            record = _head.pack(size) + bytes.fromhex("".join(written)) if written else whole
            self._put(subject, record, "parts" if written else "")
        except BaseException:
            with suppress(ShareError):  # what the caller must hear of is the first failure
                needed = self._parts_at(path) if written else ()  # only the answer may be lost
                self._purge(f"{subject}.{one}" for one in {*written} - {*needed})
            raise
        self._purge(f"{subject}.{one}" for one in {*old} - {*written})

    def remove(self, path: str) -> None:
        """See `Share.remove`."""
        subject, node = self._subject(path), self._node(path)
        self._purge([f"{subject}.>", subject] if node.kind else [subject])

    def clear(self, folder: str, names: Sequence[str]) -> int:
        """See `Share.clear`."""
        above = self._folder(folder)
        for name in names:
            check_name(name)
        there = self._tokens(folder)
        gone = [f"{above}.{there[name]}" for name in dict.fromkeys(names) if name in there]
        self._purge(subject + end for subject in gone for end in (".>", ""))
        return len(gone)

    def make_folder(self, path: str, shared: bool = False) -> None:
        """See `Share.make_folder`."""
        names = check_path(path)
        above = ["/".join(names[: depth + 1]) for depth in range(len(names))]
        for folder, node in zip(above, list(self._nodes(map(self._subject, above))), strict=True):
            if node is None:
                self._put(self._subject(folder), b"", "folder")
            elif node.kind != "folder":
                raise _no_folder(path)

    def _subject(self, path: str) -> str:
        return subject_of(self.stream, path_names(path))

    def _folder(self, path: str) -> str:
        return subject_of(self.stream, check_folder(path))

    def _node(self, path: str) -> _Node:
        [node] = self._nodes([self._subject(path)])
        return node or self._raise_missing(path)

    def _raise_missing(self, path: str) -> _Node:
        """Why nothing stands at a path: a name is missing, or one on the way is no folder."""
        names = path_names(path)
        above = [self._subject("/".join(names[:depth])) for depth in range(1, len(names))]
        for node in self._nodes(above):
            if node is None:
                break
            if node.kind != "folder":
                raise _no_folder(path)
        raise MissingError(f"{path}: no such name; it may appear later")

    def _parts_at(self, path: str) -> tuple[str, ...]:
        """The parts of the file that is about to be replaced, once it is clear that it can be."""
        folder = path.rpartition("/")[0]
        nodes = list(self._nodes([self._subject(path), self._folder(folder)]))
        if folder and (nodes[1] is None or nodes[1].kind != "folder"):
            self._raise_missing(path)
        if nodes[0] is not None and nodes[0].kind == "folder":
            raise SpecialFileError(f"{path}: a folder stands there; its owner can remove it")
        return nodes[0].parts if nodes[0] else ()

    def _content(self, path: str, node: _Node, bytes_max: int) -> bytes:
        if node.size is not None and node.size > bytes_max:
            raise OversizedError(f"{path}: more than {bytes_max} bytes; ignored until replaced")
        return self._part(path, node, 0, bytes_max)

    def _part(self, path: str, node: _Node, offset: int, bytes_max: int) -> bytes:
        for _ in range(_torn_max):
            if node.size is None:
                raise SpecialFileError(f"{path}: not a regular file; its owner can remove it")
            if not node.parts:
                return node.data[offset : offset + bytes_max]
            first, last = offset // part_bytes, -(-min(offset + bytes_max, node.size) // part_bytes)
            subject = self._subject(path)
            found = list(self._nodes(f"{subject}.{one}" for one in node.parts[first:last]))
            data = b"".join(part.data for part in found if part)
            if None not in found:
                return data[offset - first * part_bytes :][:bytes_max]
            node = self._node(path)  # replaced meanwhile
        raise SpecialFileError(f"{path}: parts of it are missing; its owner can replace it")

    def _nodes(self, subjects: Iterable[str]) -> Iterator[_Node | None]:
        """What stands at each subject, in order; few of them are in memory at a time."""
        rest = list(subjects)
        while rest:
            some, rest = rest[:at_once_max], rest[at_once_max:]
            get = f"$JS.API.STREAM.MSG.GET.{self.stream}"
            asks = [Ask(get, json.dumps({"last_by_subj": subject}).encode()) for subject in some]
            answers = self._connection.ask(asks)
            with _understood():
                yield from map(_node_of, answers)

    @_understood()
    def _tokens(self, folder: str) -> dict[str, str]:
        """Every name in a folder, with what it is called in a subject."""
        above = self._folder(folder)
        if folder and self._node(folder).kind != "folder":
            raise _no_folder(folder)
        found, count, total = dict[str, str](), 0, 1
        while count < total:
            asked = {"subjects_filter": f"{above}.*", "offset": count}
            info = _check(self._ask("INFO", asked))
            subjects = info["state"].get("subjects") or {}
            tokens = [subject[len(above) + 1 :] for subject in subjects]
            found.update((_name(token), token) for token in tokens if token not in ("*", ">"))
            count, total = count + len(tokens), info.get("total", 0) if tokens else 0
        return found

    def _put(self, subject: str, data: bytes, kind: str = "") -> None:
        _check(*self._connection.ask([Ask(subject, data, kind)]))

    def _purge(self, subjects: Iterable[str]) -> None:
        purge = f"$JS.API.STREAM.PURGE.{self.stream}"
        asks = [Ask(purge, json.dumps({"filter": subject}).encode()) for subject in subjects]
        for answer in self._connection.ask(asks):
            _check(answer)

    def _ask(self, what: str, asked: dict[str, Any]) -> dict[str, Any]:
        ask = Ask(f"$JS.API.STREAM.{what}.{self.stream}", json.dumps(asked).encode())
        return self._connection.ask([ask])[0]


class StreamHints:
    """The servers' own word that something was written, for whoever waits for it."""

    def __init__(self, place: str, hint: Callable[[], None]) -> None:
        self._connection, self._hint = connection(place), hint

    def follow(self, folders: Iterable[str]) -> str | None:
        """From now on these folders; returns why nobody tells of them, where that is so."""
        stream = self._connection.stream
        subjects = {f"{subject_of(stream, folder.split('/'))}.*" for folder in folders}
        try:
            self._connection.follow(subjects, self._hint)
        except ShareError as error:
            return f"polling, because the servers tell nothing ({error})"
        return None

    def close(self) -> None:
        """No more hints."""
        with suppress(ShareError):
            self._connection.follow(set(), lambda: None)


def subject_of(stream: str, names: Iterable[str]) -> str:
    """The subject of a path: its names, in which nothing is left that means something to NATS."""
    return ".".join([stream, *(quote(name, safe="").replace(".", "%2E") for name in names)])


def _name(token: str) -> str:
    """What a part of a subject stands for; an unsafe name where no file would be called so."""
    name = unquote(token)
    with suppress(ValueError):
        check_name(name)
        if subject_of("", [name]) == f".{token}":
            return name
    return "%" + quote(token, safe="")


def _code(answer: dict[str, Any]) -> object:
    return answer.get("error", {}).get("err_code")


def _node_of(answer: dict[str, Any]) -> _Node | None:
    if _code(answer) == _no_message:
        return None
    message = _check(answer)["message"]
    data = base64.b64decode((message.get("data") or "").encode("ascii", "replace"))
    found = _kind.search(base64.b64decode((message.get("hdrs") or "").encode("ascii", "replace")))
    if found is None:
        return _Node("", data, len(data))
    kind = found[1].decode("ascii", "replace")
    if kind == "parts" and len(data) > _head.size:
        [size] = _head.unpack_from(data)
        parts = data[_head.size :].hex()
        names = [parts[at : at + 2 * _hash_bytes] for at in range(0, len(parts), 2 * _hash_bytes)]
        if len(names) == -(-size // part_bytes):
            return _Node(kind, data, size, tuple(names))
    return _Node(kind, data, None)


def _check(answer: dict[str, Any]) -> dict[str, Any]:
    """The answer, where it is none of an error."""
    error = answer.get("error")
    if error is None:
        return answer
    what = error.get("description", "")
    if _code(answer) in _full:
        raise ShareFullError(f"the NATS stream is full ({what}); its administrator can make room")
    if _code(answer) == _no_stream:
        raise ShareUnavailableError("there is no such NATS stream; check the place's name")
    raise ShareUnavailableError(f"the NATS server says: {what}")


def _no_folder(path: str) -> SpecialFileError:
    return SpecialFileError(f"{path}: not a folder; its owner can remove what stands there")


def _even(parts: Iterable[bytes]) -> Iterator[bytes]:
    """The same bytes in parts of `part_bytes`; only the last one may be shorter."""
    rest = b""
    for part in parts:
        rest += part
        while len(rest) >= part_bytes:
            yield rest[:part_bytes]
            rest = rest[part_bytes:]
    if rest:
        yield rest
