"""A retry, an override or a member's name never makes a page act on something else."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.interfaces.web.forms.submissions import MAX_UPLOAD_BYTES
from tests.support.browser import NEEDS_BROWSER, Browser, serve_without_ticks
from tests.support.peer_cli import PeerCli

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]
LOSE_REPLY = """
    const send = fetch;
    window.fetch = async (address, options) => {
      const reply = await send(address, options);
      if (options.method !== "POST") return reply;
      window.fetch = send;
      throw new TypeError("Failed to fetch");
    }"""


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    cli = PeerCli(tmp_path_factory.mktemp("guards"))
    cli("init", "share", "--as", "kay", "--no-passphrase", "--every", "never")
    cli("join", "share", "--name", "main")
    cli("member", "admit", "main")
    cli("tick", "--all")
    return cli


@pytest.fixture(scope="module")
def browser(cli: PeerCli) -> Iterator[Browser]:
    with serve_without_ticks(cli, "kay") as window:
        yield window


def compose(browser: Browser, text: str) -> None:
    browser.visit("/messages/new?to=main")
    browser.find("#text").send_keys(text)


def list_received(cli: PeerCli, start: str) -> list[str]:
    cli("tick", "--as", "main")
    texts = [message["text"] for message in cli("inbox", "--as", "main", "--json").json]
    return sorted(text for text in texts if text.startswith(start))


def test_retry_after_a_lost_reply_sends_only_an_edited_text(cli: PeerCli, browser: Browser) -> None:
    compose(browser, "Pay 5")
    for _ in range(2):
        browser.driver.execute_script(LOSE_REPLY)
        browser.press("Send", ".field-error")
    browser.find("#text").send_keys("0")
    browser.press("Send", "#thread")
    assert list_received(cli, "Pay") == ["Pay 5", "Pay 50"]


def test_send_anyway_covers_only_the_refused_text(cli: PeerCli, browser: Browser) -> None:
    compose(browser, "Sample: ghp_" + "a1B2c3" * 6)
    browser.press("Send", ".field-error")
    browser.find("[name=allow_secret]").send_keys(" ")
    browser.find("#text").send_keys(" Mine: ghp_" + "z9Y8x7" * 6)
    browser.press("Send", ".field-error, #thread")
    assert list_received(cli, "Sample") == []
    browser.find("[name=allow_secret]").send_keys(" ")
    browser.press("Send", "#thread")
    assert len(list_received(cli, "Sample")) == 1


def test_oversized_files_are_refused_without_an_upload(browser: Browser, tmp_path: Path) -> None:
    with (film := tmp_path / "film.mp4").open("wb") as file:
        file.truncate(MAX_UPLOAD_BYTES + 1)
    compose(browser, "The film")
    browser.find("[type=file]").send_keys(str(film))
    browser.driver.execute_script("window.fetch = () => Promise.reject(new TypeError())")
    browser.press("Send", ".field-error")
    assert "exceed 256 MiB" in browser.read("[type=file] + .field-error")


def test_member_cannot_take_an_id_of_the_page(browser: Browser) -> None:
    browser.visit("/network?member=main")
    assert browser.read(".member[open] .name") == "main"
    assert browser.count("[id=main]") == 1
