"""Tests that the sample network is current, reproducible, free of secrets and usable."""

from __future__ import annotations

import base64
import os
import re
import sys
from pathlib import Path

import pytest

from peer.home.storage.paths import select_identity
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from tests.support import homes
from tests.support.inspection import (
    copy_like_git_clone,
    list_inbox_texts,
    open_named_peer,
    read_all_files,
    run_python,
    run_shell,
    tick_once,
)
from tests.support.sample import generate as sample
from tests.support.sample.network import INTRUDER, PEERS, STEWARD

FORGED = re.compile(r"peers/core/inbox/librarian\.[a-z2-7]{8}\.1\.page")


@pytest.fixture(scope="module")
def fresh(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Generate the sample with the current code."""
    folder = tmp_path_factory.mktemp("sample") / "share"
    sample.write_share(str(folder))
    return folder


@pytest.fixture
def copy(fresh: Path, tmp_path: Path) -> Path:
    """Copy the sample as a git clone would produce it."""
    copy_like_git_clone(fresh, tmp_path / "copy")
    return tmp_path / "copy"


@pytest.fixture
def home(copy: Path, tmp_path: Path) -> Path:
    """Create a home for the sample's peers, bound to the copy."""
    sample.write_home(str(tmp_path / "home"), str(copy))
    return tmp_path / "home"


@pytest.mark.integration
def test_committed_sample_network_matches_a_freshly_generated_one(root: Path, fresh: Path) -> None:
    committed = read_all_files(root / sample.FOLDER)
    written = read_all_files(fresh)
    generated = ("NETWORK.json", *sample.GENERATED_FOLDERS)
    committed = {path: data for path, data in committed.items() if path.startswith(generated)}
    assert committed.keys() == written.keys(), "run `make sample`"
    assert [path for path in committed if committed[path] != written[path]] == [], (
        "run `make sample`"
    )


@pytest.mark.integration
def test_sample_network_is_identical_across_time_zones_and_hash_seeds(
    root: Path, fresh: Path, tmp_path: Path
) -> None:
    variables = {"PYTHONHASHSEED": "4242", "TZ": "Asia/Kolkata", "LC_ALL": "C"}
    command = ("-m", "tests.support.sample.generate", "other")
    run_python(*command, cwd=tmp_path, code=0, PYTHONPATH=str(root), **variables)
    assert read_all_files(tmp_path / "other") == read_all_files(fresh)


@pytest.mark.integration
def test_sample_contains_complete_network_with_undelivered_mail(fresh: Path) -> None:
    paths = read_all_files(fresh)
    for name in PEERS:
        assert {f"peers/{name}/card.json", f"peers/{name}/heartbeat.json"} <= paths.keys()
    assert [path for path in paths if "/outbox/feed/" in path]
    assert [path for path in paths if "/receipts/lab/" in path]
    assert [path for path in paths if path.startswith("orders/")], "git keeps no empty folder"
    waiting = [path for path in paths if "/inbox/" in path]
    assert [path for path in waiting if FORGED.fullmatch(path)]
    assert [path for path in waiting if path.startswith("peers/core/inbox/smith.")]
    assert not [path for path in paths if "/." in f"/{path}"], "a temporary file was left behind"


@pytest.mark.integration
def test_sample_contains_no_private_key_or_local_path(
    root: Path, fresh: Path, tmp_path: Path
) -> None:
    content = b"\n".join(
        path.encode() + b"\n" + data for path, data in read_all_files(fresh).items()
    )
    for name in (STEWARD, INTRUDER, *PEERS):
        seed = sample.derive_demo_seed(name)
        encodings = (
            seed,
            seed.hex().encode(),
            canonical.encode_base64(seed).encode(),
            canonical.encode_base32(seed).encode(),
            base64.b64encode(seed).rstrip(b"="),
        )
        assert not [encoded for encoded in encodings if encoded in content], name
    local_paths = (root, tmp_path, fresh, Path.home(), sys.prefix, os.getcwd())
    assert not [local_path for local_path in local_paths if str(local_path).encode() in content]
    assert not re.search(rb'"seed"|/tmp/|/home/|/Users/', content)
    # In JSON, only a path starts with a backslash. The agents' Python strings have escapes.
    documents = [data for path, data in read_all_files(fresh).items() if not path.endswith(".py")]
    assert not re.search(rb'"(?:[A-Za-z]:)?[/\\]', b"\n".join(documents))


@pytest.mark.integration
def test_sample_peers_receive_the_waiting_message_and_quarantine_only_the_forgery(
    home: Path, copy: Path
) -> None:
    before = list_inbox_texts(home, "core")
    assert ("scout@lab", "NFS, SMB and one Syncthing folder.") in before, "answered by a reply"
    (answer,) = [
        text for author, text in list_inbox_texts(home, "smith") if author == "librarian@lab"
    ]
    assert "scout@lab, certainty 0." in answer, "answered from what scout published"

    reports = {name: tick_once(home, name) for name in PEERS}
    assert {name: report.state for name, report in reports.items()} == dict.fromkeys(PEERS, "idle")
    assert {name: report.quarantined for name, report in reports.items() if report.quarantined} == {
        "core": 1
    }
    assert reports["core"].received == 1
    received = list_inbox_texts(home, "core")[len(before) :]
    assert [text for _, text in received] == ["Retry built in; 10,000 renames, none lost."]
    peer = open_named_peer(home, "core")
    (entry,) = homes.list_quarantined(peer)
    peer.home.close()
    assert FORGED.fullmatch(entry.file)
    assert (entry.rule, entry.author) == ("PAGE-11", "librarian@lab")
    assert not (copy / entry.file).exists()
    problems = [line for report in reports.values() for line in report.problems]
    expected = re.compile("PAGE-11: .*librarian@lab|missing (in|from) the shared folder")
    assert [line for line in problems if not expected.search(line)] == []
    again = {name: tick_once(home, name) for name in PEERS}
    assert {name: report.problems for name, report in again.items()} == {name: [] for name in PEERS}


@pytest.mark.slow
def test_commands_in_sample_docstring_run_successfully(root: Path, tmp_path: Path) -> None:
    block = (sample.__doc__ or "").split("\n\n")[4]
    commands = [line.strip() for line in block.strip().splitlines()]
    assert [command.split()[0] for command in commands] == ["cp", "python", *["peer"] * 4]
    outputs = []
    for command in commands:
        local_command = command.replace("/tmp/", f"{tmp_path}/")
        local_command = re.sub("^python ", f"{sys.executable} ", local_command)
        outputs.append(
            run_shell(re.sub("^peer ", f"{sys.executable} -m peer ", local_command), cwd=root)
        )
    unread, ticked, unread_after, quarantine = outputs[2:]
    assert "Syncthing" in unread
    assert "Retry built in" in unread, "`inbox` receives new messages"
    assert "1 processed" in ticked
    assert "Retry built in" in unread_after
    assert "PAGE-11" in quarantine


@pytest.mark.integration
def test_sample_home_is_private_and_bound_to_its_folder_and_a_second_one_is_paused(
    home: Path, copy: Path, tmp_path: Path
) -> None:
    assert select_identity(str(home), "peers", "core", str(copy))[1].share == str(copy)
    with pytest.raises(NotFoundError):
        select_identity(str(home), "peers", "core", str(copy.parent))
    if os.name == "posix":
        assert {file.stat().st_mode & 0o077 for file in home.rglob("key")} == {0}
    tick_once(home, "core")
    sample.write_home(str(tmp_path / "late"), str(copy))
    report = tick_once(tmp_path / "late", "core")
    assert report.state == "paused"
    assert "peer member repair" in (report.required_action or "")


@pytest.mark.costly
def test_writing_the_sample_network_refuses_to_overwrite_unrelated_files(
    fresh: Path, tmp_path: Path
) -> None:
    precious = tmp_path / "precious"
    precious.mkdir()
    (precious / "NETWORK.json").write_bytes(b'{"cluster":"mine"}')
    with pytest.raises(UsageError, match=re.escape(str(precious))):
        sample.write_share(str(precious))
    assert read_all_files(precious) == {"NETWORK.json": b'{"cluster":"mine"}'}
    (tmp_path / "file").write_text("precious")
    with pytest.raises(UsageError, match=re.escape(str(tmp_path / "file"))):
        sample.write_share(str(tmp_path / "file"))
    (tmp_path / "link").symlink_to(fresh)
    with pytest.raises(UsageError, match=re.escape(str(tmp_path / "link"))):
        sample.write_share(str(tmp_path / "link"))


@pytest.mark.integration
def test_writing_the_sample_network_replaces_an_old_sample_completely(
    fresh: Path, copy: Path
) -> None:
    (copy / "peers/core/heartbeat.json").write_bytes(b"old")
    (copy / "peers/core/stray.page").write_bytes(b"old")
    sample.write_share(str(copy))
    assert read_all_files(copy) == read_all_files(fresh)


@pytest.mark.integration
def test_writing_a_sample_home_requires_an_empty_directory_and_a_sample_network(
    copy: Path, tmp_path: Path
) -> None:
    with pytest.raises(UsageError, match="cp -r"):
        sample.write_home(str(tmp_path / "home"), str(tmp_path / "nothing"))
    assert not (tmp_path / "home").exists()
    with pytest.raises(UsageError, match="not empty"):
        sample.write_home(str(copy), str(copy))


@pytest.mark.integration
def test_sample_command_reports_written_path_or_error(
    copy: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert sample.main([str(tmp_path / "new")]) == 0
    assert sample.main(["--home", str(tmp_path / "home"), "--network", str(copy)]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines == [f"wrote {tmp_path / 'new'}", f"wrote {tmp_path / 'home'}"]
    assert sample.main(["--home", str(tmp_path / "home"), "--network", str(copy)]) == 2
    assert str(tmp_path / "home") in capsys.readouterr().err
    (tmp_path / "file").write_text("")
    assert sample.main([str(tmp_path / "file" / "below")]) == 1
    assert "file" in capsys.readouterr().err
    with pytest.raises(SystemExit) as raised:
        sample.main(["--home", str(tmp_path / "home")])
    assert raised.value.code == 2
