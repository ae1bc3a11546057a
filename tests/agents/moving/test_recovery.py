"""An agent's copies meet the loss of a home, a repair and a removal."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from peer import Turn
from soma_protocol.errors import SecretError
from tests.support.moves import Shop, list_served, take_turns

pytestmark = pytest.mark.integration


def list_offered(shop: Shop) -> list[Path]:
    return list(shop.laptop.share.glob("peers/books/copies/kay/books/*"))


def test_reinstalled_machine_gets_its_agent_back_each_time(shop: Shop) -> None:
    laptop, server = shop.laptop, shop.server
    for text in ("One.", "Two."):
        shutil.rmtree(server.home)
        shutil.rmtree(shop.directory)
        server("join", str(laptop.share), "--name", "server", "--rekey", "--every", "never")
        with server.open("server") as host:
            laptop("member", "admit", "server", "--rekey", "--fingerprint", host.fingerprint)
        shop.ask(text)
        shop.sync()
        server("tick")
        moved = server("agent", "move", "books", str(shop.directory), "--yes")
        assert "revoke server" not in moved.stdout
        laptop("member", "admit", "books")
        shop.sync()
        assert list_served(server) == [text]
        assert not list(server.home.glob("peers/*/copies/books"))
        laptop("tick")
    assert len(server("agent", "log", "books", "--json").json) == 2


def test_agent_that_lost_its_database_continues_from_the_copy(shop: Shop) -> None:
    shop.ask("One.")
    take_turns(shop.server)
    shop.sync()
    for path in shop.server.home.glob("peers/books.*/home.db*"):
        path.unlink()
    shop.server("member", "repair", "--as", "books")
    shop.sync()
    unconfirmed = shop.server.run(["agent", "add", "books", str(shop.directory)])
    assert "peer agent move books" in " ".join(unconfirmed.stderr.split())
    shop.move()
    assert len(shop.laptop("agent", "log", "books", "--json").json) == 1
    assert not list_offered(shop)


def test_removed_agent_can_be_deleted_everywhere(shop: Shop) -> None:
    laptop = shop.laptop
    laptop("network", "inspect", str(list_offered(shop)[0]), code=2)
    laptop("agent", "remove", "books", "--yes", code=3)
    assert shop.server("agent", "remove", "books", "--json").json["copy_machines"] == ["kay"]
    assert not list_offered(shop)
    laptop("member", "revoke", "books")
    assert laptop.run(["agent", "remove", "books"]).exit_code
    assert list(laptop.home.glob("peers/*/copies/books"))
    laptop("agent", "remove", "books", "--yes")
    shop.sync()
    assert not list(laptop.home.glob("peers/*/copies/books"))


@pytest.mark.parametrize("ending", ["remove", "replace"])
def test_record_of_a_payment_outlives_the_agent_and_its_copy(shop: Shop, ending: str) -> None:
    """CALL-13."""
    shop.ask("Refund.")
    take_turns(shop.server, lambda turn: str(turn.call("shop", "POST", "/refunds", data={"to": 7})))
    shop.sync()
    shop.server("agent", "remove", "books")
    assert "POST /refunds" in shop.server("agent", "log", "books").stdout
    shop.laptop("member", "revoke", "books")
    if ending == "remove":
        shop.laptop("agent", "remove", "books", "--yes")
    else:
        shop.server.add_agent("books")
        shop.laptop("member", "admit", "books", "--reuse")
        shop.sync()
        assert "peer agent log books 0" in shop.server("agent", "log", "books").stderr
    for machine in (shop.server, shop.laptop):
        [call] = machine("agent", "log", "books", "0", "--json").json
        assert (call["path"], call["outcome"], "7" in call["data"]) == ("/refunds", "done", True)


def test_link_with_a_token_reaches_the_owner_and_the_other_machine(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SECRET-4, SNAPSHOT-5."""
    link = "https://track.example.org/parcel?token=k3x9q2m7w4z8r5t1"
    monkeypatch.setenv("SHOP_PASSWORD", "plum-Tart-91")

    def answer(turn: Turn) -> str:
        for recipient, text in (("all", link), ("kay", "plum-Tart-91")):
            with pytest.raises(SecretError):
                turn.send(recipient, text)
        (shop.directory / "NOTES.md").write_text(link)
        with pytest.raises(SecretError):
            turn.send("kay/editor", link)
        turn.send("kay", "The notes.", attachments=[shop.directory / "NOTES.md"])
        return link

    shop.ask("Where is the parcel?")
    take_turns(shop.server, answer)
    shop.sync()
    assert shop.list_answers() == [link]
    shop.move(living=shop.server)
    assert (shop.laptop.base / "books/NOTES.md").read_text() == link


def test_doctor_accepts_the_files_of_snapshots_and_copies(shop: Shop) -> None:
    for machine in (shop.laptop, shop.server):
        stores = list(machine.home.rglob("snapshots"))
        assert stores
        report = machine.run(["doctor", "--json"]).stdout
        assert str(stores[0].parent) not in report


def test_agent_outlives_the_stewards_machine_with_a_backup_of_its_key(
    shop: Shop, tmp_path: Path
) -> None:
    laptop, server = shop.laptop, shop.server
    shop.move(living=server)
    shop.ask("Before.")
    take_turns(laptop)
    shop.sync()
    passphrase = tmp_path / "passphrase"
    passphrase.touch(0o600)
    passphrase.write_text("correct horse battery staple")
    unlock = ("--passphrase-file", str(passphrase))
    laptop("steward", "protect", "--new-passphrase-file", str(passphrase))
    laptop("steward", "backup", str(tmp_path / "usb"), *unlock)
    shutil.rmtree(laptop.home)

    server("steward", "restore", str(tmp_path / "usb"))
    assert shop.move(server, *unlock)["admitted"]

    server("send", "books", "After.", "--kind", "question")
    assert list_served(server) == ["After."]
    assert len(server("agent", "log", "books", "--json").json) == 2
