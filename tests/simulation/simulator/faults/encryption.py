"""Attacks on encrypted files, interrupted key rotations, and races for an invitation."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer.membership.tickets import build_request
from tests.simulation.simulator import joiners
from tests.simulation.simulator.drive import DRIVE_LAGS
from tests.simulation.simulator.faults import register_fault
from tests.simulation.simulator.faults.files import (
    choose_copy_target,
    choose_plaintext,
    draw_duration_ms,
    write_as_insider,
)
from tests.simulation.simulator.faults.machines import make_kill_action
from tests.simulation.simulator.faults.membership import can_leave, is_admitted
from tests.simulation.simulator.faults.stewards import run_with_crash
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World

PRIVATE_KINDS = ("message", "feed", "mail", "receipt")
INVITED_NAMES = ("invited-1", "invited-2")


@register_fault("tampered")
def inject_tampered_plaintext(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Decrypt a file, damage, truncate or misplace its content, and encrypt it again.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    file = choose_plaintext(world, instance, rng, PRIVATE_KINDS)
    if file is None or not file[1]:
        return None
    path, content = file
    offset = rng.randrange(len(content))
    flipped = bytearray(content)
    flipped[offset] ^= 1 << rng.randrange(8)
    variants = (
        (path, bytes(flipped), "with a flipped bit"),
        (path, content[:offset], "without its end"),
        (choose_copy_target(world, path, rng), content, "unchanged"),
    )
    target, changed, label = rng.choice((variants[0], *variants, variants[2]))
    if (target, changed) == file or not write_as_insider(world, instance, target, changed):
        return None
    return f"the content of {path} is written to {target}, {label}"


@register_fault("rotate")
def inject_key_rotation(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make the steward replace the cluster key; its command or a peer's tick may be killed.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    if not world.escrow.is_encrypted:
        return None
    outcome = _run_rotation(world, rng, world.steward.rotate_key, documents=1)
    return f"the rotation {outcome}{_maybe_kill_next_tick(world, instance, rng)}"


@register_fault("revoke")
def inject_revocation(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make the steward revoke a member; the command may be killed before the key is replaced.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    is_needed = instance.remote_identities or instance.name == world.user_name
    if is_needed or not can_leave(world, instance):
        return None
    world.retire(instance)
    revoke = partial(world.steward.revoke, instance.signer.key)
    outcome = _run_rotation(world, rng, revoke, documents=2)
    if rng.roll_permille(500):  # Otherwise only a held-back peer's operator prompts a rotation.
        world.schedule(draw_duration_ms(world, rng), revoke)
    return f"the revocation of {instance.name} {outcome}"


def _run_rotation(
    world: World, rng: SeededRng, command: Callable[[], bool], *, documents: int
) -> str:
    """Run a steward command, often crash it at one of its documents, and describe the outcome."""
    if rng.roll_permille(400):
        return "completed" if command() else "failed"
    return run_with_crash(world, rng, command, skipped=rng.randrange(documents)) or "ended early"


def _maybe_kill_next_tick(world: World, instance: Instance, rng: SeededRng) -> str:
    if rng.roll_permille(500):
        return ""
    step = 1 + rng.randrange(instance.expected_steps)
    instance.arm_action(step, make_kill_action(world, instance.view, torn=rng.roll_permille(300)))
    return f", and {instance.name} is killed at step {step}"


@register_fault("racing-joins")
def inject_racing_joins(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Make two machines join with one invitation code; the admitter's tick may be killed.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    taken = {joiner.name for joiner in world.joiners}
    name = next((name for name in INVITED_NAMES if name not in taken), None)
    if name is None or not instance.honest or not is_admitted(instance):
        return None
    ttl_ms = world.every_ms + draw_duration_ms(world, rng, 8)
    code = world.steward.invite(name, instance.name, ttl_ms)
    if code is None:
        return None
    for number in range(2):
        joiner = world.create_instance(name, "joiner", number)
        joiner.view.lags += DRIVE_LAGS[world.plan.scenario.drive]
        joiners.add_joiner(world, joiner, build_request(code, joiner.identity, joiner.signer))
        if rng.roll_permille(700):  # Otherwise its request follows in the next round.
            joiners.poll_admission(world, joiner)
    kill = _maybe_kill_next_tick(world, instance, rng)
    return f"two machines ask {instance.name} to admit them as {name}{kill}"
