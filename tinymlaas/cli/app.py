"""The command line: a table of all commands, their common options, and the exit status."""

from __future__ import annotations

import contextlib
import io
import os
import re
import sys
from typing import Annotated, Any, NoReturn

import typer

from tinymlaas import __version__
from tinymlaas.cli.errors import UsageException, explain, is_debug_enabled
from tinymlaas.cli.lazy import LazyCommand, LazyGroup
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import UsageError
from tinymlaas.system import sandbox_choice
from tinymlaas.system.sandbox_choice import (
    FARM_NO_SANDBOX_HINT,
    UNSAFE_FLAG,
    UNSAFE_VARIABLE,
    find_disabling_variable,
)

# By heading, in the order of `--help`: each command's module here, and the first line of its help.
_COMMANDS = {
    "From a model to a module": {
        "compile": ("compile", "Compile a model into a verified, signed C module for a board."),
        "train": ("train", "Train a model on your recordings, and compile it for a board."),
        "fit": ("fit", "List the boards that can run a model, the smallest first."),
        "inspect": ("inspect", "Show a model's operators and size, or what a data set holds."),
        "quantize": ("quantize", "Quantise a float model to integers, using your samples."),
        "compress": (
            "compress",
            "Make a model smaller: prune it, distil it, round it to few bits.",
        ),
        "integer-io": ("integer_io", "Give a quantised ONNX model int8 inputs and outputs."),
        "features": ("features", "Check features against your own, or write them for training."),
        "check": ("check", "Fail if a model breaks a limit or has got worse; for CI."),
    },
    "With a module": {
        "export": ("export", "Pack a module as a library for Arduino, Zephyr and others."),
        "run": ("modules", "Run a module on your samples, in its simulator or on a board."),
        "detect": ("detect", "Measure a detector's misses and false accepts, and tune it."),
        "verify": ("modules", "Check a module's signature, content and numbers."),
        "image": ("image", "Make a module's image, which devices install over the air."),
        "harness": ("modules", "Write a program that runs and times a module on a board."),
        "bundle": ("modules", "Write a module's signature as a Sigstore bundle, for cosign."),
        "rebuild": ("modules", "Compile a module again from its provenance, and compare."),
        "evidence": ("audit", "Test and rebuild a module; put the results in one signed file."),
        "affected": (
            "audit",
            "List the stored modules that a faulty compiler, model or data set has made.",
        ),
        "recheck": (
            "audit",
            "Verify the stored modules again; list those that fail, or hold training data.",
        ),
    },
    "On a farm": {
        "submit": ("jobs", "Submit a model to a farm; print the job's id without waiting."),
        "jobs": ("jobs", "List your unfinished and finished jobs."),
        "status": ("jobs", "Show a job's status: why it waits, or how it ended."),
        "watch": ("jobs", "Follow a job until it finishes."),
        "fetch": ("jobs", "Write a finished job's module and provenance into a folder."),
        "cancel": ("jobs", "Cancel a job."),
        "replay": ("jobs", "Submit a finished job again, as a new job."),
        "log": ("jobs", "Print the log of a job's failed or running build."),
        "usage": ("jobs", "Show your jobs, build time and bytes in each month, and their limits."),
        "queue": ("jobs", "Show waiting jobs, by tenant and pool."),
        "webhooks": ("webhooks", "Have a farm call your server when a job or rollout ends."),
        "farm": ("farm", "Run a farm on this machine, declare its queues."),
    },
    "On devices": {
        "agent": ("agent", "Write the C sources that let firmware install modules over the air."),
        "devices": ("devices", "Manage devices that are updated over the air."),
        "rollout": ("rollout", "Roll a module out to many devices."),
    },
    "Boards, compilers, keys": {
        "doctor": (
            "doctor",
            "Show what this machine can do, and how to install what is missing.",
        ),
        "compilers": ("compilers", "List the compilers and what each can do."),
        "boards": ("boards", "Boards: list them, show one, check your own profile."),
        "keys": ("keys", "Signing keys, and the keyring to verify with."),
        "store": ("store", "Manage the store of compiled modules."),
    },
}
# Commands that run jobs in the sandbox of this machine; a farm's workers log what theirs is.
_SANDBOXED_COMMANDS = frozenset(
    [
        "check",
        "compile",
        "compilers",
        "compress",
        "detect",
        "evidence",
        "fit",
        "image",
        "inspect",
        "integer-io",
        "quantize",
        "rebuild",
        "run",
        "train",
        "verify",
    ]
)
# The commands that are left out here can do part of their work without running any job.
_ALWAYS_RUN_JOBS = _SANDBOXED_COMMANDS - {"compile", "evidence", "run", "train", "verify"}
_HELP = """Start with one of these; 'tinymlaas boards' lists the boards' names:

\b
  tinymlaas compile MODEL --board NAME      if you have a trained model
  tinymlaas train RECORDINGS --board NAME   if you have recordings of a sensor

TinyML as a Service: from a trained model to a verified, signed inference module.
"""
# What counts as a value of `train --stream`: the hop, which is the new readings in one call.
_HOP = re.compile(r"auto|-?\d+")
# A key of `ctx.meta`: whether the arguments include -h or --help.
_ASKS_FOR_HELP = "tinymlaas.helps"


