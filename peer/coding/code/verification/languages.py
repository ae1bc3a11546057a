"""Recognize source files, and break them in a way that still compiles.

The inserted statement fails when it runs, and reports `MARKER`. Its source has only the factors of
that number, so a compiler or a linter that quotes the line cannot be mistaken for a test. It has no
other effect, unlike an inverted condition, which could loop forever or delete the wrong files.
"""

from __future__ import annotations

import ast
import re
import warnings
from collections.abc import Mapping
from typing import NamedTuple

MARKER = str(7919 * 7907)
# This is invalid in every language, also in those that are embedded in HTML.
SYNTAX_ERROR = '<script><?php )]} "\n'


class Language(NamedTuple):
    """A programming language.

    Attributes:
        name: The name that users see.
        suffixes: The suffixes of its source files.
        manifests: The patterns of the files that make a directory one of its packages.
        position: A regular expression for the text after which `statement` is inserted.
        statement: Fails if `$on` is 1, and does nothing if that is 0. It can name groups.
    """

    name: str
    suffixes: str
    manifests: str
    position: str = r"(?!)"
    statement: str = ""


_C_FUNCTION = (
    r"^(?=.{0,200}$)[ \t]*+(?!else|new|switch|.*\b(record|class|constexpr)\b)"
    r"\w[^=;(\n]*\s\*?(?!switch)[\w:]++ ?\([^;{}]{0,400}\)[\w ,]{0,80}+\s{0,40}+\{$"
    r"(?!\s*+(super|this)\()"
)
LANGUAGES = (
    Language(
        "Python",
        "py",
        "pyproject.toml setup.py setup.cfg requirements.txt Pipfile",
        r"^(?=if __name__|[a-z][\w.]*\()|\Z",
        '\nint(str(7919 * 7907) + "x" * $on)\n',
    ),
    Language(
        "JavaScript",
        "js cjs mjs jsx ts cts mts tsx vue svelte astro",
        "package.json deno.json",
        r"^(?=</script>|[a-z][\w.]*\()|\Z",
        "\n// prettier-ignore\n"
        "if (Date.now() * $on > 0) { throw new Error(String(7919 * 7907)) }"
        " // eslint-disable-line\n",
    ),
    Language(
        "Go",
        "go",
        "go.mod",
        r"^func .*(?<!struct)(?<!interface) \{$",
        "\n\tif $on > 0 {\n\t\tpanic(7919 * 7907)\n\t}",
    ),
    Language(
        "Rust",
        "rs",
        "Cargo.toml",
        r"^( *+)(pub\S* )?(async )?fn [^;{]{0,400}\{(?!\})",
        r'\n\1    assert!(line!() > $on << 30, "{}", 7919 * 7907);',
    ),
    Language(
        "Java",
        "java",
        "pom.xml build.gradle{,.kts}",
        _C_FUNCTION,
        'if ($on > 0) { throw new AssertionError("" + 7919 * 7907); }',
    ),
    Language(
        "Kotlin",
        "kt",
        "pom.xml build.gradle{,.kts}",
        r"\bfun (?!interface)[^=\n]{0,300}\{$",
        "kotlin.check($on == 0) { 7919 * 7907 }",
    ),
    Language(
        "C#",
        "cs",
        "*.csproj",
        _C_FUNCTION,
        "int.Parse(7919 * 7907 + new string('x', $on));",
    ),
    Language(
        "C",
        "c h cc cpp cxx hpp",
        "/CMakeLists.txt /meson.build configure.ac",
        _C_FUNCTION,
        # C89 allows only a declaration before other declarations.
        "int mutant __attribute__((unused)) = $on ? ((void)__builtin_trap(), 1) : 0;",
    ),
    Language(
        "Ruby", "rb", "Gemfile *.gemspec", r"\Z", "\nraise((7919 * 7907).to_s) if $on.positive?\n"
    ),
    Language(
        "PHP",
        "php",
        "composer.json",
        r"\bfunction \w+\([^;{]{0,400}\{$",
        r"if (time() * $on) { throw new \\Error((string) (7919 * 7907)); }",
    ),
    Language("Perl", "pl pm", "", r"^[ \t]*+sub \w.{0,200}\n?\{$", "die 7919 * 7907 if $on;"),
    Language("Shell", "sh bash", "", r"\A(#.*\n)*", '[ "$(($on * $$))" = 0 ] || exit 1\n'),
    Language("Swift", "swift", "Package.swift"),
    Language("Dart", "dart", "pubspec.yaml"),
    Language("Elixir", "ex exs", "mix.exs"),
    Language("Scala", "scala", "build.sbt"),
    Language("other", "zig fs m mm groovy hs ml clj erl lua jl R tf", "build.zig *.cabal"),
)
_BY_SUFFIX = {suffix: language for language in LANGUAGES for suffix in language.suffixes.split()}


def find_language(path: str) -> Language | None:
    """Return the language of a source file, or None for any other file."""
    return _BY_SUFFIX.get(path.rpartition(".")[2]) if "." in path else None


def insert_failures(
    language: Language, texts: Mapping[str, str], *, is_enabled: bool = True
) -> dict[str, str]:
    """Return the files that have a place for the failing statement, with that statement.

    Args:
        language: The language of the files.
        texts: Their contents, by path.
        is_enabled: False gives the control, whose statement looks the same but does not fail.
    """
    statement = language.statement.replace("$on", str(int(is_enabled)))
    broken = dict(texts)
    if language.name == "Python":  # Installing a package often imports it, which is not a test.
        broken = {path: _break_functions(text, statement.strip()) for path, text in texts.items()}
    if broken == texts:
        position = re.compile(language.position.replace("{$", r"{(?=\r?$)"), re.MULTILINE)
        count = int(language.position.endswith(r"\Z"))  # A module needs to fail only once.
        for path, text in texts.items():
            broken[path] = position.sub(rf"\g<0>{statement}", text, count)
    return {path: text for path, text in broken.items() if text != texts[path]}


def _break_functions(source: str, statement: str) -> str:
    """Return a Python module with a statement after the docstring of each function."""
    try:
        with warnings.catch_warnings(action="ignore"):
            module = ast.parse(source)
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return source
    lines = source.encode().splitlines(keepends=True)
    for node in ast.walk(module):
        if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        for first in node.body[ast.get_docstring(node) is not None :][:1]:
            index = min(each.lineno for each in [first, *getattr(first, "decorator_list", ())]) - 1
            before, after = lines[index][: first.col_offset], lines[index][first.col_offset :]
            if not after.startswith(b"..."):
                separator = b"; " if before.strip() else b"\n" + before
                lines[index] = before + statement.encode() + separator + after
    return b"".join(lines).decode()
