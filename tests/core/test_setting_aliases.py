"""Tests for the former names of renamed settings."""

from __future__ import annotations

from pathlib import Path

from peer.core.config.settings import SETTINGS_FILE, load_settings
from peer.core.config.settings_editor import unset_setting


def test_former_names_apply_in_the_settings_file(tmp_path: Path) -> None:
    (tmp_path / SETTINGS_FILE).write_text(
        '[work]\nfull = "dev"\n[providers.local]\nshape = "anthropic"\n'
    )
    settings = load_settings(str(tmp_path), {})
    assert (settings.work.trusted_squads, settings.providers["local"].format) == (
        "dev",
        "anthropic",
    )


def test_former_variable_applies_unless_it_is_overridden_or_set_by_an_agent() -> None:
    def load_squads(**variables: str) -> str:
        return load_settings(None, {"PEER_WORK_FULL": "dev", **variables}).work.trusted_squads

    assert load_squads() == "dev"
    assert load_squads(PEER_WORK_TRUSTED_SQUADS="ops") == "ops"
    assert load_squads(PEER_AGENT="claude") == ""


def test_resetting_a_setting_also_removes_its_former_key(tmp_path: Path) -> None:
    (tmp_path / SETTINGS_FILE).write_text('[work]\nfull = "dev"\n')
    unset_setting(str(tmp_path), "work.trusted_squads")
    assert load_settings(str(tmp_path), {}).work.trusted_squads == ""


def test_removed_sections_of_an_earlier_file_are_ignored(tmp_path: Path) -> None:
    (tmp_path / SETTINGS_FILE).write_text('[answer]\nengine = "codex"\n[brain]\nevery = 60\n')
    assert load_settings(str(tmp_path), {}) == load_settings(None, {})
