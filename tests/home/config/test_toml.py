"""Tests for the one wording of the errors in TOML files."""

from __future__ import annotations

from typing import Literal

import pytest
from pydantic import Field

from peer.home.config.toml_model import PathText, TomlModel, parse_model
from peer.home.config.toml_source import MAX_TOML_BYTES, read_source
from soma_protocol.errors import UsageError


class Job(TomlModel):
    text: str = Field(examples=["Report."])
    cost: float = Field(1, le=100, examples=[2.5])


class Document(TomlModel):
    text: str | list[str] = ""
    path: PathText = ""
    level: Literal["very low", "high"] = "high"
    jobs: list[str | Job] = Field([])


MISTAKES = [
    ("text = \u201cx\u201d", 2, "curly quote"),
    ('text = "x\u201d', 2, "curly quote"),
    ('text\xa0= "x"', 2, "no-break space"),
    ('\u200btext = "x"', 2, "zero width space"),
    ('level = "very\xa0low"', 2, "no-break space"),
    (r'text = "C:\Users\ann"', 2, "Windows path"),
    (r'text = "C:\temp\new"', 2, "Windows path"),
    (r'text = "python D:\new\turn.py"', 2, "Windows path"),
    (r'text = "tools\run.bat"', 2, "Windows path"),
    (r'text = "\\nas\team"', 2, "Windows path"),
    ('text = "C:\\temp\\"', 2, "Windows path"),
    (r'path = "docs\new"', 2, "Windows path"),
    ("[[jobs]]\ncost = 2,50", 3, "comma"),
    ("jobs = [{ cost = 2,50 }]", 2, "comma"),
    ('[[jobs]]\ntext = ""\ncost = "2,50"', 4, "without a comma, as in cost = 2.5"),
    ('text = "a"\ntext = "b"', 3, "defined twice"),
    ('```toml\ntext = "a"\n```', 2, "Markdown"),
    ("<<<<<<< HEAD", 2, "merge conflict"),
    ("text = 6h", 2, "without quotes"),
    ('\ntext = """a\n\n', 3, "no closing quote"),
    ('text = [\n"a",', 2, "closing bracket"),
    ("text = " + "[" * 5000, 2, "nested too deeply"),
    ("text = " + "[" * 40 + "]" * 40, 2, "nested too deeply"),
    ("text = " + "{a = " * 200 + "1" + "}" * 200, 2, "nested too deeply"),
    ("a." * 50_000 + "a = 1", 2, "nested too deeply"),
    ("[" + "a." * 900 + "a]", 2, "nested too deeply"),
    ("text = " + "9" * 5000, 2, "too large"),
    (r'text = "\u0000"', 2, "null character"),
    ("text = 1", 2, "text: the type is wrong; write a text in quotes or a list"),
    ('text = [\n"a, ]",\n1\n]', 4, "write a text in quotes"),
    ('[[jobs]]\ntext = ""\n[[jobs]]\ntxt = ""', 5, "jobs.txt: unknown key; did you mean text?"),
    ("[[jobs]]", 2, 'jobs.text: this key is required; add text = "Report."'),
    ('[[jobs]]\ntext = ""\ncost = 101', 4, "out of range; use at most 100"),
    ('[[jobs]]\ntext = ""\ncost = nan', 4, "finite number"),
]


@pytest.mark.parametrize(("source", "line", "cause"), MISTAKES, ids=lambda value: str(value)[:30])
def test_mistake_is_refused_with_its_line_and_cause(source, line, cause) -> None:
    with pytest.raises(UsageError) as raised:
        parse_model(Document, "a.toml", f"# A comment.\n{source}\n")
    assert str(raised.value).startswith(f"a.toml, line {line}: ")
    assert cause in str(raised.value)
    assert raised.value.remedy


@pytest.mark.parametrize(
    ("written", "value"),
    [
        (r"'C:\temp\new'", r"C:\temp\new"),
        (r'"C:\\temp\\new"', r"C:\temp\new"),
        (r'"Plan B:\ndo it\r\n\tnow" # "C:\temp"', "Plan B:\ndo it\r\n\tnow"),
        ('"\u201cHi\u201d,\xa02,50"', "\u201cHi\u201d,\xa02,50"),
    ],
)
def test_intended_backslashes_and_typography_are_kept(written, value) -> None:
    assert parse_model(Document, "a.toml", f"text = {written}").text == value


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_file_in_a_certain_encoding_is_read(tmp_path, encoding) -> None:
    (tmp_path / "a.toml").write_bytes('#\r\ntext = "Café"\r\n'.encode(encoding))
    assert read_source(str(tmp_path / "a.toml")) == '#\ntext = "Café"\n'


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ('#\ntext = "Café"\n'.encode("cp1252"), "line 2: the text is not UTF-8"),
        (b"#" * (MAX_TOML_BYTES + 1), "larger than 1 MiB"),
    ],
    ids=["cp1252", "large"],
)
def test_uncertain_or_large_file_is_refused(tmp_path, content, cause) -> None:
    (tmp_path / "a.toml").write_bytes(content)
    with pytest.raises(UsageError, match=cause):
        read_source(str(tmp_path / "a.toml"))