class _RootCommand(LazyGroup):
    """The top-level `tinymlaas` command, which holds all subcommands."""

    def __init__(self, **attributes: Any) -> None:
        """Register every subcommand for `--help`, without importing its module."""
        super().__init__(**attributes)
        for panel, commands in _COMMANDS.items():
            for name, (module, summary) in commands.items():
                self.add_command(LazyCommand(name, module, summary, panel))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments, accepting ``--no-sandbox`` after a subcommand's name too."""
        sandbox_flags = [flag for flag in (sandbox_choice.FLAG, UNSAFE_FLAG) if flag in args]
        ctx.meta[_ASKS_FOR_HELP] = not {"-h", "--help"}.isdisjoint(args)
        return super().parse_args(
            ctx, [*sandbox_flags, *(arg for arg in args if arg not in sandbox_flags)]
        )

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Find the subcommand. Typer has no optional values, so `train --stream` gets one here."""
        if args[0] == "train":
            args = [
                "--stream=auto" if word == "--stream" and not _HOP.fullmatch(following) else word
                for word, following in zip(args, [*args[1:], ""], strict=True)
            ]
        return super().resolve_command(ctx, args)

    def invoke(self, ctx: Any) -> Any:
        """Run a subcommand; say what to do about a missing board or a flag that `train` lacks."""
        try:
            return super().invoke(ctx)
        except typer.BadParameter as error:
            if error.param is not None and error.param.name == "board" and not error.message:
                error.message = (
                    "'tinymlaas boards' lists them, 'tinymlaas fit MODEL' lists those that fit "
                    "your model"
                )
            raise
        except UsageException as error:
            if ctx.invoked_subcommand == "train":
                _refuse_flag_of_compile(getattr(error, "option_name", None))
            raise


def _refuse_flag_of_compile(typed: str | None) -> None:
    """Raise a UsageError if `typed` is a flag that `compile` takes and `train` does not."""
    from tinymlaas.contract.requests.options import OPTIONS, TRAINING, flag, refuse_for_training

    for name in OPTIONS:
        if name not in TRAINING and flag(name) == typed:
            raise refuse_for_training(name) from None


app = typer.Typer(
    cls=_RootCommand,
    help=_HELP,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)


def _print_version(is_requested: bool) -> None:
    if is_requested:
        Output().line(f"tinymlaas {__version__}")
        raise typer.Exit


@app.callback()
def root(
    context: typer.Context,
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_print_version, is_eager=True, help="Print the version."
        ),
    ] = False,
    no_sandbox: Annotated[
        bool,
        typer.Option(
            sandbox_choice.FLAG,
            help="Run parsers and compilers without the sandbox: only for files that you trust.",
        ),
    ] = False,
    unsafe_no_sandbox: Annotated[
        bool, typer.Option(UNSAFE_FLAG, help="The same, and also for the workers of 'farm up'.")
    ] = False,
) -> None:
    """TinyML as a Service: from a trained model to a verified, signed inference module."""
    if no_sandbox:
        if context.invoked_subcommand == "farm":
            raise UsageError(
                f"{sandbox_choice.FLAG} is for your own models, and not for a farm",
                FARM_NO_SANDBOX_HINT,
            )
        os.environ[sandbox_choice.VARIABLE] = "1"
    if unsafe_no_sandbox:
        os.environ[UNSAFE_VARIABLE] = "1"
    if context.invoked_subcommand not in _SANDBOXED_COMMANDS:
        return
    if context.invoked_subcommand in _ALWAYS_RUN_JOBS and not context.meta[_ASKS_FOR_HELP]:
        from tinymlaas.sandbox.configuration import require_job_runner

        require_job_runner()
    from tinymlaas.contract.codes import Code
    from tinymlaas.system.settings import writable_cache

    # What is entered into this stack is cleaned up when the command ends.
    ending = contextlib.ExitStack()
    context.call_on_close(ending.close)
    output = Output()
    with contextlib.suppress(UsageError):  # the command says so, when it needs the sandbox
        if variable := find_disabling_variable():
            flag = UNSAFE_FLAG if variable == UNSAFE_VARIABLE else sandbox_choice.FLAG
            output.notices([Code.NO_SANDBOX(flag=flag)])
    output.notices(writable_cache.ensure_writable_folders(ending))


def main() -> NoReturn:
    """Run the command line. Errors are printed on stderr and give the documented exit status."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):  # else it is closed
            stream.reconfigure(errors="replace")  # characters that its encoding does not have
    as_json = "--json" in sys.argv
    try:
        # Typer shows wrong usage itself, in a box for people, unless told to leave that to us.
        sys.exit(app(standalone_mode=not as_json))
    except BrokenPipeError:
        # Otherwise Python's flush of stdout at exit would fail on the closed pipe again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(1)
    except Exception as error:
        if is_debug_enabled():
            raise
        explanation = explain(error)
        output = Output(as_json)
        if as_json:
            output.json(explanation.report)
        output.reasons(explanation.kind, explanation.report.reasons)
        output.notices(explanation.hints)
        sys.exit(explanation.exit_status)
