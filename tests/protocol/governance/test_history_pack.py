"""The format of packs of superseded rosters (HIST-1)."""

from __future__ import annotations

import gzip

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol import canonical, limits
from soma_protocol.errors import RuleError
from soma_protocol.governance.history_pack import HistoryPack, decode_pack, encode_pack

PIECES = st.sampled_from([',{"keys":', '],"network":', "a"]) | st.text(max_size=3)
FILES = st.lists(PIECES).map(lambda pieces: ("{" + "".join(pieces)).encode())


@given(st.lists(FILES, max_size=8))
def test_pack_restores_each_distinct_file_exactly(files: list[bytes]) -> None:
    pack = HistoryPack()
    for data in files:
        pack = decode_pack(encode_pack(pack.add_file(data)))
    assert list(map(pack.extract_file, range(len(pack.files)))) == list(dict.fromkeys(files))


@pytest.mark.integration
def test_full_pack_of_badly_matching_files_can_be_decoded() -> None:
    members = [f',{{"keys":{number}' for number in range(3_000)]
    pack = HistoryPack().add_file(("{" + "".join(members)).encode())
    while not pack.is_full:
        pack = pack.add_file((f"{len(pack.files)}" + "".join(members[1_998::-1])).encode())
    assert decode_pack(encode_pack(pack)) == pack


def compress_pack(chunks: list[str], *files: list[list[int]]) -> bytes:
    return gzip.compress(canonical.encode({"chunks": chunks, "files": files}), 1)


MALFORMED = {
    "not gzip": b"{}",
    "not JSON": gzip.compress(b"\xff"),
    "truncated": compress_pack(["a"], [[0, 1]])[:-1],
    "trailing data": compress_pack(["a"], [[0, 1]]) + b"x",
    "gzip bomb": compress_pack(["a", "b" * limits.pack_bytes_max], [[0, 1]]),
    "run bomb": compress_pack(["a" * 1_000], [[0, 1]] * 2_000),
    "too many files": compress_pack(["a"], *[[[0, 1]]] * (limits.pack_files_max + 1)),
    "empty chunk": compress_pack([""], [[0, 1]]),
    "repeated chunk": compress_pack(["a", "a"], [[0, 1]]),
    "negative run": compress_pack(["a"], [[-1, 1]]),
    "long run": compress_pack(["a"], [[0, 2]]),
    "not a pair": compress_pack(["a"], [[0]]),
}


@pytest.mark.parametrize("defect", MALFORMED)
def test_malformed_pack_is_rejected(defect: str) -> None:
    with pytest.raises(RuleError) as caught:
        decode_pack(MALFORMED[defect]).extract_file(0)
    assert caught.value.rule == "HIST-1"
