"""Show and change the settings and the schedule of a peer.

The order of precedence is: command-line options, the environment, settings.toml, defaults.
"""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=[
        "peer config show",
        'peer config set schedule.cron "0 */2 * * *"',
        "peer config schedule install",
    ],
    main_module="settings",
)
