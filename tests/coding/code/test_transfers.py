"""Commits, files and transcripts travel between a submitter, a coordinator and a worker."""

from __future__ import annotations

import random
import shutil
from pathlib import Path

import pytest

from peer import Peer
from peer.coding.code.merging import merge
from peer.coding.code.merging.rebase import rebase_queues
from peer.coding.code.merging.results import fetch_result
from peer.coding.code.workspace.runner import CheckBlockedError
from peer.coding.tasks import retention
from peer.coding.tasks.git.rules import GitRules
from peer.coding.tasks.replication import takeover
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission import commands
from peer.coding.tasks.task_paths import MIRRORS
from peer.coding.tasks.transfer import artifacts
from peer.coding.tasks.transfer.artifacts import unpack_all, unpack_received
from peer.coding.tasks.transfer.commit_transfer import CommitsMissingError
from peer.coding.tasks.waiting import wait_for_start
from peer.coding.tasks.worker.methods import reload_settings
from peer.home.config.settings_editor import update_settings
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.action_items import list_action_items
from peer.service.tick.phases import run_tick
from peer.service.tick.runner import run_monitored_tick
from soma_protocol.errors import UsageError
from soma_protocol.messages import Attachment
from tests.support.homes import tasks as homes
from tests.support.repositories import global_config, read_objects, run_git
from tests.support.tasks.git_repositories import accept_done_tasks, shop
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["global_config", "shop", "squad"]

pytestmark = pytest.mark.slow

_HISTORY_BYTES = 1 << 20


def add_history(squad: RemoteSquad) -> None:
    """Commit a file that cannot be compressed."""
    (squad.shop.repo / "large").write_bytes(random.Random(1).randbytes(_HISTORY_BYTES))
    run_git(squad.shop.repo, "add", "large")
    run_git(squad.shop.repo, "commit", "-qm", "add a large file")


def delete_mirrors(peer: LocalPeer) -> None:
    shutil.rmtree(Path(peer.folder or "", MIRRORS))


def merge_and_read(squad: RemoteSquad, name: str) -> str:
    """Merge all finished tasks, and return the content of a file on the user's branch."""
    accept_done_tasks(squad.submitter)
    merge.merge_tasks(squad.submitter, ())
    return run_git(squad.shop.repo, "show", f"main:{name}")


