"""An extension whose only code is one operation, which every interface must present."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from peer.home import extension_points
from peer.interfaces import operation

MANIFEST = """\
from peer.home.manifest import Manifest

class Extension(Manifest):
    pass
"""
OPERATION = '''\
from peer.interfaces.operation import Result, operation

@operation(
    "message greet",
    callers=("agent", "form", "chat", "turn", "session"),
    examples=["peer message greet ada"],
)
def greet(peer, name: str, *, times: int = 1) -> Result[dict]:
    """Greet NAME.

    Args:
        times: Number of greetings.
    """
    text = f"{'hello ' * times}{name} from {peer.name}"
    return Result({"text": text}, [text])
'''


@contextmanager
def install_sample_operation(directory: Path, noun: str = "message") -> Iterator[None]:
    """Install the operation `NOUN greet` in this process, within a `with` block."""
    package = directory / "peer_extensions" / "greeting"
    (package / "operations").mkdir(parents=True)
    source = OPERATION.replace("message", noun)
    manifest = MANIFEST.replace("pass", f"command_summaries = {{'{noun}': 'Greet others'}}")
    (package / "__init__.py").write_text(
        MANIFEST if noun == "message" else manifest, encoding="utf-8"
    )
    (package / "operations" / f"{noun}.py").write_text(source, encoding="utf-8")
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.syspath_prepend(directory)
            patch.setattr(extension_points, "_manifests", [])
            yield
    finally:
        operation._operations.pop(f"{noun} greet", None)
        for name in [name for name in sys.modules if name.startswith("peer_extensions")]:
            del sys.modules[name]
