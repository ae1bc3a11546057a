"""Settings: precedence of sources, validation, and edits that preserve the rest of the file."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from peer.home.config import settings, settings_editor
from soma_protocol.errors import UsageError

SETTINGS_TEXT = """\
# mine
[schedule]   # when
cron = "0 */2 * * *"  # every two hours # really
zone = "Europe/Berlin"

[run]
poll_s = 5
"""


@pytest.fixture
def folder(tmp_path: Path) -> str:
    (tmp_path / settings.SETTINGS_FILE).write_text(SETTINGS_TEXT)
    return str(tmp_path)


def read_settings_file(folder: str) -> str:
    return (Path(folder) / settings.SETTINGS_FILE).read_text()


def test_environment_overrides_settings_file_and_file_overrides_default(folder: str) -> None:
    resolved = {
        setting.name: setting
        for setting in settings.resolve_settings(folder, {"PEER_RUN_POLL_S": "7"})
    }
    assert (resolved["run.poll_s"].value, resolved["run.poll_s"].origin) == (7, "environment")
    assert (resolved["schedule.zone"].value, resolved["schedule.zone"].origin) == (
        "Europe/Berlin",
        "file",
    )
    assert (resolved["run.watch"].value, resolved["run.watch"].origin) == ("auto", "default")
    assert settings.load_settings(folder, {}).run.poll_s == 5
    assert settings.load_settings(None, {}).schedule.cron == "6h"
    assert set(resolved) == set(settings.list_setting_names())


def test_editing_a_setting_preserves_rest_of_file(folder: str) -> None:
    settings_editor.save_setting(folder, "schedule.cron", "17 4 * * *")
    assert read_settings_file(folder) == SETTINGS_TEXT.replace('"0 */2 * * *"', '"17 4 * * *"')
    settings_editor.save_setting(folder, "messages.attachments_mb", 3)
    assert read_settings_file(folder).endswith("poll_s = 5\n\n[messages]\nattachments_mb = 3\n")
    settings_editor.unset_setting(folder, "messages.attachments_mb")
    settings_editor.unset_setting(folder, "messages.attachments_mb")
    assert read_settings_file(folder) == SETTINGS_TEXT.replace('"0 */2 * * *"', '"17 4 * * *"')


def test_editing_a_setting_preserves_unicode_line_breaks_in_comments(folder: str) -> None:
    path = Path(folder) / settings.SETTINGS_FILE
    path.write_text("[run] # a\u2028b\x85c\npoll_s = 3 # d\u2029e\n")
    settings_editor.save_setting(folder, "run.poll_s", 4)
    assert read_settings_file(folder) == "[run] # a\u2028b\x85c\npoll_s = 4 # d\u2029e\n"


@pytest.mark.parametrize("layout", ["schedule.cron = {}\n", "schedule = {{cron = {}}}\n"])
def test_settings_in_dotted_keys_and_inline_toml_tables_are_edited_in_place(
    folder: str, layout: str
) -> None:
    (Path(folder) / settings.SETTINGS_FILE).write_text(layout.format('"0 1 * * *"'))
    settings_editor.save_setting(folder, "schedule.cron", "0 2 * * *")
    assert read_settings_file(folder) == layout.format('"0 2 * * *"')
    settings_editor.unset_setting(folder, "schedule.cron")
    assert read_settings_file(folder) == ""


def test_unsetting_a_setting_without_settings_file_creates_no_file(tmp_path: Path) -> None:
    path = Path(settings_editor.unset_setting(str(tmp_path), "run.poll_s"))
    assert path == tmp_path / settings.SETTINGS_FILE
    assert not path.exists()
    settings_editor.save_setting(str(tmp_path), "run.poll_s", 3)
    assert read_settings_file(str(tmp_path)) == "[run]\npoll_s = 3\n"


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ('[schedule]\ncorn = ""\n', r".*schedule\.corn.*schedule\.cron"),
        (
            '[schedule]\n\ncron = "0 0 * *"\n',
            "line 3: schedule.cron: .*'0 0 \\* \\*'.*cron expression",
        ),
        ("[run]\npoll_s = true\n", "line 2: run.poll_s: .*a whole number"),
        ("[run]\npoll_s = 0\n", "whole number from 1 to 3600"),
        ("[schedule]\ncron = 5\n", "a text in quotes"),
        ('# a\ncron = ""\n', "line 2: cron: .* outside any section"),
        ("[schedule]\ncron = \n", "line 2: invalid TOML: the value is missing"),
        ("[run]\nwatch = \u201cauto\u201d\n", "line 2: .*curly quote"),
        ('[run]\nwatch = "auto\xa0"\n', "line 2: run.watch: .*no-break space"),
        ('[work]\nread = "C:\\tools"\n', "line 2: .*Windows path"),
        pytest.param("[run]\nwatch = " + "[" * 5000, "line 2: .*nested", id="arrays"),
        pytest.param("[providers" + ".a" * 990 + "]", "line 1: .*nested", id="tables"),
        ('[run]\nx = "y"\n', "remove that line"),
        ('[shedule]\ncron = "5m"\n', "did you mean schedule.cron"),
        ('[WORK]\nsandbox = "on"\n', "did you mean work.sandbox"),
        ('[apj]\nx = "y"\n', "correct the name of its section"),
        ('[schedule]\nzone = "Mars/Olympus"\n', "unknown time zone"),
        ('[run]\nwatch = "never"\n', "choose from"),
    ],
)
def test_invalid_settings_file_error_names_location_and_problem(
    tmp_path: Path, content: str, message: str
) -> None:
    (tmp_path / settings.SETTINGS_FILE).write_text(content)
    with pytest.raises(UsageError, match=message) as caught:
        settings.load_settings(str(tmp_path), {})
    assert str(tmp_path / settings.SETTINGS_FILE) in str(caught.value)
    with pytest.raises(UsageError):
        settings_editor.save_setting(str(tmp_path), "run.poll_s", 2)
    assert (tmp_path / settings.SETTINGS_FILE).read_text() == content


def test_unreadable_settings_file_raises_instead_of_using_defaults(tmp_path: Path) -> None:
    (tmp_path / settings.SETTINGS_FILE).mkdir()
    with pytest.raises(UsageError, match=os.strerror(errno.EISDIR)):
        settings.load_settings(str(tmp_path), {})
    (tmp_path / settings.SETTINGS_FILE).rmdir()
    (tmp_path / settings.SETTINGS_FILE).write_bytes(b'[run]\nwatch = "\xff"\n')
    with pytest.raises(UsageError, match="UTF-8"):
        settings.load_settings(str(tmp_path), {})


def test_section_of_an_absent_part_is_ignored_and_kept(tmp_path: Path) -> None:
    """FORMAT-190."""
    path, text = tmp_path / settings.SETTINGS_FILE, "[garden] # Mine.\nrows = [1, 2]\n"
    path.write_text(text)
    settings_editor.save_setting(str(tmp_path), "run.poll_s", 7)
    loaded = settings.load_settings(str(tmp_path), {"PEER_GARDEN_ROWS": "3"})
    assert (loaded.run.poll_s, loaded.ignored_sections) == (7, ("garden",))
    assert text in path.read_text()


def test_invalid_setting_from_environment_or_command_line_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"PEER_RUN_POLL_S .*'two'"):
        settings.load_settings(None, {"PEER_RUN_POLL_S": "two"})
    with pytest.raises(UsageError, match="PEER_SCHEDULE_CRON"):
        settings.load_settings(None, {"PEER_SCHEDULE_CRON": "daily"})
    with pytest.raises(UsageError, match=r"run\.poll_s"):
        settings.parse_setting("poll_s", "3")
    for unknown_name in ("schedule.bogus", "nothing.at_all", "schedule"):
        with pytest.raises(UsageError, match="`peer config show`"):
            settings.parse_setting(unknown_name, "3")
    with pytest.raises(UsageError, match=r"nothing\.at_all.*`peer config show`"):
        settings_editor.unset_setting(str(tmp_path), "nothing.at_all")


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("[run]\npoll_s = 5\n", ""),
        ("# mine\n\n[run]\npoll_s = 5\n", "# mine\n"),
        ("[run]\n\npoll_s = 5\n\n[schedule]\ncron = '2m'\n", "[schedule]\ncron = '2m'\n"),
        ("[schedule]\ncron = '2m'\n\n[run]\npoll_s = 5\n", "[schedule]\ncron = '2m'\n"),
        ("[run] # mine\npoll_s = 5\n", "[run] # mine\n"),
        ("[run]\n# mine\npoll_s = 5\n", "[run]\n# mine\n"),
        ('[run]\nwatch = "auto"\npoll_s = 5\n', '[run]\nwatch = "auto"\n'),
        ("[run]\n\n[schedule]\ncron = '2m'\n", "[run]\n\n[schedule]\ncron = '2m'\n"),
    ],
)
def test_unsetting_last_setting_of_a_section_removes_the_section_unless_it_has_comments(
    tmp_path: Path, before: str, after: str
) -> None:
    """Sections with comments, and sections that were already empty, are kept."""
    (tmp_path / settings.SETTINGS_FILE).write_text(before)
    settings_editor.unset_setting(str(tmp_path), "run.poll_s")
    assert read_settings_file(str(tmp_path)) == after
