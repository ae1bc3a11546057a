"""Approve, update and withdraw the skills of squads.

A squad's skill is the text of a `SKILL.md` in the charter of the squad's cluster. The stewards'
signatures therefore cover its exact content, every change is a new charter version, and a withdrawn
skill cannot return by deleting or replaying a file (SKILL-1).
"""

from __future__ import annotations

import os
import re
import unicodedata

from peer.agents.definition.directory import SKILL_FILE
from peer.coding.tasks.wire import tasks
from peer.engines.skill_format import SkillError, parse_skill
from peer.home.secrets import find_secret
from peer.home.validation import validate_name
from peer.membership.stewards.charters import get_base_charter, sign_skills
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.squads import describe_squads, load_draft_roster
from peer.platform.encoding import decode_bytes
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import Charter, SquadSkill

_RESERVED_NAMES = (*tasks.BUILTIN_METHODS, tasks.AGENT, tasks.SHELL)
_JOINERS = "\u200c\u200d"  # Some scripts and emoji need these two invisible characters.


def read_skill_file(squad: str, path: str, name: str = "") -> SquadSkill:
    """Read a skill for a squad.

    Args:
        squad: The squad's name.
        path: A Markdown file, or a folder that contains `SKILL.md`.
        name: The skill's name. It defaults to that of the file, or of the folder of a `SKILL.md`.

    Raises:
        UsageError: The file cannot be read, or a name or its content is invalid.
    """
    validate_name(squad, "squad")
    path = os.path.abspath(os.path.join(path, SKILL_FILE) if os.path.isdir(path) else path)
    folder, file_name = os.path.split(path)
    stem = os.path.splitext(file_name)[0]
    name = name or (os.path.basename(folder) if file_name == SKILL_FILE else stem)
    if not tasks.is_method_name(name) or name in _RESERVED_NAMES:
        raise UsageError(
            f"{name[:80]!r} cannot be the name of a skill; choose another with --name, using "
            "lowercase letters, digits and hyphens"
        )
    try:
        with open(path, "rb") as file:
            data = file.read(max_bytes := 8 * (limits.skill_chars_max + 1))  # CRLF in UTF-32.
    except OSError as error:
        raise UsageError(f"cannot read {path} ({error.strerror or error})") from error
    decoded = decode_bytes(data, is_cut=len(data) == max_bytes)
    if decoded.remark:  # A signature must not cover a guess.
        raise UsageError(f"{path}: {decoded.remark}", "save it as UTF-8")
    text = re.sub(r"\r\n?", "\n", decoded.text)
    _check_text(text, os.path.dirname(os.path.abspath(path)))
    try:
        parse_skill(text)
    except SkillError as error:
        raise UsageError(f"{path} cannot be used: {error.problem}", error.remedy) from error
    return SquadSkill(squad=squad, name=name, text=text)


def _check_text(text: str, directory: str) -> None:
    """Raise UsageError unless a text may be published, and a steward can see all of it."""
    if not text.strip() or len(text) > limits.skill_chars_max:
        raise UsageError(f"a skill must have 1 to {limits.skill_chars_max:,} characters")
    for char in text:
        if unicodedata.category(char) in ("Cc", "Cf") and char not in f"\n\t{_JOINERS}":
            raise UsageError(f"the skill has the invisible character U+{ord(char):04X}; remove it")
    if secret := find_secret(text, None, directory):
        raise UsageError(f"the skill contains {secret}, which every member could read; remove it")


def approve_skill(signing: SigningSession, skill: SquadSkill) -> bool:
    """Sign a charter that adds a skill or replaces its text, and return whether that changed it.

    Raises:
        NotFoundError: The squad does not exist.
        UsageError: The cluster has too many skills.
    """
    if skill.squad not in describe_squads(load_draft_roster(signing)):
        raise NotFoundError(
            f"no squad named {skill.squad}; list the squads with `peer network show`"
        )
    return _replace_skill(signing, skill.squad, skill.name, skill)


def withdraw_skill(signing: SigningSession, squad: str, name: str) -> None:
    """Sign a charter without a skill.

    Raises:
        NotFoundError: The squad has no such skill.
    """
    if not _replace_skill(signing, squad, name, None):
        raise NotFoundError(
            f"the squad {squad[:40]} has no skill {name[:80]}; `peer agent engines` lists them"
        )


def _replace_skill(signing: SigningSession, squad: str, name: str, new: SquadSkill | None) -> bool:
    """Sign a charter with a skill replaced or removed, and return whether that changed it."""

    def sign_change() -> tuple[None, bool]:
        base = get_base_charter(signing, signing.identity.cluster)
        current = base.body.skills if base and isinstance(base.body, Charter) else None
        skills = [skill for skill in current or () if (skill.squad, skill.name) != (squad, name)]
        skills += [new] if new else []
        if len(skills) > limits.skills_max:
            raise UsageError(
                f"a cluster can have at most {limits.skills_max} skills; withdraw one with `peer "
                "squad skill remove SQUAD NAME`"
            )
        return None, sign_skills(signing, base, skills)

    return signing.retry_on_conflict(sign_change)[1]
