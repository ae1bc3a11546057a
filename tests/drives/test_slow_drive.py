"""The guarantees and the tutorial on a network drive on which each operation takes 20 ms.

On such a drive, reads are cached and overlap, and some writes follow in the background. Each of two
machines has its own mount. `python -m benchmarks drive` measures the speed.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from benchmarks.drive_office import LAPTOP, LAPTOP_AGENTS, SERVER, SERVER_AGENT, Office
from tests.docs.pages import ROOT, Step, parse_steps
from tests.docs.runner import PageShell, install_scheduler_stubs
from tests.drives.mounts import require_fuse
from tests.drives.slow_drive import CACHE_S, DELAY_S, SlowDrive, mount_slow_drive
from tests.support.harness.process_tags import record_tags
from tests.support.polling import pause, wait_until
from tests.support.processes import end_processes, list_tagged_processes

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
HALT_WATCH_S = 8
# This restores the default settings, and replaces the tutorial's fixtures. Each machine gets an
# account of its own, so that `~/drive` is another mount on each. A reader types no hidden ticks.
READER_SETUP = """\
unset "${!PEER_@}"
accounts=${HOME%/*}
use_account() { export HOME=$accounts/$1 TMPDIR=$accounts/$1 && cd; }
on_first_machine() { use_account kay; }
on_second_machine() { use_account server; }
sync_machines() { :; }
"""


@pytest.fixture(scope="module", autouse=True)
def require_slow_drive(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Skip the tests unless the drive can be mounted."""
    require_fuse()
    try:
        with mount_slow_drive(tmp_path_factory.mktemp("disk"), tmp_path_factory.mktemp("drive")):
            pass
    except PermissionError as error:
        pytest.skip(f"needs permission to mount: {error}")


@pytest.fixture(scope="module")
def office(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Office]:
    """Yield the benchmark's network with the delay on. It is shared, as it is slow to build."""
    with closing(Office(tmp_path_factory.mktemp("office"))) as office:
        office.build()
        with office.delay(DELAY_S):
            yield office


def count_server_turns(office: Office) -> int:
    return len(json.loads(office.run("agent", "log", SERVER_AGENT, "--json", machine=SERVER)))


@contextmanager
def halt_from_laptop(office: Office) -> Iterator[None]:
    """Halt the network within the block, and then resume it with no service running."""
    office.run("halt")
    try:
        yield
    finally:
        office.serve()
        office.run("resume")
        office.catch_up()


def test_send_after_another_machines_halt_starts_no_turn(office: Office) -> None:
    office.serve(SERVER)
    turns = count_server_turns(office)
    with halt_from_laptop(office):
        office.run("send", SERVER_AGENT, "After the halt.", machine=SERVER, check=False)
        pause(HALT_WATCH_S, "no turn may start")
        assert count_server_turns(office) == turns


def test_service_sees_another_machines_halt_before_a_turn(office: Office, tmp_path: Path) -> None:
    """A halted peer cannot send, so an earlier message is hidden until just after the halt."""
    inbox = office.disk / "peers" / SERVER_AGENT / "inbox"
    earlier_pages = set(inbox.glob("*.page"))
    office.run("send", SERVER_AGENT, "Arrives after the halt.")
    [page] = set(inbox.glob("*.page")) - earlier_pages
    hidden_page = page.rename(tmp_path / page.name)
    office.serve(SERVER)
    turns = count_server_turns(office)
    with halt_from_laptop(office):
        hidden_page.rename(page)
        pause(HALT_WATCH_S, "no turn may start")
        assert count_server_turns(office) == turns

    wait_until(lambda: count_server_turns(office) > turns, "the message was lost")
    office.wait_for_quiet()


def test_deleted_and_corrupt_steward_documents_are_restored(office: Office) -> None:
    charter = next(office.disk.glob("charter/*.charter.*"))
    rosters = office.disk.glob("charter/*.roster.*")
    roster = max(rosters, key=lambda path: int(path.name.partition(".")[0]))
    originals = {path: path.read_bytes() for path in (charter, roster)}
    charter.unlink()
    roster.write_bytes(originals[roster][::-1])

    def tick_and_list_damaged() -> list[str]:
        office.run("tick", "--all", check=False)
        return [
            path.name
            for path, content in originals.items()
            if not path.exists() or path.read_bytes() != content
        ]

    wait_until(tick_and_list_damaged, satisfies=lambda names: not names)


def test_send_does_not_follow_a_link_in_place_of_an_inbox(office: Office, tmp_path: Path) -> None:
    recipient = LAPTOP_AGENTS[1]
    inbox = Path("peers", recipient, "inbox")
    (office.disk / inbox).rmdir()
    (office.disk / inbox).symlink_to(tmp_path)
    try:
        pause(CACHE_S + 0.1, "the mount shows the link when its cache has expired")
        assert (office.mount_points[LAPTOP] / inbox).samefile(tmp_path)
        office.run("send", recipient, "Past a link.", check=False)
    finally:
        (office.disk / inbox).unlink()
        (office.disk / inbox).mkdir()

    assert list(tmp_path.iterdir()) == []


def run_documented_step(shell: PageShell, step: Step) -> None:
    """Run a step, and assert that it succeeds with the documented output."""
    corrected_output = shell.run_step(step)
    assert corrected_output is None, f"line {step.line_number}: $ {step.text}\n{corrected_output}"


def test_tutorial_works_with_default_settings_on_two_mounts(tmp_path: Path) -> None:
    """Unlike the test of the pages, this starts real `peer` processes and allows the service."""
    create_drive, *steps = parse_steps((ROOT / "docs/tutorial.md").read_text(encoding="utf-8"))
    disk = tmp_path / "disk"
    first_home = tmp_path / "kay"
    second_home = tmp_path / "server"
    for directory in (disk, first_home, second_home / "drive"):
        directory.mkdir(parents=True)
    install_scheduler_stubs(tmp_path)
    drives: list[SlowDrive] = []
    tags: set[int] = set()
    with record_tags(tags):
        shell = PageShell(first_home, allows_service=True)
    with closing(shell), ExitStack() as mounts:
        try:
            assert shell.run_command(READER_SETUP) == ("", 0)
            run_documented_step(shell, create_drive)
            for home in (first_home, second_home):
                drive = mounts.enter_context(mount_slow_drive(disk, home / "drive"))
                drive.delay_s = DELAY_S
                drives.append(drive)
            for step in steps:
                run_documented_step(shell, step)
        finally:
            end_processes(lambda: list_tagged_processes(tags))

    assert all(drive.changed_at for drive in drives), "a machine did not write through its mount"