def test_history_crosses_each_hop_once_and_later_messages_carry_only_new_commits(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XFER-1: the first tasks are submitted before the coordinator has ticked."""
    monkeypatch.setattr(
        "peer.coding.tasks.transfer.commit_transfer.MAX_PART_BYTES", 400_000
    )  # A bundle has several parts.
    add_history(squad)
    tasks = []
    for number in range(3):
        squad.shop.commit_files({"mine": str(number)})
        tasks.append(squad.submit(f"cat mine > {number}"))
    squad.run_night(*tasks)
    # The submitter also sends the history to the standby, which must not trust the coordinator's.
    assert len(squad.shop.reload(tasks[0]).standbys) == 1
    assert 3 * _HISTORY_BYTES < squad.count_uploaded_bytes() < 3.1 * _HISTORY_BYTES
    assert merge_and_read(squad, "0") == "2"
    squad.step(squad.coordinator, squad.worker, squad.submitter)
    squad.count_uploaded_bytes()

    squad.shop.commit_files({"mine": "later"})
    squad.run_night(squad.submit("cat mine > copy; echo more >> large"))
    assert squad.count_uploaded_bytes() < 20_000
    assert merge_and_read(squad, "copy") == "later"
    peers = (squad.coordinator, squad.worker, squad.submitter)
    squad.step(*peers, *peers, *peers)
    # The standby keeps only the last submission of each task, until its entry expires.
    assert [entry.checkpoint for entry in homes.list_standby_entries(squad.worker)] == [""] * 4
    monkeypatch.setattr(retention, "_STANDBY_DAYS", -1)
    retention.delete_old_tasks(squad.worker)
    retention.delete_old_tasks(squad.coordinator)  # It also stands by for its own later terms.
    assert [homes.count_received_attachments(peer) for peer in peers] == [0, 0, 0]
    assert not list(squad.shop.cli.share.glob("**/blobs/*"))


def test_large_result_reaches_a_sleeping_submitter_once(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XFER-1. A standby gets it with each task, because every checkpoint is self-contained."""
    checkpoint_sizes: dict[str, int] = {}
    pack_checkpoint = artifacts.pack_checkpoint

    def pack_and_measure(peer: LocalPeer, task: Task, standby: str) -> tuple[Attachment, ...]:
        files = pack_checkpoint(peer, task, standby)
        checkpoint_sizes.update({file.sha256: file.size for file in files})
        return files

    monkeypatch.setattr(artifacts, "pack_checkpoint", pack_and_measure)
    tasks = [squad.submit(f"head -c {_HISTORY_BYTES} /dev/urandom > large")]
    tasks += [squad.submit(f"echo {number} > {number}") for number in range(2)]
    squad.run_night(*tasks)
    standby_bytes = sum(checkpoint_sizes.values())
    assert standby_bytes < (len(tasks) + 0.1) * _HISTORY_BYTES
    assert 2 * _HISTORY_BYTES < squad.count_uploaded_bytes() - standby_bytes < 2.1 * _HISTORY_BYTES
    assert merge_and_read(squad, "1") == "1"


def test_attachment_that_arrives_after_later_messages_only_delays_the_tasks(
    squad: RemoteSquad, tmp_path: Path
) -> None:
    """XFER-1."""
    add_history(squad)
    first = squad.submit("echo a > a")
    squad.shop.commit_files({"mine": "b"})
    second = squad.submit("cat mine > b")
    history = max(squad.shop.cli.share.glob("**/blobs/*"), key=lambda path: path.stat().st_size)
    shutil.move(history, tmp_path / "late")
    squad.step(squad.coordinator, squad.worker, squad.coordinator)
    shutil.move(tmp_path / "late", history)
    squad.run_night(first, second)
    assert merge_and_read(squad, "b") == "b"
    assert squad.shop.list_outcomes(first) == squad.shop.list_outcomes(second) == ["landed"]


@pytest.mark.parametrize("role", ["coordinator", "worker"])
def test_peer_that_has_lost_its_mirror_gets_the_whole_history_again(
    squad: RemoteSquad, role: str
) -> None:
    """XFER-7."""
    squad.run_night(squad.submit("echo a > a"))
    merge_and_read(squad, "a")
    squad.step(squad.coordinator, squad.worker, squad.submitter)
    delete_mirrors(getattr(squad, role))
    squad.run_night(squad.submit("cat a > b"), awake=True)
    assert merge_and_read(squad, "b") == "a"


def test_submitter_that_has_lost_its_mirror_gets_the_landed_commits_again(
    squad: RemoteSquad,
) -> None:
    """XFER-7."""
    task = squad.submit("echo a > a")
    squad.run_night(task)
    unpack_received(squad.submitter, task)
    delete_mirrors(squad.submitter)
    with pytest.raises(CommitsMissingError):
        unpack_received(squad.submitter, task)
    squad.step(squad.coordinator, squad.submitter)
    assert merge_and_read(squad, "a") == "a"


def test_rebase_sends_the_users_new_commit_before_the_submitter_sleeps(squad: RemoteSquad) -> None:
    task = squad.submit("echo a > a")
    squad.run_night(task)
    squad.shop.commit_files({"mine": "new"})
    rebase_queues(squad.submitter)
    squad.run_night(task)
    tip = unpack_received(squad.submitter, task).code.landed[-1]
    assert run_git(squad.shop.get_mirror(task), "show", f"{tip}:mine") == "new"


def test_files_and_transcripts_reach_a_submitter_that_missed_the_earlier_records(
    squad: RemoteSquad, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XFER-8, XFER-1: only the record of the finished task is sent."""
    monkeypatch.setattr(
        "peer.coding.tasks.transfer.publish.may_send_to", lambda peer, _: _is_idle(peer)
    )
    (tmp_path / "notes").write_text("in euros")
    script = (
        "test -e tried || { touch tried; echo first copper; exit 1; };"
        " cp ../inputs/files/notes .; seq 9000; echo second copper"
    )
    task = squad.submit(script, files=[str(tmp_path / "notes")])
    squad.run_night(task)
    lines = squad.shop.cli("task", "log", task.id, "-n99999", "--json", "--as", "core").json
    assert [line for line in lines["lines"] if line.endswith(" copper")] == [
        "first copper",
        "second copper",
    ]
    assert not any(b"first copper" in content for content in squad.uploads.values())
    run_git(tmp_path, "clone", "-q", str(squad.shop.repo), "other")
    fetched = fetch_result(squad.submitter, task.id, str(tmp_path / "other"), None)
    assert run_git(tmp_path / "other", "show", f"{fetched.branch}:notes") == "in euros"
    assert [Path(path).read_text().split()[-3] for path in fetched.files] == ["9000"]


def test_shared_folder_holds_no_commits_files_or_attributes_in_plain_text(
    squad: RemoteSquad, tmp_path: Path
) -> None:
    """XFER-8: the long output becomes a result file."""
    (tmp_path / "notes").write_text("copper")
    (squad.shop.repo / ".git" / "info" / "attributes").write_text("copper -text\n")
    script = "cp ../inputs/files/notes .; seq 9000; cat notes"
    squad.run_night(squad.submit(script, files=[str(tmp_path / "notes")]))
    assert merge_and_read(squad, "notes") == "copper"
    assert {author for author, _ in squad.uploads} == {"core", "scout", "librarian"}
    for content in squad.uploads.values():
        assert b"copper" not in content
        assert b"git bundle" not in content


@pytest.mark.parametrize(("autocrlf", "size"), [("true", "2"), ("input", "2"), ("false", "3")])
def test_worker_commits_the_line_endings_that_the_submitter_would(
    squad: RemoteSquad, autocrlf: str, size: str
) -> None:
    repo = squad.shop.repo
    squad.shop.commit_files({".gitattributes": "raw -text\n", "lf": "a\n", "crlf": "a\r\n"})
    run_git(repo, "config", "core.autocrlf", autocrlf)
    squad.run_night(squad.submit("printf 'b\\r\\n' | tee new raw >> crlf; wc -c < lf > length"))
    assert merge_and_read(squad, "length").strip() == "2"
    sizes = [run_git(repo, "cat-file", "-s", f"HEAD:{name}") for name in ("new", "raw", "crlf")]
    assert sizes == [size, "3", "6"]


def test_copied_files_are_neither_submitted_nor_passed_on_in_an_unencrypted_network(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XFER-8: a coordinator may have got them across a link."""
    squad.shop.commit_files({".peer.toml": 'copy = ["key.log"]\n'})
    (squad.shop.repo / "key.log").write_text("copper")
    task = squad.submit("true", send_copies=True)
    monkeypatch.setattr(LocalPeer, "is_encrypted", False)
    with pytest.raises(UsageError, match="not encrypted"):
        squad.submit("false", send_copies=True)
    with pytest.raises(UsageError, match="not encrypted"):
        artifacts.pack_artifacts(squad.submitter, task, squad.worker.address, "assignment")


def test_output_of_a_failed_check_is_not_readable_in_the_shared_folder(squad: RemoteSquad) -> None:
    config = 'check = "test ! -e a || { cat price.py key.log; false; }"\ncopy = ["key.log"]\n'
    squad.shop.commit_files({".peer.toml": config, "price.py": "CANARY_SOURCE"})
    (squad.shop.repo / "key.log").write_text("CANARY_COPY")
    task = squad.submit("echo a > a", send_copies=True)
    for peer in (squad.coordinator, squad.worker, squad.submitter) * 6:
        squad.step(peer)
        files = filter(Path.is_file, squad.shop.cli.share.rglob("*"))
        assert not [file for file in files if b"CANARY_" in file.read_bytes()]
    shown = squad.shop.cli("task", "show", "--as", "core", task.id, "--json").stdout
    assert "CANARY_SOURCECANARY_COPY" in shown


def _is_idle(peer: LocalPeer) -> bool:
    return set(homes.count_tasks(peer)) <= {"done"}


@pytest.mark.parametrize("destination", ["core", "librarian"])
def test_moved_tasks_keep_their_landed_and_saved_work_without_the_old_coordinator(
    squad: RemoteSquad, destination: str
) -> None:
    landed = squad.submit("echo a > a")
    squad.run_night(landed)
    saved = squad.submit("cat a > b", review=True)
    squad.run_night(saved, state="review")
    takeover.move_tasks(squad.submitter, "scout", destination)
    squad.coordinator = squad.worker if destination == "librarian" else squad.submitter
    squad.run_night(landed, awake=True)
    commands.submit_command(squad.submitter, squad.shop.reload(saved), "accept")
    squad.run_night(saved, awake=True)
    assert squad.shop.list_outcomes(saved) == ["landed"]
    assert merge_and_read(squad, "b") == "a"
    assert merge_and_read(squad, "a") == "a"


def test_result_that_has_not_been_unpacked_survives_a_move(squad: RemoteSquad) -> None:
    task = squad.submit("echo a > a; echo $((6 * 7))")
    takeover.move_tasks(squad.submitter, "scout", "core")
    squad.step(squad.submitter, squad.worker)
    run_tick(squad.submitter)
    assert squad.shop.reload(task).state == "merging"
    takeover.move_tasks(squad.submitter, "core", "scout")
    squad.run_night(task)
    assert squad.shop.list_outcomes(task) == ["landed"]
    assert merge_and_read(squad, "a") == "a"
    log = (squad.shop.get_task_dir(task) / "log").read_text()
    assert "42" in log.splitlines(), "the transcript of a later term has arrived"


@pytest.mark.parametrize("send_copies", [False, True])
def test_copied_files_reach_other_peers_only_on_request_and_encrypted(
    squad: RemoteSquad, send_copies: bool
) -> None:
    """XFER-8."""
    squad.shop.commit_files({".peer.toml": 'copy = ["key.log"]\n'})
    (squad.shop.repo / "key.log").write_text("copper")
    task = squad.submit("cat key.log | wc -c > size", send_copies=send_copies)
    squad.run_night(task)
    assert merge_and_read(squad, "size") == ("6" if send_copies else "0")
    for content in squad.uploads.values():
        assert b"copper" not in content
    received = Path(squad.worker.folder or "").rglob("key.log")
    assert any(received) == send_copies


@pytest.mark.integration
def test_coordinator_fetches_the_result_of_a_lost_submitter(
    squad: RemoteSquad, tmp_path: Path
) -> None:
    run_git(tmp_path, "clone", "-q", str(squad.shop.repo), "fresh")
    task = squad.submit("echo 12 >price", check="test -e price")
    squad.run_night(task)
    destination = ("--into", str(tmp_path / "fresh"), "--branch", "saved")
    squad.shop.cli("task", "fetch", task.id, *destination, "--as", squad.coordinator.name)
    assert run_git(tmp_path / "fresh", "show", "saved:price").strip() == "12"


def test_check_during_a_merge_gives_another_peers_code_no_copied_files(squad: RemoteSquad) -> None:
    """XFER-8: the check fails wherever the task's file meets the secret."""
    check = "! { test -e size && test -e key.log; }"
    squad.shop.commit_files({".peer.toml": f'copy = ["key.log"]\ncheck = "{check}"\n'})
    (squad.shop.repo / "key.log").write_text("copper")
    squad.run_night(squad.submit("echo 1 > size"))
    squad.shop.commit_files({"mine": "b"})
    assert merge_and_read(squad, "size") == "1"


def test_integration_branch_appears_once_missing_commits_have_arrived(squad: RemoteSquad) -> None:
    for name in "ab":
        squad.run_night(squad.submit(f"echo {name} > {name}"))
        if name == "a":
            squad.step(squad.submitter)
    delete_mirrors(squad.submitter)
    for _ in range(3):
        squad.step(squad.submitter, squad.coordinator)
    [branch] = run_git(squad.shop.repo, "branch", "--list", "peer/*").split()
    assert run_git(squad.shop.repo, "show", f"{branch}:b").strip() == "b"


def test_task_fails_if_its_worker_ignores_a_git_filter(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XFER-1, REPO-1: the coordinator has the submitter's attributes, and checks the result."""
    (squad.shop.repo / ".git" / "info" / "attributes").write_text("*.secret filter=crypt\n")
    task = squad.submit("echo plain text > new.secret")
    run_tick(squad.coordinator)
    unpack_received(squad.coordinator, homes.get_task(squad.coordinator, task.id))
    monkeypatch.setattr(
        "peer.coding.tasks.transfer.artifacts._parse_attributes", lambda _: GitRules()
    )
    squad.run_night(task, state="failed")
    assert unpack_received(squad.submitter, task).code.saved is None
    for peer in (squad.worker, squad.coordinator, squad.submitter):
        mirrors = Path(peer.folder or "", MIRRORS).glob("*.git")
        leaks = sorted(b"plain text\n" in read_objects(mirror) for mirror in mirrors)
        # The worker has a second mirror as the standby.
        assert leaks == ([False, True] if peer is squad.worker else [False])


def test_each_submitter_and_repository_gets_a_separate_mirror_on_the_coordinator(
    squad: RemoteSquad, tmp_path: Path
) -> None:
    """TEAM-60."""
    run_git(tmp_path, "init", "-q", "unrelated")
    run_git(tmp_path / "unrelated", "commit", "-qm", "start", "--allow-empty")
    for submitter, repository, mirror_count in (
        (squad.shop.peer, squad.shop.repo, 1),
        (squad.shop.peer, squad.shop.repo, 1),
        (squad.worker, squad.shop.repo, 2),
        (squad.shop.peer, tmp_path / "unrelated", 3),
    ):
        run_git(repository, "commit", "-qm", f"from {submitter.name}", "--allow-empty")
        squad.submitter = submitter
        task = squad.submit("true", repo=str(repository))
        run_tick(squad.coordinator)
        unpack_received(squad.coordinator, homes.get_task(squad.coordinator, task.id))
        assert (
            len(list(Path(squad.coordinator.folder or "", MIRRORS).glob("*.git"))) == mirror_count
        )


@pytest.mark.parametrize("option", ["--depth=1", "--filter=blob:none"])
def test_shallow_or_partial_clone_cannot_be_sent_to_other_peers(
    squad: RemoteSquad, tmp_path: Path, option: str
) -> None:
    squad.shop.commit_files({"price.txt": "newer\n"})
    run_git(squad.shop.repo, "config", "uploadpack.allowFilter", "true")
    run_git(tmp_path, "clone", "-q", option, squad.shop.repo.as_uri(), "incomplete")
    with pytest.raises(UsageError):
        squad.submit("true", repo=str(tmp_path / "incomplete"))
    if option == "--depth=1":
        run_git(tmp_path / "incomplete", "fetch", "-q", "--unshallow")
        squad.run_night(squad.submit("touch a", repo=str(tmp_path / "incomplete")))


def test_remote_task_works_with_sha256_objects_and_without_the_workers_global_gitignore(
    squad: RemoteSquad, tmp_path: Path, global_config: Path
) -> None:
    (global_config / "ignore").write_text("notes\n")
    run_git(tmp_path, "init", "-q", "--object-format=sha256", "modern")
    run_git(tmp_path / "modern", "commit", "-qm", "start", "--allow-empty")
    task = squad.submit("touch notes", repo=str(tmp_path / "modern"))
    squad.run_night(task)
    [commit] = unpack_received(squad.submitter, task).code.landed
    assert run_git(squad.shop.get_mirror(task), "ls-tree", "--name-only", commit) == "notes"


def test_submitter_can_be_the_worker_of_a_task_that_another_peer_coordinates(
    squad: RemoteSquad,
) -> None:
    settings = squad.shop.cli.get_peer_dir("core")
    update_settings(str(settings), {"work.normal": "hand"})
    reload_settings(squad.submitter)
    squad.step(squad.submitter, squad.coordinator)
    first = squad.submit("echo a > a")
    squad.run_night(first)
    squad.run_night(squad.submit("cat a > b", on="core"), awake=True)
    assert merge_and_read(squad, "b") == "a"


def test_long_result_of_the_coordinators_own_attempt_arrives_complete(squad: RemoteSquad) -> None:
    task = squad.submit("seq 9000", squad="", on="scout", repo="")
    squad.run_night(task)
    [path] = fetch_result(squad.submitter, task.id, str(squad.shop.repo), None).files
    assert Path(path).read_text().split()[-9_000:] == [str(number + 1) for number in range(9_000)]


def test_tick_starts_a_worker_until_the_last_tasks_question_is_forwarded(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = squad.submit("""echo '{"question": "Which colour?"}'""")
    squad.step(squad.coordinator, squad.worker)
    starts = list[LocalPeer]()
    monkeypatch.setattr("peer.coding.tasks.dispatch.launcher.start_worker", starts.append)
    run_monitored_tick(squad.coordinator)
    assert homes.get_task(squad.coordinator, task.id).state == "needs_input"
    assert len(starts) == 1
    unpack_all(squad.coordinator)  # The worker dies before it has sent the record.
    run_monitored_tick(squad.coordinator)
    assert len(starts) == 2
    squad.step(squad.coordinator, squad.submitter)
    assert homes.get_task(squad.submitter, task.id).question == "Which colour?"
    assert not homes.has_task_work(squad.coordinator)


def test_submitter_is_told_that_its_coordinator_cannot_run_the_baseline(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse_check(*arguments: object, **options: object) -> None:
        raise CheckBlockedError("no sandbox")

    monkeypatch.setattr("peer.coding.tasks.lifecycle.merge_state.RETRY_DELAY_MS", 60_000)
    monkeypatch.setattr("peer.coding.code.workspace.checks.run_checks", refuse_check)
    task = squad.submit("true", check="true")
    squad.step(squad.coordinator, squad.submitter)
    [item] = [item for item in list_action_items(squad.submitter) if item.kind == "stalled"]
    assert "no sandbox" in item.text
    with Peer.open(home=str(squad.shop.cli.home), name="core") as peer:
        assert wait_for_start(peer.local, [task.id], 0).stage == "blocked"
