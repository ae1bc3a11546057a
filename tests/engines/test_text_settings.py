"""Editing a setting that accepts any text."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.engines.settings import MODEL_API
from peer.home.config import settings, settings_editor
from soma_protocol.errors import UsageError


def test_editing_a_setting_preserves_comment_with_quotes_and_hashes(tmp_path: Path) -> None:
    folder, path = str(tmp_path), tmp_path / settings.SETTINGS_FILE
    path.write_text('[api]\nkey = "/a#b"  # it is "c#d"\n')
    settings_editor.save_setting(folder, "api.key", 'q"\\#')
    assert path.read_text() == '[api]\nkey = "q\\"\\\\#"  # it is "c#d"\n'
    assert settings.load_settings(folder, {})[MODEL_API].key == 'q"\\#'


def test_invalid_text_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="control characters"):
        settings_editor.save_setting(str(tmp_path), "api.key", "a\nb")
    (tmp_path / settings.SETTINGS_FILE).write_text('[api]\nurl = "ftp://x"\n')
    with pytest.raises(UsageError, match="use a URL"):
        settings.load_settings(str(tmp_path), {})
