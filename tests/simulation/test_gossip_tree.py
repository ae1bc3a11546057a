"""The sites of a hierarchy get the distant facts that they ask for, and store few others."""

from __future__ import annotations

from functools import partial
from random import Random
from string import ascii_lowercase

import pytest

from peer import AgentGroup, Cluster, OwnerMessage, Scenario, Turn, simulate
from soma_protocol import limits

PUBLISH = "Publish."
FACTS_PER_SITE = 10
NEEDS_PER_SITE = 2


@pytest.mark.parametrize(
    "fan_out",
    [
        pytest.param([2, 1], marks=pytest.mark.costly),
        pytest.param([2, 2, 2], marks=pytest.mark.slow),
    ],
    ids=["three-levels", "four-levels"],
)
def test_every_need_is_met_with_at_most_three_copies(fan_out: list[int]) -> None:
    """LINK-120, LINK-121."""
    random = Random(1)
    root = Cluster("top", fan_out=fan_out)
    sites = [name for name in root.list_descendants() if name.count(".") == len(fan_out)]
    machines = {
        site: ["".join(random.sample(ascii_lowercase, 8)) for _ in range(FACTS_PER_SITE)]
        for site in sites
    }
    messages = [OwnerMessage(f"agent@{site}", PUBLISH, "note", "1h") for site in sites]
    needs = set[tuple[str, str]]()
    shown = set[tuple[str, str]]()
    asked = set[tuple[str, str]]()
    for site in sites:
        distant = [name for other in sites if other != site for name in machines[other]]
        for name in random.sample(distant, NEEDS_PER_SITE):
            needs.add((site, f"The {name} pump bears 40 bar."))
            text = f"How much does the {name} pump bear?"
            messages.append(OwnerMessage(f"agent@{site}", text, "note", "3h"))

    def act(site: str, turn: Turn) -> str:
        shown.update((site, row["text"]) for row in turn.briefing.insights)
        for mail in turn.messages:
            if mail.text == PUBLISH:
                for name in machines[site]:
                    turn.share(f"The {name} pump bears 40 bar.")
            elif mail.kind == "note" and (site, mail.text) not in asked:
                asked.add((site, mail.text))
                turn.ask("all", mail.text)
        return "UNKNOWN"

    agents = [
        AgentGroup("agent", partial(act, site), cluster=site, read_linked=True, export=True)
        for site in sites
    ]
    scenario = Scenario(
        agents=agents, clusters=[root], messages=messages, duration="4h", heartbeat="24h"
    )
    result = simulate(scenario, seed=1)
    assert not result.failed_turns
    assert needs <= shown
    for site in sites:
        copies = sum(site in insight.reached_s for insight in result.insights) - FACTS_PER_SITE
        assert copies <= NEEDS_PER_SITE * limits.question_matches_max
