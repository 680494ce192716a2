"""Writes the reference page of commands, from their definitions."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import typer

from tinymlaas.cli.app import app

HEAD = """\
# Commands

Every command with every option.
Options that other commands share with `compile` are described once, [there](#tinymlaas-compile).
With `--json`, stdout has only JSON, and all messages go to stderr.
An option that has no effect gets a warning there.
So does one that is given twice but is not repeatable: its last value is used.

| exit status | |
| --- | --- |
| 0 | success |
| 1 | tinymlaas or a service failed: one line on stderr says what, and what to do |
| 2 | a model, a board, an option or the environment was refused: one line says why |

`watch` and `submit --wait` have the exit status that `compile` would have.
"""
OF_ALL = """\
These options go before the name of a command; the two for the sandbox may also follow it.
`-h` or `--help` shows the options of any command, and examples.
"""
COMPILE = "tinymlaas compile"
HEADINGS = "| | | default |\n| --- | --- | --- |\n"


def page() -> str:
    """Return the page: one section a command, in the order of its name."""
    root: Any = typer.main.get_command(app)
    root.load_all()
    options = "".join(map(_row, _shown(root)))
    whole = f"{HEAD}\n## tinymlaas\n\n{OF_ALL}\n{HEADINGS}{options}"
    commands = dict(_commands(root, "tinymlaas"))
    compile_rows = set(map(_row, _shown(commands[COMPILE])))
    return whole + "".join(
        _section(name, command, set() if name == COMPILE else compile_rows)
        for name, command in sorted(commands.items())
    )


def _shown(command: Any) -> list[Any]:
    return [each for each in command.params if not each.hidden and each.name != "help"]


def _commands(command: Any, name: str) -> Iterator[tuple[str, Any]]:
    if hasattr(command, "commands"):
        for word, inner in command.commands.items():
            yield from _commands(inner, f"{name} {word}")
    if not hasattr(command, "commands") or command.invoke_without_command:
        yield name, command


def _section(name: str, command: Any, compile_rows: set[str]) -> str:
    """Return a command's section; an option whose row is in `compile_rows` is only named."""
    own = _shown(command)
    arguments = [each for each in own if each.param_type_name == "argument"]
    usage = " ".join([name, *map(_placeholder, arguments), "[OPTIONS]"])
    about = "\n\n".join(" ".join(part.split()) for part in (command.help or "").split("\n\n"))
    options = [each for each in own if each not in arguments]
    shared = [each for each in options if _row(each) in compile_rows]
    rows = "".join(_row(each) for each in [*arguments, *options] if each not in shared)
    text = f"\n## {name}\n\n```\n{usage}\n```\n\n{about}\n"
    if rows:
        text += f"\n{HEADINGS}{rows}"
    if shared:
        names = ", ".join(f"`{each.opts[0]}`" for each in shared)
        text += f"\nAs for [`compile`](#tinymlaas-compile): {names}.\n"
    return text


def _placeholder(argument: Any) -> str:
    shown = (argument.metavar or argument.name.upper()).strip("{}[]")
    shown += "…" if argument.nargs == -1 and not shown.endswith("…") else ""
    return shown if argument.required else f"[{shown}]"


def _row(parameter: Any) -> str:
    if parameter.param_type_name == "argument":
        what = f"`{_placeholder(parameter)}`"
    else:
        value = "" if parameter.is_bool_flag else f" {_value(parameter)}"
        what = ", ".join(f"`{option}{value}`" for option in parameter.opts)
    about = " ".join((parameter.help or "").split()).replace("|", "\\|")
    again = " Repeatable." if parameter.multiple and "repeatable" not in about.lower() else ""
    return f"| {what} | {about}{again} | {_default(parameter)} |\n"


def _value(option: Any) -> str:
    """Return the placeholder of its value: as it was named, else by its type."""
    if option.metavar:
        return str(option.metavar)
    kind = re.search(r"int|float|Path|str", str(option.type_descriptor.annotation))
    return {"int": "N", "float": "NUMBER", "Path": "FILE"}.get(kind[0] if kind else "", "TEXT")


def _default(parameter: Any) -> str:
    if parameter.required:
        return "required"
    value = parameter.default
    if callable(value) or value in (None, False, (), [], ""):
        return "–"
    return f"`{value}`"
