"""The migration of homes, a shared folder and backups that release 0.7.0 has written."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

from tests.support.releases.machines import (
    Machines,
    check_schemas,
    check_steward_backup,
    check_totals,
    count_calls,
    find_approval,
    list_texts,
    query,
    reset_machines,
    write_machines,
)
from tests.support.releases.network_0_7 import write_network
from tests.support.releases.programs import settle

pytestmark = [pytest.mark.integration, pytest.mark.posix, pytest.mark.timeout(900)]
SELECT_NOTICES = (
    "SELECT id FROM item WHERE is_local AND kind = 'note' AND instr(data, 'failed 3 times on')"
)


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    with write_machines(tmp_path_factory.mktemp("release"), "0.7", write_network) as machines:
        yield machines


@pytest.fixture
def machines(written: Machines) -> Iterator[Machines]:
    with reset_machines(written):
        yield written


def test_work_continues_once_in_a_home_and_in_its_restored_backup(machines: Machines) -> None:
    """FORMAT-2, FORMAT-180."""
    laptop, server = machines.laptop, machines.server
    clerk = server.get_peer_dir("clerk")
    schedule = "SELECT name, next_at FROM routine ORDER BY name"
    due_times, notices = query(clerk, schedule), query(clerk, SELECT_NOTICES)
    assert len(due_times) == 3
    assert notices
    (phrase := server.base / "phrase").write_text("four made up words here\n")
    phrase.chmod(0o600)
    machines.old_server("backup", "team.backup", "--passphrase-file", "phrase")

    assert "upgraded from version 0.7" in laptop("status").stderr
    check_schemas(laptop)
    shutil.rmtree(server.home)
    shutil.rmtree(server.base / "clerk")
    server("restore", "team.backup", "--passphrase-file", "phrase", "--yes")
    check_schemas(server)
    settle(server)
    assert not machines.calls
    server("approve", find_approval(server, "/refunds")["id"])
    for cli in (server, server, laptop):
        settle(cli)
    assert count_calls(machines) == {"/refunds": 1}
    assert list_texts(laptop)["posted /refunds"] == 1
    assert (query(clerk, schedule), query(clerk, SELECT_NOTICES)) == (due_times, notices)
    assert server("knowledge", "search", "valves", "--json").json["hits"]
    assert query(server.get_peer_dir("core"), "SELECT state FROM task") == [("scheduled",)]


@pytest.mark.slow
def test_machines_of_both_versions_share_approvals_and_copies(machines: Machines) -> None:
    """FORMAT-180."""
    old, server = machines.old_laptop, machines.server
    notices = query(server.get_peer_dir("clerk"), SELECT_NOTICES)
    settle(server)
    old("approve", find_approval(old, "/refunds")["id"])
    for cli in (server, server, old):
        settle(cli)
    assert count_calls(machines) == {"/refunds": 1}
    assert "posted /refunds" in machines.laptop("agent", "log", "clerk").stdout
    assert query(server.get_peer_dir("clerk"), SELECT_NOTICES) == notices


@pytest.mark.slow
def test_stewards_backup_signs_on_a_new_machine(machines: Machines) -> None:
    """FORMAT-2."""
    check_steward_backup(machines)


def test_all_totals_are_kept(machines: Machines) -> None:
    """FORMAT-2."""
    check_totals(machines, "request list --all", "agent log clerk")
