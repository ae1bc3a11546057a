"""Checks that only the platform layer, the schedulers and the sandbox depend on the system."""

from __future__ import annotations

import ast
import re
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.conftest import Source

ALLOWED_PATHS = (
    "peer/platform/",
    "registry/soma_registry/platform.py",
    "peer/service/scheduling/",
    "peer/engines/sandbox/",
)
# Names that identify the system, and modules that only some systems have.
SYSTEM_NAME = re.compile(
    r"sys\.(platform|getwindowsversion)|os\.(name|uname|supports_\w+)"
    r"|platform\.(system|platform|uname|mac_ver|win32_ver)"
    r"|(_winapi|ctypes|fcntl|grp|msvcrt|pty|pwd|termios|tty|winreg)(\.\w+)?"
    r"|(?i:[\w.]+\.(is_|on_)(windows|macos|linux|posix))"
)
# Looking for an attribute of these modules is another way to identify the system.
VARYING_MODULES = {"errno", "os", "select", "signal", "socket", "stat", "subprocess", "time"}


def depends_on_system(node: ast.AST) -> bool:
    match node:
        case ast.Attribute(attr="winerror") | ast.Constant("winerror"):
            return True
        case ast.Attribute(ast.Name(owner), name):
            return bool(SYSTEM_NAME.fullmatch(f"{owner}.{name}"))
        case ast.Import(aliases):
            return any(SYSTEM_NAME.fullmatch(alias.name) for alias in aliases)
        case ast.ImportFrom(module, aliases):
            return any(SYSTEM_NAME.fullmatch(f"{module}.{alias.name}") for alias in aliases)
        case ast.Call(ast.Name("hasattr" | "getattr"), [ast.Name(owner), *_]):
            return owner in VARYING_MODULES
        case ast.Constant(str(text)):
            return text == "/proc" or text.startswith("/proc/")
    return False


@pytest.mark.integration
def test_other_modules_do_not_branch_on_the_operating_system(sources: list[Source]) -> None:
    violations = [
        f"{source.path}: {ast.unparse(node)}"
        for source in sources
        if not source.path.startswith(ALLOWED_PATHS)
        for node in filter(depends_on_system, ast.walk(source.tree))
    ]
    assert not violations, "move these to peer/platform/:\n" + "\n".join(violations)


@pytest.mark.parametrize(
    "code",
    [
        "sys.platform == 'win32'",
        "from os import name",
        "platform.system()",
        "hasattr(os, 'fork')",
        "getattr(error, 'winerror', 0)",
        "open(f'/proc/{pid}/stat')",
        "import pwd",
        "from peer.platform.system import IS_WINDOWS",
    ],
)
def test_each_way_of_identifying_the_system_is_detected(code: str) -> None:
    assert any(map(depends_on_system, ast.walk(ast.parse(code))))
