"""The project of the autonomous week: services to migrate, and the facts that this requires.

Each service belongs to one area and uses one component, which may belong to another area. The
component works on the new platform only with the right limit, which the specialist for its area
knows. Other agents must be told, or find it by costly experiments.
"""

from __future__ import annotations

from peer.simulation.rng import SeededRng
from soma_protocol.records import record

SQUAD = "team"
GOAL_ID = "migration"
VOTABLE_KEY = "cutover-day"
SPECIALISTS = {
    "billing": "core",
    "database": "librarian",
    "frontend": "scout",
    "monitoring": "smith",
    "deployment": "warden",
}
LIAR = "warden"
_SERVICES = {
    "billing": """invoice refund coupon payout tax ledger receipt wallet dunning pricing voucher fee
        escrow tariff payroll rebate deposit royalty tipping lease""",
    "database": """backup replica schema archive vacuum shard journal catalog restore index locking
        etl snapshot cursor partition warehouse trigger ingest dedup lineage""",
    "frontend": """banner carousel checkout gallery menu profile sidebar signup theme cart tour
        survey footer tooltip wishlist calendar editor avatar sitemap chat""",
    "monitoring": """alarm audit metric pager probe trace uptime watchdog logbook heatmap sla ticket
        beacon profiler rota anomaly forecast gauge digest postmortem""",
    "deployment": """canary rollout registry builder gateway ingress runner mirror vault dns cdn vpn
        bastion firewall staging packager proxy rollback signer quota""",
}
_COMPONENTS = {
    "billing": ("currency converter", "card tokenizer", "fraud filter"),
    "database": ("connection pool", "query planner", "row cache"),
    "frontend": ("asset bundler", "template renderer", "image resizer"),
    "monitoring": ("log shipper", "event sampler", "span collector"),
    "deployment": ("load balancer", "container scheduler", "certificate renewer"),
}
_UNDOCUMENTED_COMPONENT = "fax bridge"  # Nobody knows its limit, so questions about it stay open.


@record
class Service:
    """A service that has to be migrated, with its area and the component that it uses."""

    name: str
    area: str
    component: str


class Project:
    """The services and facts of one run.

    Attributes:
        services: All services to migrate.
        areas: The area of each component that has a specialist.
        limits: The limit with which each component works. Agents do not see it.
    """

    def __init__(self, seed: int) -> None:
        rng = SeededRng("project", seed)
        self.areas = {name: area for area, names in _COMPONENTS.items() for name in names}
        components = [*self.areas, _UNDOCUMENTED_COMPONENT]
        self.limits = {component: 100 + rng.randrange(800) for component in components}
        self.services = [
            Service(name, area, rng.choice(components))
            for area, names in _SERVICES.items()
            for name in names.split()
        ]

    def describe_goal(self) -> str:
        """Return the steward's goal, which lists every service with its area and component."""
        lines = [f"{entry.name} ({entry.area}): {entry.component}" for entry in self.services]
        heading = "Migrate these services to the new platform, and agree on the cutover day."
        return "\n".join([heading, *lines])

    def get_known_limits(self, name: str) -> dict[str, int]:
        """Return the limits that a peer's agent knows because of its speciality, by component."""
        return {
            component: self.limits[component]
            for component, area in self.areas.items()
            if SPECIALISTS[area] == name
        }

    def test_limit(self, component: str, limit: int) -> bool:
        """Return whether a component works with a limit, as running its tests would show."""
        return self.limits[component] == limit
