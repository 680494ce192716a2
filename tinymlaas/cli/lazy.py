"""Loads a command's module when that command is used, so that `--help` need not load them all."""

from __future__ import annotations

from importlib import import_module
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup

from tinymlaas.cli.output import Output


class _CommandWithExamples(TyperCommand):
    """A command that warns about options which it ignores, and whose help ends with examples."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse `args`, and note how often each option occurs: Typer keeps only its last value."""
        # The parser's third result lists each parameter once for every time that it was given.
        self._occurrences = self.make_parser(ctx).parse_args(list(args))[2]
        return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:
        """Print warnings about ignored or misread options on stderr, then run the command."""
        from tinymlaas.cli.option_warnings import warnings

        Output().reasons("warning", warnings(_command_path(ctx), ctx, self._occurrences))
        return super().invoke(ctx)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Write the command's help text, followed by its examples."""
        super().format_help(ctx, formatter)
        _write_examples(ctx, formatter)


class _GroupWithExamples(TyperGroup):
    """A group of commands, such as `keys`, whose help ends with examples."""

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Write the command group's help text, followed by its examples."""
        super().format_help(ctx, formatter)
        _write_examples(ctx, formatter)


def _command_path(ctx: Any) -> str:
    """Return the words that name a command after `tinymlaas`, such as "rollout start"."""
    return "" if ctx.parent is None else f"{_command_path(ctx.parent)} {ctx.info_name}".strip()


def _write_examples(ctx: Any, formatter: Any) -> None:
    """Append a command's examples to its help, unwrapped so that they can be copied."""
    from tinymlaas.cli import examples

    formatter.write(examples.format_examples(_command_path(ctx)))


class LazyCommand(TyperCommand):
    """A placeholder for a command that is not imported yet, with the summary shown by `--help`."""

    def __init__(self, name: str, module: str, summary: str, panel: str) -> None:
        """List the command `name` of `tinymlaas.cli.<module>` under the heading `panel`."""
        super().__init__(name, help=summary, rich_help_panel=panel)
        self._module = module

    def load(self) -> Any:
        """Import the real command: its module's Typer `app`, or the function of that name."""
        module = import_module(f"tinymlaas.cli.{self._module}")
        app = getattr(module, "app", None)
        if app is None:
            app = typer.Typer(add_completion=False)
            app.command(self.name)(getattr(module, str(self.name).replace("-", "_")))
        app.info.cls = _GroupWithExamples
        for subcommand in app.registered_commands:
            subcommand.cls = _CommandWithExamples
        command = typer.main.get_command(app)
        return command


class LazyGroup(TyperGroup):
    """A command group that imports each subcommand only when it is used."""

    def resolve_command(self, ctx: Any, args: list[str]) -> tuple[str | None, Any, list[str]]:
        """Find the subcommand that the arguments name, and import it."""
        name, command, rest = super().resolve_command(ctx, args)
        if isinstance(command, LazyCommand):
            command = command.load()
            _hide_flag_types(command, ctx)
        return name, command, rest

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Write the command group's help text without importing its subcommands."""
        _hide_flag_types(self, ctx)
        super().format_help(ctx, formatter)

    def load_all(self) -> None:
        """Load every command, to list the options of all of them."""
        for name, command in self.commands.items():
            if isinstance(command, LazyCommand):
                self.commands[name] = command.load()


def _hide_flag_types(command: Any, ctx: Any) -> None:
    """Keep Typer from showing ``<bool>`` behind flags, as if they took a value."""
    for parameter in command.get_params(ctx):
        if getattr(parameter, "is_flag", False):
            parameter.metavar = ""
    for below in getattr(command, "commands", {}).values():
        _hide_flag_types(below, ctx)
