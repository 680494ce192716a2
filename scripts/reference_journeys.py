"""Lists the journeys from a user's model or recordings to firmware, and writes their table.

tests/integration/journeys/ runs every journey of this file, so the table shows what is tested.
"""

# ruff: noqa: E501 - Markdown has a sentence a line

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Source(StrEnum):
    """What the user starts with."""

    OBJECT = "live object"
    ONNX = "ONNX"
    TFLITE = "TFLite"
    C_ARRAY = "C array"
    RECORDINGS = "recordings"


class Numbers(StrEnum):
    """What the module computes with."""

    FLOAT = "float"
    INT8 = "int8"
    MIXED = "mixed"
    COMPRESSED = "compressed"


class Input(StrEnum):
    """How the sensor's readings reach the model."""

    PLAIN = "plain"
    FEATURES = "features"
    STREAM = "stream"
    STATE = "state"


class Delivery(StrEnum):
    """How the module reaches the firmware."""

    CMAKE = "CMake"
    ARDUINO = "Arduino"
    TFLM = "TFLM's interface"
    IMAGE = "image"
    NEW_WEIGHTS = "new weights"


@dataclass(frozen=True)
class Journey:
    """One way from a source to firmware.

    Attributes:
        long_memory: The model's state changes by less than an int8 step in most calls.
        through_tflm: The firmware takes updates, but runs its model through TFLM's interface.
    """

    source: Source
    numbers: Numbers
    input: Input
    delivery: Delivery
    long_memory: bool = False
    through_tflm: bool = False

    @property
    def choices(self) -> tuple[StrEnum, ...]:
        """The journey's value in each of the four dimensions."""
        return (self.source, self.numbers, self.input, self.delivery)


@dataclass(frozen=True)
class Gap:
    """A pair that does not work.

    Attributes:
        pair: The two choices that do not go together.
        journey: A journey that shows it.
        reason: The command's message, which says why not and what to do instead.
    """

    pair: tuple[StrEnum, StrEnum]
    journey: Journey
    reason: str


