"""Declares the arguments and options that several commands share."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli import completion

# What a command's `--help` groups its options by; those of none come first.
CHOICE = "How the best is chosen"
INTEGERS = "Integer models"
MODEL = "Details of the model"
TRUST = "Trusted keys"

# `readable=False`: whether a file can be read we say ourselves, in one line and as JSON.
ModelPath = Annotated[
    Path, typer.Argument(metavar="MODEL", readable=False, help="An ONNX or TFLite file.")
]
ModulePath = Annotated[
    Path, typer.Argument(metavar="MODULE", readable=False, help="A module archive.")
]
BoardOption = Annotated[
    str,
    typer.Option(
        metavar="NAME",
        autocompletion=completion.boards,
        help="A board's name, its MCU, or a profile ending in .toml.",
    ),
]
BoardsOption = Annotated[
    str,
    typer.Option(
        metavar="NAME",
        autocompletion=completion.boards,
        help="A board, its MCU or a FILE.toml; a,b,c compares.",
    ),
]
CompilerOption = Annotated[
    str,
    typer.Option(
        metavar="NAME",
        autocompletion=completion.compilers,
        rich_help_panel=CHOICE,
        help="auto, NAME or NAME/KERNELS.",
    ),
]
ObjectiveOption = Annotated[
    str,
    typer.Option(
        metavar="WHAT",
        autocompletion=completion.objectives,
        rich_help_panel=CHOICE,
        help="What to make small: latency, flash, ram, or latency=2,ram=1.",
    ),
]
MaxFlashOption = Annotated[
    str | None, typer.Option(metavar="BYTES", rich_help_panel=CHOICE, help="As 512k or 1M.")
]
MaxRamOption = Annotated[
    str | None, typer.Option(metavar="BYTES", rich_help_panel=CHOICE, help="As 64k.")
]
MaxInstructionsOption = Annotated[
    int | None,
    typer.Option(min=0, metavar="N", rich_help_panel=CHOICE, help="Per inference, at most."),
]
MaxErrorOption = Annotated[
    float | None,
    typer.Option(
        min=0,
        metavar="SHARE",
        rich_help_panel=CHOICE,
        help="From the model given, of the output's range.",
    ),
]
MinAccuracyOption = Annotated[
    float | None,
    typer.Option(
        min=0,
        max=1,
        metavar="SHARE",
        rich_help_panel=CHOICE,
        help="Share of --data that must be right.",
    ),
]
DataOption = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE.npz",
        readable=False,
        rich_help_panel=CHOICE,
        help="Labelled samples to judge by: .npz or CSV.",
    ),
]
SequenceOption = Annotated[
    bool,
    typer.Option(
        "--sequence", rich_help_panel=CHOICE, help="Do not reset a model's state between them."
    ),
]
BudgetOption = Annotated[
    str | None,
    typer.Option(
        metavar="30s", rich_help_panel=CHOICE, help="Stop trying candidates after that long."
    ),
]
FirstOption = Annotated[
    bool,
    typer.Option("--first", rich_help_panel=CHOICE, help="Take the first verified candidate."),
]
ShapeOption = Annotated[
    list[str] | None,
    typer.Option(
        "--shape",
        metavar="NAME=D,D,…",
        rich_help_panel=MODEL,
        help="Fix an input's shape; repeatable.",
    ),
]
SignatureOption = Annotated[
    str | None,
    typer.Option(
        "--signature",
        metavar="NAME",
        rich_help_panel=MODEL,
        help="Which of a TFLite model's signatures.",
    ),
]
SetOption = Annotated[
    list[str] | None,
    typer.Option(
        "--option",
        metavar="NAME=VALUE",
        rich_help_panel=CHOICE,
        help="Set a compiler's option; repeatable.",
    ),
]
Int8Option = Annotated[
    bool, typer.Option("--int8", rich_help_panel=INTEGERS, help="Only quantised to int8.")
]
CalibrationOption = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE.npz",
        readable=False,
        rich_help_panel=INTEGERS,
        help="Samples to quantise with: .npz, .npy or CSV.",
    ),
]
NameOption = Annotated[
    str | None,
    typer.Option("--name", help="Prefix of the module's symbols; default: the file's name."),
]
OutputOption = Annotated[
    Path, typer.Option("-o", "--output", metavar="DIR", help="Where the module goes.")
]
KeyOption = Annotated[
    Path | None,
    typer.Option("--key", metavar="PUB", readable=False, help="The signer's public key (PEM)."),
]
KeyringOption = Annotated[
    Path | None,
    typer.Option(
        "--keyring",
        metavar="FILE",
        readable=False,
        rich_help_panel=TRUST,
        help="Trusted keys and their rules.",
    ),
]
RootOption = Annotated[
    str | None,
    typer.Option(
        "--root", metavar="SHA256", rich_help_panel=TRUST, help="The keyring's root must be this."
    ),
]
BuilderOption = Annotated[
    list[str] | None,
    typer.Option(
        "--builder",
        metavar="NAME",
        rich_help_panel=TRUST,
        help="Builder that --key may sign for; default local.",
    ),
]
ThresholdOption = Annotated[
    int | None,
    typer.Option(
        "--threshold",
        min=1,
        max=16,
        metavar="N",
        rich_help_panel=TRUST,
        help="Distinct keys needed.",
    ),
]
RequireSandboxOption = Annotated[
    bool,
    typer.Option(
        "--require-sandbox",
        rich_help_panel=TRUST,
        help="Refuse what was built outside the sandbox.",
    ),
]
FarmOption = Annotated[
    str | None,
    typer.Option("--farm", metavar="URL", help="A farm's HTTP API; token: $TINYMLAAS_API_TOKEN."),
]
DetailsOption = Annotated[
    bool,
    typer.Option("--details", help="Show every candidate, the memory map and the provenance."),
]
JsonOption = Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")]
