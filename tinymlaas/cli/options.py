"""Generates a command's flags for the options of a compile job, from the `Options` class."""

from __future__ import annotations

import functools
import inspect
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer

from tinymlaas.cli import completion
from tinymlaas.cli.output import Output
from tinymlaas.contract.requests.option_parsers import is_class_name_list, is_pair
from tinymlaas.contract.requests.options import (
    CLASSES,
    FEATURES,
    FILES,
    OPTIONS,
    REPEATABLE,
    Options,
    flag,
)

Command = Callable[..., None]

_COMPLETERS = {"compiler": completion.compilers, "objective": completion.objectives}
_TYPES = {
    **dict.fromkeys((*FILES, FEATURES), Path),
    **dict.fromkeys((*REPEATABLE, CLASSES), list[str]),
}
# The help shows these first, beside the command's own options.
_COMMON_OPTIONS = ("name", "objective", "calibration", "quantised_only", "data", "classes")
_OPTION_OF_FLAG = {f"--{option.flag}": name for name, option in OPTIONS.items() if option.flag}


def job_options(*names: str) -> Callable[[Command], Command]:
    """Return a decorator that expands a command's parameter `options` into command-line flags.

    Only the job options in `names` become flags, or all if none is named. The command receives the
    values as typed, and parses them with ``options.checked(flag)``.
    """
    option_names = names or [name for name in OPTIONS if name != "race"]  # other flags set `race`

    def decorate(command: Command) -> Command:
        @functools.wraps(command)
        def run(**arguments: Any) -> None:
            options = Options(**{name: arguments.pop(name) for name in option_names})
            command(options=_separate_class_names(options), **arguments)

        parameters: list[inspect.Parameter] = []
        for parameter in inspect.signature(command, eval_str=True).parameters.values():
            if parameter.name == "options":
                parameters += (
                    _make_cli_parameter(name, grouped=not names) for name in option_names
                )
            else:
                parameters.append(parameter.replace(kind=parameter.KEYWORD_ONLY))
        # Typer reads a command's flags from its signature and its annotations.
        vars(run)["__signature__"] = inspect.Signature(parameters)
        run.__annotations__ = {declared.name: declared.annotation for declared in parameters}
        return run

    return decorate


def _separate_class_names(options: Options) -> Options:
    """Separate class names from ``NAME=VALUE`` job labels; users mix up --labels and --label."""
    if options.classes is None and is_class_name_list(options.labels):  # --label for --labels
        (first, *other_labels) = options["labels"]
        if not other_labels and ("," in first or os.path.isfile(first)):
            return replace(options, labels=None, classes=first)
    # The opposite mistake: NAME=VALUE was given to --labels, and is meant as a job's label.
    class_words: list[str] = options.classes or []
    pairs = [word for word in class_words if is_pair(word) and not os.path.exists(word)]
    names = [word for word in class_words if word not in pairs]
    labels = [*(options.labels or ()), *pairs]
    return replace(
        options, labels=labels or None, classes=names[0] if len(names) == 1 else names or None
    )


def with_class_names(options: Options, output: Output) -> Options:
    """Read the class names given by ``--labels``, print them, and return `options` with them.

    Raises:
        UsageError: the file cannot be read, or its names are not clear.
    """
    if options.classes is None:
        return options
    from tinymlaas.client.orders.class_files import classes_of, describe_guess
    from tinymlaas.contract.models.classes import abbreviate_names

    names = classes_of(options.classes, options.classes_encoding)
    if note := describe_guess(options.classes, options.classes_encoding):
        output.notices([note])
    class_summary = f"{len(names):,}: {abbreviate_names(names)}"
    if output.as_json:
        output.notices([f"classes {class_summary}"])
    else:
        output.facts([("classes", class_summary)])
    return replace(options, classes=names)


def _make_cli_parameter(name: str, *, grouped: bool) -> inspect.Parameter:
    """Return the Typer parameter for the job option `name`.

    With `grouped`, the help lists it under its group's heading, unless it is a common option.
    """
    option = OPTIONS[name]
    kind: Any = type(option.default) if isinstance(option.default, int) else str
    # An option also answers to its Python name, unless that is the flag of another option.
    flags = dict.fromkeys((flag(name), f"--{name}".replace("_", "-")))
    declared = typer.Option(
        *(spelling for spelling in flags if _OPTION_OF_FLAG.get(spelling, name) == name),
        metavar=option.written or None,
        help=option.help,
        rich_help_panel=option.group if grouped and name not in _COMMON_OPTIONS else None,
        autocompletion=_COMPLETERS.get(name),
        readable=False,  # we report unreadable files ourselves
    )
    # `written` is how the value looks in `--help`, which also tells its kind.
    annotation: Any = Annotated[_TYPES.get(option.written, kind) | None, declared]
    return inspect.Parameter(
        name, inspect.Parameter.KEYWORD_ONLY, default=option.default, annotation=annotation
    )


def parse_boards(text: str) -> list[str]:
    """Return the boards in a comma-separated list. A profile's path may have a comma itself."""
    if "," not in text or os.path.isfile(text):
        return [text]
    return [name.strip() for name in text.split(",") if name.strip()] or [text]
