"""Lists the options that do not go together, or that need another.

A job is checked at three stages, and each has its own released wording. A rule applies at the
stages for which it has a sentence; a new one needs only `order`, which every job passes.
An option that is pointless without one other says so itself, with `needs`.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass
from typing import Literal

from tinymlaas.contract.compiler_names import PACKED, WEIGHTS_BLOCK

Stage = Literal["client", "order", "scheduler"]

IMAGE_FEATURES = "image features"
"""Counts among a job's given options if its `features` are those of a camera."""

FASTEST_NEEDS_LATENCY = "--fastest cannot be combined with another --objective than latency"
IMAGE_IS_NO_STREAM = "features of an image cannot be combined with --stream or --state"
_NEEDS_MAX_LOSS = "fastest and student need a limit on the loss: add max_loss"
# The compiler options, by name and value, that an updatable module cannot have.
_NOT_UPDATABLE_OPTIONS = {WEIGHTS_BLOCK: "none", **PACKED, "weights": "ram", "library": "esp-nn"}


@dataclass(frozen=True)
class CombinationRule:
    """Refuses a job that has all the options `with_options`, and none of those `without`.

    An option counts if it differs from its default. A compiler's option is ``NAME=VALUE``.

    Attributes:
        client: The sentence of a client that makes an order. It names flags.
        order: The sentence for an order, wherever it comes from. It names fields.
        scheduler: The sentence of the scheduler, when it chooses the compilers.
    """

    with_options: Set[str]
    without: Set[str] = frozenset()
    client: str = ""
    order: str = ""
    scheduler: str = ""


def describe_not_updatable(obstacle: str) -> str:
    """Return the sentence that refuses an updatable module because of `obstacle`."""
    return f"--updatable cannot be combined with {obstacle}: leave out one or the other"


# A job that breaks several rules is told of the first.
RULES = (
    CombinationRule(
        {"min_accuracy"},
        without={"data"},
        order="a minimum accuracy needs labelled samples: add data",
    ),
    CombinationRule(
        {"limits"},
        without={"data", "calibration"},
        client="--limit needs samples to measure it on: give --data",
        order="a limit on a metric needs samples to measure it on: add data",
    ),
    CombinationRule(
        {"anomaly_score"},
        without={"calibration"},
        order="an anomaly score needs normal samples: add calibration",
    ),
    CombinationRule(
        {"time_axis"},
        without={"stream"},
        order="an axis of time needs a hop: add stream, the time steps per call",
    ),
    CombinationRule(
        {"heads", "box_layout"},
        client="--box-layout is for decoded boxes, and --heads for raw ones: give only one",
        order="box_layout is for decoded boxes, and heads for raw ones: give only one",
    ),
    CombinationRule({IMAGE_FEATURES, "stream"}, order=IMAGE_IS_NO_STREAM),
    CombinationRule({IMAGE_FEATURES, "state"}, order=IMAGE_IS_NO_STREAM),
    CombinationRule({"fastest"}, without={"max_loss"}, order=_NEEDS_MAX_LOSS),
    CombinationRule({"student"}, without={"max_loss"}, order=_NEEDS_MAX_LOSS),
    CombinationRule(
        {"max_loss", "updatable"},
        client="--updatable cannot be combined with --max-loss, because each training would be "
        "compressed to another architecture: train a smaller model",
        scheduler=describe_not_updatable(
            "--max-loss, which may give each retrained model a different architecture"
        ),
    ),
    CombinationRule(
        {"max_loss", "fastest", "objective"},
        client=FASTEST_NEEDS_LATENCY,
        order="fastest cannot be combined with another objective than latency",
    ),
    CombinationRule(
        {"max_loss"},
        without={"calibration"},
        order="a limit on the loss needs samples to compress with: add calibration",
    ),
    CombinationRule(
        {"max_loss", "activations"},
        client="--max-loss cannot be combined with --activations int16x8, because compressed "
        "models are int8",
        order="compressed models are int8: leave out activations, or max_loss",
    ),
    CombinationRule(
        {"max_loss", "sequence"},
        without={"stream", "state"},
        client="--max-loss cannot be combined with --sequence, because a model that keeps its "
        "state in variables cannot be compressed. Export the state as inputs and outputs, and add "
        "--state",
        order="max_loss cannot be combined with sequence, since a model that keeps its state in "
        "variables cannot be compressed. Export the state as inputs and outputs, and add state",
    ),
    CombinationRule(
        {"int8_weights", "max_loss"},
        order="compressed models are all int8: leave out int8_weights, or max_loss",
    ),
    CombinationRule(
        {"int8_weights", "activations"},
        order="int8_weights keeps float activations: leave it out, or activations",
    ),
    *(
        CombinationRule(
            {"updatable", f"{name}={value}"},
            scheduler=describe_not_updatable(f"--option {name}={value}"),
        )
        for name, value in _NOT_UPDATABLE_OPTIONS.items()
    ),
)


def name_compiler_options(options: Mapping[str, str]) -> set[str]:
    """Return a compiler's options as a `CombinationRule` names them."""
    return {f"{name}={value}" for name, value in options.items()}


def find_refusal(option_names: Set[str], stage: Stage) -> str | None:
    """Return why a job with these options is refused at `stage`, or None if it is not."""
    for rule in RULES:
        sentence: str = getattr(rule, stage)
        if sentence and rule.with_options <= option_names and rule.without.isdisjoint(option_names):
            return sentence
    return None
