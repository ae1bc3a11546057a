"""`peer squad skill remove`: withdraw a skill from a squad."""

from __future__ import annotations

from peer.coding.tasks.equipment.skill_approval import withdraw_skill
from peer.home.text import Row
from peer.interfaces.operation import Result, operation
from peer.membership.stewards.signing import SigningSession


@operation("squad skill remove", signs=True, examples=["peer squad skill remove dev release"])
def remove_skill(signing: SigningSession, squad: str, name: str) -> Result[Row]:
    """Withdraw the skill NAME from SQUAD. Running agents are not stopped."""
    withdraw_skill(signing, squad, name)
    summary = f"{name} is withdrawn from {squad}; members lose it at their next tick"
    return Result({"squad": squad, "name": name}, [summary])
