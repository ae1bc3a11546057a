"""Edits of JSON and TOML keep the user's content and can be reverted, whatever the layout."""

from __future__ import annotations

import json
import tomllib
from collections import Counter
from typing import Any

import pytest
import tomlkit
from hypothesis import given
from hypothesis import strategies as st

from peer.extensions.engines.connect.config_documents import (
    is_same_value,
    parse_config,
    revert_change,
    update_config,
)
from peer.extensions.engines.connect.config_files import (
    ConfigEntry,
    ServerEntry,
)
from peer.extensions.engines.connect.connector import load_connector
from peer.extensions.engines.json_editor import JsonError, list_comments, parse_json, update_json
from tests.support.agents.config_entries import ValueEntry, make_list_entry

TEXTS = st.sampled_from(["a", "b", "é", "// c", "/* d", '"', "\\", ",]", "\n", "\ud800", ""])
VALUES = st.recursive(
    st.sampled_from([None, True, 1, 0.5]) | TEXTS,
    lambda children: st.lists(children, max_size=4) | st.dictionaries(TEXTS, children, max_size=3),
    max_leaves=8,
)
OBJECTS = st.dictionaries(TEXTS, VALUES, max_size=4)
GAPS = st.sampled_from(["", "", " ", "\n", "\n  ", "\n\t", ' // x, "}\n', "/* y, ] */", "/*\n*/"])
WORDS = st.sampled_from(["a", "b", "ours"])
SETTINGS = st.fixed_dictionaries(
    {},
    optional={
        "theme": WORDS,
        "servers": st.dictionaries(WORDS, st.fixed_dictionaries({"command": WORDS})),
        "rules": st.fixed_dictionaries({}, optional={"allow": st.lists(WORDS, max_size=3)}),
    },
)


@st.composite
def json_layouts(draw: st.DrawFn, values: dict[str, Any]) -> str:
    """Return a JSONC document with random spacing, comments and trailing commas."""

    def format_value(value: Any) -> str:
        if isinstance(value, dict):
            members = [f"{format_value(key)}:{format_value(value[key])}" for key in value]
            brackets = "{}"
        elif isinstance(value, list):
            members = [format_value(element) for element in value]
            brackets = "[]"
        else:
            return draw(GAPS) + json.dumps(value) + draw(GAPS)
        comma = draw(st.sampled_from(["", ","])) if members else ""
        return draw(GAPS) + brackets[0] + ",".join(members) + comma + draw(GAPS) + brackets[1]

    return draw(encodings(format_value(values) + draw(GAPS)))


@st.composite
def toml_layouts(draw: st.DrawFn, values: dict[str, Any]) -> str:
    """Return a TOML document with comments, and with tables, dotted keys or inline tables."""
    lines: list[str] = []
    sections: list[str] = []
    for key, value in values.items():
        style = draw(st.sampled_from(["table", "dotted", "inline"]))
        if isinstance(value, dict) and style == "table":
            sections += [f"[{key}]", *(f"{name} = {format_toml(value[name])}" for name in value)]
        elif isinstance(value, dict) and value and style == "dotted":
            lines += [f"{key}.{name} = {format_toml(value[name])}" for name in value]
        else:
            lines.append(f"{key} = {format_toml(value)}")
    endings = st.sampled_from(["\n", "\n\n", " # x\n", "\n# x\n"])
    text = "".join(line + draw(endings) for line in lines + sections)
    if draw(st.booleans()):
        text = text.replace('"]', '", # x\n]')
    return draw(encodings(text.removesuffix(draw(st.sampled_from(["", "\n"])))))


def format_toml(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {format_toml(value[key])}" for key in value) + "}"
    return str(tomlkit.item(value).as_string())


def encodings(text: str) -> st.SearchStrategy[str]:
    return st.sampled_from([text, text.replace("\n", "\r\n"), f"\ufeff{text}"])


def add_entries(text: str, file: str) -> tuple[str, list[ConfigEntry]]:
    entries: list[ConfigEntry] = [
        ServerEntry(file, ("servers", "peer"), {"env": {"PEER_AGENT": "core@lab"}}),
        ValueEntry(file, ("theme",), "ours"),
        make_list_entry(file, ("rules", "allow"), ["ours", "more"]),
    ]
    for entry in entries:
        text = entry.add_to(text, {}, [])
    return text, entries


@pytest.mark.integration
@given(st.data(), OBJECTS, OBJECTS)
def test_json_update_yields_the_requested_values_and_keeps_every_comment(
    data: st.DataObject, old: dict[str, Any], new: dict[str, Any]
) -> None:
    text = data.draw(json_layouts(old))
    assert is_same_value(parse_json(text), old)
    assert update_json(text, old) == text
    updated = update_json(text, new)
    updated.encode()
    assert is_same_value(parse_json(updated), new)
    assert Counter(list_comments(updated)) == Counter(list_comments(text))
    assert updated.startswith("\ufeff") == text.startswith("\ufeff")
    assert updated.endswith("\n") == text.endswith("\n")
    assert "\r\n" not in text or "\n" not in updated.replace("\r\n", "")


