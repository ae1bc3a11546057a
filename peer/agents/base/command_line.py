"""Read the options on the command line of an agent program, by the rules of yargs."""

from __future__ import annotations

import re
from collections.abc import Sequence


def parse_options(arguments: Sequence[str]) -> dict[str, str]:
    """Return the value of each option in a command line, by the option's name without dashes.

    `--approvalMode=x` is the same as `--approval-mode x`, and `-yp x` is the same as `-y -p x`.
    The value of a flag is meaningless, because any word that follows it is taken for one.
    """
    options = {}
    for index, argument in enumerate(arguments):
        if argument == "--":
            break
        option, separator, value = argument.partition("=")
        if not separator and index + 1 < len(arguments):
            value = "" if arguments[index + 1].startswith("-") else arguments[index + 1]
        if option.startswith("--"):
            options[re.sub("(?<=[a-z])(?=[A-Z])", "-", option[2:]).lower()] = value
        elif re.fullmatch("-[a-zA-Z]+", option):
            options |= dict.fromkeys(option[1:], value)
    return options