# Five sources and five deliveries need 25 journeys. These also cover all other pairs that work.
WORKING = (
    Journey(Source.OBJECT, Numbers.INT8, Input.STATE, Delivery.CMAKE),
    Journey(Source.OBJECT, Numbers.MIXED, Input.STREAM, Delivery.ARDUINO),
    Journey(Source.OBJECT, Numbers.COMPRESSED, Input.FEATURES, Delivery.TFLM),
    Journey(Source.OBJECT, Numbers.FLOAT, Input.PLAIN, Delivery.IMAGE),
    Journey(Source.OBJECT, Numbers.FLOAT, Input.FEATURES, Delivery.NEW_WEIGHTS),
    Journey(Source.ONNX, Numbers.FLOAT, Input.FEATURES, Delivery.CMAKE),
    Journey(Source.ONNX, Numbers.COMPRESSED, Input.PLAIN, Delivery.ARDUINO),
    Journey(Source.ONNX, Numbers.MIXED, Input.STATE, Delivery.TFLM),
    Journey(Source.ONNX, Numbers.INT8, Input.STREAM, Delivery.IMAGE),
    Journey(Source.ONNX, Numbers.FLOAT, Input.PLAIN, Delivery.NEW_WEIGHTS),
    Journey(Source.TFLITE, Numbers.MIXED, Input.PLAIN, Delivery.CMAKE),
    Journey(Source.TFLITE, Numbers.INT8, Input.FEATURES, Delivery.ARDUINO),
    Journey(Source.TFLITE, Numbers.FLOAT, Input.STREAM, Delivery.TFLM),
    Journey(Source.TFLITE, Numbers.COMPRESSED, Input.STATE, Delivery.IMAGE),
    Journey(Source.TFLITE, Numbers.INT8, Input.STATE, Delivery.NEW_WEIGHTS),
    Journey(Source.C_ARRAY, Numbers.COMPRESSED, Input.STREAM, Delivery.CMAKE),
    Journey(Source.C_ARRAY, Numbers.FLOAT, Input.STATE, Delivery.ARDUINO),
    Journey(Source.C_ARRAY, Numbers.INT8, Input.PLAIN, Delivery.TFLM),
    Journey(Source.C_ARRAY, Numbers.MIXED, Input.FEATURES, Delivery.IMAGE),
    Journey(Source.C_ARRAY, Numbers.MIXED, Input.STREAM, Delivery.NEW_WEIGHTS),
    Journey(Source.RECORDINGS, Numbers.FLOAT, Input.FEATURES, Delivery.CMAKE),
    Journey(Source.RECORDINGS, Numbers.MIXED, Input.PLAIN, Delivery.ARDUINO),
    Journey(Source.RECORDINGS, Numbers.FLOAT, Input.FEATURES, Delivery.TFLM),
    Journey(Source.RECORDINGS, Numbers.FLOAT, Input.FEATURES, Delivery.IMAGE),
    Journey(Source.RECORDINGS, Numbers.FLOAT, Input.FEATURES, Delivery.NEW_WEIGHTS),
    Journey(Source.ONNX, Numbers.FLOAT, Input.PLAIN, Delivery.NEW_WEIGHTS, through_tflm=True),
    Journey(Source.ONNX, Numbers.INT8, Input.STREAM, Delivery.NEW_WEIGHTS, through_tflm=True),
    Journey(Source.ONNX, Numbers.INT8, Input.STATE, Delivery.CMAKE, long_memory=True),
    Journey(Source.RECORDINGS, Numbers.MIXED, Input.STREAM, Delivery.CMAKE),
)
REFUSED = (
    Gap(
        (Source.RECORDINGS, Numbers.INT8),
        Journey(Source.RECORDINGS, Numbers.INT8, Input.FEATURES, Delivery.CMAKE),
        "--int8 does not apply to train: compile its model with it",
    ),
    Gap(
        (Source.RECORDINGS, Numbers.COMPRESSED),
        Journey(Source.RECORDINGS, Numbers.COMPRESSED, Input.FEATURES, Delivery.CMAKE),
        "--max-loss does not apply to train: for a smaller model, give --max-flash, --max-ram or --max-time",
    ),
    Gap(
        (Source.RECORDINGS, Input.STATE),
        Journey(Source.RECORDINGS, Numbers.FLOAT, Input.STATE, Delivery.CMAKE),
        "--state does not apply to train: its models keep no state, so compile a recurrent model of your own",
    ),
    Gap(
        (Numbers.COMPRESSED, Delivery.NEW_WEIGHTS),
        Journey(Source.ONNX, Numbers.COMPRESSED, Input.PLAIN, Delivery.NEW_WEIGHTS),
        "--updatable cannot be combined with --max-loss, because each training would be compressed to another architecture: train a smaller model",
    ),
)

_HEAD = """\
## From a source to firmware

A test follows {count} journeys, which together have every pair that this table marks `yes`.
Each uses the public commands, and builds firmware from what they write, for a simulated Cortex-M4 or Arduino Mega.
The firmware takes real-valued readings in order, and must answer like the original model, or like the labels of recordings.
The live object is a Keras model; for recordings, `train` chooses the numbers and the features.
"""
_DIMENSIONS = (Source, Numbers, Input, Delivery)


def _describe_pair(row: StrEnum, column: StrEnum) -> str:
    """Return a cell of the table, which is empty for two alternatives or a repeated pair.

    Raises:
        LookupError: no journey has the pair.
    """
    works = any({row, column} <= set(journey.choices) for journey in WORKING)
    for number, gap in enumerate(REFUSED, 1):
        if gap.pair == (row, column):
            return f"refused ({number})"
    if (row, column) == (Delivery.TFLM, Delivery.NEW_WEIGHTS):  # the only two that combine
        works = any(journey.through_tflm for journey in WORKING)
    elif _DIMENSIONS.index(type(row)) >= _DIMENSIONS.index(type(column)):
        return ""
    if not works:
        raise LookupError(f"no journey has both {row} and {column}")
    return "yes"


def section() -> str:
    """Return the section of the manual that has the table of pairs."""
    columns = (*Numbers, *Input, *Delivery)
    rows = [["", *columns], ["---"] * (1 + len(columns))]
    for row in (*Source, *columns):
        cells = [_describe_pair(row, column) for column in columns]
        if any(cells):
            rows.append([row, *cells])
    table = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    reasons = [f"`{gap.reason}`" for gap in REFUSED]
    numbered = "".join(f"{number}. {reason}\n" for number, reason in enumerate(reasons, 1))
    return f"{_HEAD.format(count=len(WORKING))}\n{table}\n{numbered}"
