"""An owner with several machines or sites is told where mail is, and when it is dropped."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.agent_machines import Machine, create_laptop

pytestmark = pytest.mark.costly


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_laptop(tmp_path, monkeypatch)


def test_removal_tells_a_person_whose_question_waits(laptop: Machine) -> None:
    """HOSTED-5."""
    laptop.add_agent("books")
    server = laptop.invite("server", "--mine")
    assert "kay" in server("inbox").stdout
    [question] = server("send", "books", "Sales?", "--kind", "question", "--json").json["ids"]
    assert "Sales?" in laptop("agent", "remove", "books").stdout
    server("tick")
    assert [(row["re"], row["auto"]) for row in server("inbox", "--json").json] == [
        (question, True)
    ]


def test_report_names_its_routine(laptop: Machine) -> None:
    """FORMAT-205."""
    (laptop.base / "books").mkdir()
    (laptop.base / "books/agent.toml").write_text('[routines.sales]\nevery = "1d"\ntext = "Go."')
    laptop.add_agent("books")
    laptop("agent", "run", "books", "sales")
    laptop.take_turn("books")
    [report] = laptop("inbox", "--json").json
    assert (report["routine"], report["text"]) == ("sales", "Done.")
    assert "sales" in laptop("inbox").stdout


def test_second_site_gets_no_job_and_its_mail_is_pointed_out(
    laptop: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.service.scheduling.install.select_scheduler", pytest.fail)
    site = Machine(tmp_path / "site")
    site.base.mkdir()
    site("init", str(site.share), "--cluster", "depot", "--no-passphrase", "--every", "never")
    code = site("member", "invite", "lab", "--link", "--json").json["code"]
    laptop("network", "link", "add", str(site.share), "--code", code)
    code = site("member", "invite", "desk", "--mine", "--json").json["code"]
    laptop("join", str(site.share), "--code", code, "--every", "never")
    site("tick")
    assert "desk@depot" not in laptop("inbox").stdout
    site("send", "desk", "Low on wax.")
    laptop("tick", "--as", "desk@depot")
    assert "peer inbox --as desk@depot" in laptop("inbox").stdout
