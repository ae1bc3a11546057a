"""Quote, split and run command lines.

The syntax depends on the reader of the command line:

- The user pastes it into a terminal: `quote_argument` and `join_command`.
- A particular shell runs it: `quote_posix`, `join_posix` and `join_powershell`.
- It is a setting that names a program, and no shell runs it: `split_command`.
- It is a check or a shell task: `build_shell_command`. These travel between machines, so Windows
  runs them in the `sh` of Git for Windows. Without `sh`, only shell tasks run, in cmd.exe.
"""

from __future__ import annotations

import errno
import os
import re
import shlex
import sys
from collections.abc import Iterable
from contextlib import suppress

from peer.platform.programs import find_program, get_system_directory

HAS_WINDOWS_SHELLS = sys.platform == "win32"
CMD_OPTIONS = ("/d", "/v:off", "/s", "/c")  # No AutoRun, no `!`, and the script is in quotes.
_MAX_MSYS_ARGUMENT_CHARS = 8_000  # Git's `sh` silently drops the end of a longer argument.
# PowerShell splits a bare option at a dot or a colon, and expands a leading `@` or `~`.
_BARE_WINDOWS_WORD = r"[\w./\\][\w./\\:@+~-]*|--?\w[\w-]*"
# One of the two shells interprets these inside double quotes. PowerShell accepts curly quotes.
_SPECIAL_IN_DOUBLE_QUOTES = r'["“”„$`%\r\n]|\\\Z'
_CMD_OPERATOR = r"[&|<>\r\n]"
# In cmd.exe, a comment, condition or loop extends over every command that is joined to its line.
_CMD_REST_OF_LINE = r"(?i)(?:^|[&|(])[\s@]*(?::|(?:rem|if|for)\b)"


def quote_posix(argument: str) -> str:
    """Quote a string so that a POSIX shell reads it as exactly one argument."""
    return shlex.quote(argument)


def join_posix(arguments: Iterable[str]) -> str:
    """Join a program and its arguments into a command line for a POSIX shell."""
    return shlex.join(arguments)


def quote_powershell(text: str) -> str:
    """Return a PowerShell string literal in which nothing is expanded."""
    return "'" + re.sub("['‘’‚‛]", r"\g<0>\g<0>", text) + "'"


def join_powershell(arguments: Iterable[str]) -> str:
    """Join a program and its arguments into a PowerShell statement."""
    words = [
        word if re.fullmatch(_BARE_WINDOWS_WORD, word) else quote_powershell(word)
        for word in arguments
    ]
    return " ".join(["&", *words])


def quote_argument(argument: str) -> str:
    """Quote a string so that the user's shell reads it as exactly one argument.

    On Windows, the result always works in PowerShell, and also in cmd.exe where that is possible.
    """
    if not HAS_WINDOWS_SHELLS:
        return quote_posix(argument)
    if re.fullmatch(_BARE_WINDOWS_WORD, argument):
        return argument
    if re.search(_SPECIAL_IN_DOUBLE_QUOTES, argument) and not re.search(_CMD_OPERATOR, argument):
        return quote_powershell(argument)
    # cmd.exe ignores single quotes, so it would run the text after an operator as a command.
    escaped = re.sub(_SPECIAL_IN_DOUBLE_QUOTES, lambda match: f"$([char]{ord(match[0])})", argument)
    return f'"{escaped}"'


def join_command(arguments: Iterable[str]) -> str:
    """Join a program and its arguments into a command line for the user's shell."""
    line = " ".join(map(quote_argument, arguments))
    # PowerShell would print a quoted program's name instead of running it.
    return f"& {line}" if HAS_WINDOWS_SHELLS and line.startswith(("'", '"')) else line


def split_posix(line: str) -> tuple[str, ...]:
    """Reverse `join_posix` on any system, or return nothing if the quoting is damaged."""
    try:
        return tuple(shlex.split(line))
    except ValueError:
        return ()


def split_command(command_line: str) -> list[str]:
    """Split a command line into arguments, honouring both kinds of quotes but expanding nothing.

    On Windows, a backslash is an ordinary character.

    Raises:
        ValueError: A quote is not closed, or the line ends with an escape character.
    """
    lexer = shlex.shlex(command_line, posix=True)
    lexer.whitespace_split = True
    lexer.commenters = ""
    if HAS_WINDOWS_SHELLS:
        lexer.escape = ""
    return list(lexer)


def split_script(script: str) -> list[str]:
    """Return the words and operators of a shell script, up to a quote that is not closed."""
    lexer = shlex.shlex(script, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    lexer.commenters = ""
    words: list[str] = []
    with suppress(ValueError):
        words.extend(lexer)
    return words


def find_git_shell(name: str) -> str | None:
    """Return the path of `sh` or `bash` in Git for Windows, which does not put them on PATH."""
    git = find_program("git")
    # For a copy in `C:\tools`, the search would reach `C:\bin`, which any user can create.
    if git is None or os.path.basename(os.path.dirname(git)).lower() not in ("bin", "cmd"):
        return None
    root = os.path.dirname(os.path.dirname(git))
    if os.path.basename(root).lower() in ("mingw32", "mingw64", "ucrt64", "clangarm64"):
        root = os.path.dirname(root)
    return find_program(os.path.join(root, "bin", name))


def find_posix_shell() -> str | None:
    """Return the name or path of `sh`, or None on a Windows machine that has none."""
    if HAS_WINDOWS_SHELLS:
        return find_git_shell("sh") or find_program("sh")
    return "sh"


def build_shell_command(script: str) -> list[str]:
    """Return the command that runs a script. Start it with `start_process_tree`.

    Raises:
        OSError: The shell would skip part of the script.
    """
    shell = find_posix_shell()
    if shell is None:
        # cmd.exe would ignore all lines but the first.
        lines = [line.strip() for line in script.split("\n") if line.strip()]
        if any(re.search(_CMD_REST_OF_LINE, line) for line in lines[:-1]):
            reason = "the lines after a comment, `if` or `for` could be skipped; use a batch file"
            raise OSError(errno.EINVAL, reason, "cmd.exe")
        return [os.path.join(get_system_directory(), "cmd.exe"), *CMD_OPTIONS, "&& ".join(lines)]
    return [shell, "-c", _protect_from_msys(script) if HAS_WINDOWS_SHELLS else script]


def _protect_from_msys(script: str) -> str:
    """Return an equivalent script that survives the command-line parser of Git's `sh`.

    That parser halves doubled backslashes, and expands an argument that is not in quotes. The
    leading space makes `subprocess` add the quotes.
    """
    if "\\\\" in script:
        escaped = quote_posix(script.replace("\\", "\\0134"))
        script = f'eval "$(printf %b {escaped})"'
    if len(script) > _MAX_MSYS_ARGUMENT_CHARS:
        raise OSError(errno.E2BIG, "the command is too long for Windows; put it in a file", "sh")
    return f" {script}"