@given(OBJECTS.filter(bool), VALUES, st.sampled_from([None, 2, 4, "\t"]))
def test_added_json_key_follows_the_layout_and_its_removal_restores_the_text(
    values: dict[str, Any], added: Any, indent: int | str | None
) -> None:
    def format_document(document: dict[str, Any]) -> str:
        text = json.dumps(document, indent=indent, ensure_ascii=False)
        return text.encode(errors="backslashreplace").decode()

    updated = update_json(format_document(values), values | {"new": added})
    assert updated == format_document(values | {"new": added})
    assert update_json(updated, values) == format_document(values)


@pytest.mark.integration
@given(OBJECTS, OBJECTS, st.sampled_from([None, 2]))
def test_plain_json_stays_plain(old: dict[str, Any], new: dict[str, Any], indent: int) -> None:
    assert json.loads(update_json(json.dumps(old, indent=indent), new)) == new


@pytest.mark.parametrize("text", ["{,}", '{"a": [,]}', '{"a": 1,,}', "{} /*", '{"a": NaN}', "[]"])
def test_invalid_json_is_rejected(text: str) -> None:
    with pytest.raises(JsonError):
        parse_json(text)


def test_every_copy_of_a_repeated_json_key_is_removed() -> None:
    assert update_json('{"a": 1, "b": 2, "a": 3}', {"b": 2}) == '{"b": 2}'


@pytest.mark.parametrize(
    "array", ['["a", "b", # x\n]', '["a", "b" # x\n]', '[\n  "a", # x\n  "b"\n]', "[ # x\n]"]
)
def test_appending_to_a_toml_array_and_undoing_it_keeps_its_comments(array: str) -> None:
    text = f"allow = {array}\n"
    elements = tomllib.loads(text)["allow"]
    for wanted in ([*elements, "c", "d"], elements):
        text = update_config(text, "config.toml", {"allow": wanted})
        assert tomllib.loads(text) == {"allow": wanted}
        assert "# x" in text


@pytest.mark.integration
@pytest.mark.parametrize("file", ["settings.json", "config.toml"])
@given(st.data(), SETTINGS)
def test_revert_keeps_later_changes_and_restores_the_other_values(
    file: str, data: st.DataObject, settings: dict[str, Any]
) -> None:
    """SESS-56."""
    is_toml = file.endswith(".toml")
    before = data.draw(toml_layouts(settings) if is_toml else json_layouts(settings))
    after, entries = add_entries(before, file)
    assert add_entries(after, file)[0] == after
    values = parse_config(after, file)
    values["servers"]["peer"]["timeout"] = 9
    for edit in data.draw(st.sets(st.sampled_from(["theme", "server", "rule"]))):
        for document in (values, settings := json.loads(json.dumps(settings))):
            if edit == "theme":
                document["theme"] = "later"
            elif edit == "server":
                document.setdefault("servers", {})["later"] = {"command": "later"}
            else:
                document.setdefault("rules", {}).setdefault("allow", []).append("later")
    current = update_config(after, file, values)
    stripped = current
    for entry in entries:
        stripped = entry.remove_from(stripped, {})

    reverted = revert_change(file, before=before, after=after, current=current, stripped=stripped)

    assert parse_config(reverted, file) == settings
    for text in (after, reverted):
        assert [text.count(mark) for mark in "xy"] == [before.count(mark) for mark in "xy"]
        if is_toml:
            tomllib.loads(text.removeprefix("\ufeff"))


@given(st.text("a \n").flatmap(encodings), st.text("b\n", min_size=1))
def test_revert_of_appended_lines_keeps_the_text_before_and_after_them(
    before: str, later: str
) -> None:
    """SESS-56."""
    after = before + "ours\n"
    current = after + later
    reverted = revert_change(
        "SKILL.md", before=before, after=after, current=current, stripped=current
    )
    assert reverted == before + later


@pytest.mark.parametrize("table", ["permissions.work", "permissions.work.filesystem"])
def test_removing_the_home_rules_keeps_an_empty_codex_profile(table: str) -> None:
    rules = load_connector("codex").settings[-1]
    placeholders = {"home": "home"}
    text = rules.add_to(f"[{table}]\n", placeholders, [])
    assert "deny" in text
    remainder = parse_config(rules.remove_from(text, placeholders), rules.file)
    assert remainder == {"permissions": {"work": {"filesystem": {}}}}
