"""Suggests what to try if no module fits the board: int8 (with a size estimate), other boards."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.options import Options
from tinymlaas.system.host import command_line, is_linux

if TYPE_CHECKING:
    from tinymlaas.contract.device import DeviceProfile
    from tinymlaas.contract.model import ModelSummary

_TOO_LARGE = re.compile(r"(^|: )needs [^;]*\b(flash|RAM)\b")
_FORMAT = re.compile(r"(^|: )does not read (float )?onnx models$")
_TRY_INT8 = "add --int8 --calibration SAMPLES.npz"
_INT8_OF_FLOAT = 4  # tensors of float32 take so many times the bytes of int8


def too_large(reasons: Iterable[str]) -> bool:
    """Return whether a reason says that flash or RAM is too small."""
    return any(_TOO_LARGE.search(reason) for reason in reasons)


def where_it_fits(model: Path) -> str:
    """Return the line on how to find another board."""
    return f"'{command_line(['tinymlaas', 'fit', str(model)])}' lists the boards that have room"


def steps(
    reasons: Iterable[str],
    model: Path,
    options: Options,
    board: str,
) -> Iterator[str]:
    """Yield what to do now that `reasons` keep `model`, with checked `options`, from `board`."""
    quantised = options.calibration is not None
    reasons = tuple(reasons)
    if not quantised and reasons and all(_FORMAT.search(reason) for reason in reasons):
        yield f"it may work as int8: {_TRY_INT8}"
    if not too_large(reasons):
        return
    if not is_linux() or find_spec("onnx") is None:  # a farm has read the model; we cannot
        if not quantised:
            yield f"a float model may fit as int8: {_TRY_INT8}"
        return
    from tinymlaas.client.this_machine import Machine
    from tinymlaas.contract.tensors import DType
    from tinymlaas.targets import catalog

    if not quantised:
        try:
            summary = Machine().inspect(model, options).summary
            device = catalog.get(board)
        except TinymlaasError:  # what is wrong with either was already reported
            return
        if summary.dtype is DType.FLOAT32:
            yield _as_int8(summary, device)
    yield where_it_fits(model)


def _as_int8(summary: ModelSummary, device: DeviceProfile) -> str:
    from tinymlaas.contract.device import MemoryKind

    flash, ram = summary.parameters, -(-summary.estimated_ram_bytes // _INT8_OF_FLOAT)
    target = device.capability_class()
    rooms = (target.capacity(MemoryKind.FLASH), target.capacity(MemoryKind.RAM))
    needs = f"{flash:,} B of flash for weights and {ram:,} B of RAM (estimated)"
    if any(
        room is not None and used > room for used, room in zip((flash, ram), rooms, strict=True)
    ):
        return f"as int8 it is too large for {device.name}, too: it takes {needs}"
    return f"as int8 it takes {needs}: {_TRY_INT8}"
