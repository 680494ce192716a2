"""Runs a command line through the real parser, with a stand-in for the command's own work."""

import functools
import shlex
from typing import Any

import typer

from tinymlaas.cli.app import app


@functools.cache
def root() -> Any:
    """Return the command `tinymlaas`, with all commands loaded and their functions taken out."""
    command: Any = typer.main.get_command(app)
    command.load_all()
    command.callback = None
    for each in commands(command).values():
        each.callback = lambda **values: values
    return command


def commands(group: Any, prefix: str = "") -> dict[str, Any]:
    """Return the commands and groups below `group`, by names such as "rollout start"."""
    found = {}
    for name, command in getattr(group, "commands", {}).items():
        found |= {f"{prefix}{name}": command} | commands(command, f"{prefix}{name} ")
    return found


def parse(line: str) -> Any:
    """Return the values that the command would get. Wrong usage raises an error."""
    return root().main(shlex.split(line), "tinymlaas", standalone_mode=False)
