"""A form keeps its input after an error, shows the error beside its field, and runs only once."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.browser import NEEDS_BROWSER, Browser, open_dashboard
from tests.support.peer_cli import PeerCli

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]

PASSPHRASE = "right-horse"


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> PeerCli:
    cli = PeerCli(tmp_path_factory.mktemp("forms"))
    (cli.base / "secret").write_text(PASSPHRASE)
    key = ("--passphrase-file", str(cli.base / "secret"))
    cli("init", "share", "--as", "kay", *key, "--every", "never")
    cli("join", "share", "--name", "core")
    cli("member", "admit", "core", *key)
    cli("tick", "--all")
    return cli


@pytest.fixture(scope="module")
def browser(cli: PeerCli) -> Iterator[Browser]:
    with open_dashboard(cli, "kay") as window:
        yield window


def fill(browser: Browser, command: str, **fields: str) -> None:
    """Open a form of the Commands page, and type into its fields."""
    browser.visit("/run")
    browser.find(f"#{command} summary").send_keys("\n")
    for name, text in fields.items():
        browser.find(f"#{command} [name={name}]").send_keys(text)


def read_value(browser: Browser, command: str, name: str) -> str:
    return str(browser.find(f"#{command} [name={name}]").get_attribute("value"))


def list_received(cli: PeerCli, text: str) -> list[Any]:
    cli("tick", "--as", "core")
    messages = cli("inbox", "--as", "core", "--json").json
    return [message for message in messages if text in message["text"]]


def test_failed_form_keeps_its_text_and_file_and_can_be_sent_again(
    cli: PeerCli, browser: Browser, tmp_path: Path
) -> None:
    (file := tmp_path / "figures.csv").write_text("1,2")
    fill(browser, "send", to="cor", text="A long letter", attach=str(file))
    browser.press("Run", ".field-error", "#send")
    assert "named cor" in browser.read("#send label:has([name=to]) + .field-error")
    assert browser.driver.switch_to.active_element.get_attribute("name") == "to"
    assert read_value(browser, "send", "text") == "A long letter"
    browser.check_layout("commands-error")

    browser.find("#send [name=to]").send_keys("\ue010e")  # The End key, then the missing letter.
    browser.press("Run", "#send .command-output", "#send")
    [message] = list_received(cli, "A long letter")
    assert [each["name"] for each in message["attachments"]] == ["figures.csv"]
    assert (browser.count(".field-error"), read_value(browser, "send", "text")) == (0, "")


def test_output_stays_below_its_form_with_its_time(browser: Browser) -> None:
    fill(browser, "knowledge-mute", subject="payroll")
    browser.press("Run", "#knowledge-mute .command-output", "#knowledge-mute")
    assert browser.count(".form-result") == 0
    assert browser.find("#knowledge-mute button").is_displayed()
    fill(browser, "request-cancel", id="aaaa, bbbb")
    browser.press("Run", "#request-cancel .has-problem", "#request-cancel")
    assert "payroll is muted" in browser.read("#knowledge-mute .command-output")
    assert browser.count("#knowledge-mute .command-output time") == 1
    browser.check_layout("commands-output")


def test_text_that_resembles_a_secret_can_be_sent_anyway(cli: PeerCli, browser: Browser) -> None:
    sample = "ghp_" + "a1B2c3" * 6
    fill(browser, "send", to="core", text=f"A sample: {sample}")
    browser.press("Run", ".field-error", "#send")
    error = browser.read("#send label:has([name=text]) + .field-error")
    assert ("GitHub token" in error, "--" in error) == (True, False)
    assert list_received(cli, "A sample") == []
    browser.check_layout("commands-secret")
    browser.find("#send [name=allow_secret]").send_keys(" ")
    browser.press("Run", "#send .command-output", "#send")
    assert len(list_received(cli, "A sample")) == 1
    assert browser.count("[name=allow_secret]") == 0


def test_double_submission_sends_one_message(cli: PeerCli, browser: Browser) -> None:
    fill(browser, "send", to="core", text="Only once")
    browser.driver.execute_script(
        "arguments[0].click(); arguments[0].click()", browser.find("#send button")
    )
    browser.wait_until(lambda: not read_value(browser, "send", "text"))
    assert len(list_received(cli, "Only once")) == 1


def test_wrong_passphrase_is_reported_at_its_field_and_keeps_the_reason(
    cli: PeerCli, browser: Browser
) -> None:
    fill(browser, "halt", scope="core", reason="Wrong data", passphrase="wrong-horse")
    browser.driver.execute_script("window.confirm = () => true")
    browser.press("Run", ".field-error", "#halt")
    error = browser.read("#halt label:has([name=passphrase]) + .field-error")
    assert ("rong passphrase" in error, "--" in error) == (True, False)
    browser.find("#halt [name=passphrase]").clear()
    browser.find("#halt [name=passphrase]").send_keys(PASSPHRASE)
    browser.press("Run", "#halt .command-output", "#halt")
    [halt] = cli("network", "show", "--as", "kay", "--json").json["halts"]
    assert (halt["scope"].partition("@")[0], halt["reason"]) == ("core", "Wrong data")
    assert read_value(browser, "halt", "passphrase") == ""
