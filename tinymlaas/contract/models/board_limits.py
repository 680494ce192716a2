"""Defines how large a model may be for each kind of board, and refuses a larger one.

These limits bound the time and memory of a job. Whether its module fits the board is found later.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from math import prod
from typing import TYPE_CHECKING, NamedTuple

from tinymlaas.contract.accelerators import FPGA
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.text import format_bytes, format_count

if TYPE_CHECKING:
    from tinymlaas.contract.device import DeviceProfile
    from tinymlaas.contract.models.model import ModelSummary

# For each limit: how a refusal writes its amounts, and the phrase for the model's own.
_WORDING = {
    "file_bytes": (format_bytes, "a file of {}"),
    "activation_bytes": (format_bytes, "{} of activations"),
    "macs": (format_count, "{} multiply-accumulates"),
}


class _Excess(NamedTuple):
    """In words: what a model has too much of, its limit, and the highest limit of any board."""

    size: str
    limit: str
    highest: str


@dataclass(frozen=True)
class BoardLimits:
    """The limits of a model that depend on its board. The defaults are the highest.

    Attributes:
        file_bytes: The size of the file.
        activation_bytes: The estimated RAM, and the inputs and outputs together.
        macs: The multiply-accumulates of one inference, which the reference has to run too.
    """

    file_bytes: int = 256 << 20
    activation_bytes: int = 512 << 20
    macs: int = 50_000_000_000

    def check_file(self, size: int) -> None:
        """Raise `UsageError` if a model's file of `size` bytes is too large."""
        if reason := self.explain_excess(file_bytes=size):
            raise UsageError(reason)

    def check_work(self, summary: ModelSummary) -> None:
        """Raise `UnsupportedModel` if an inference takes too much memory or too many MACs."""
        # A dimension of 0 counts as 1, since numpy multiplies the others.
        boundary_bytes = sum(
            prod(max(dim, 1) for dim in spec.shape) * spec.dtype.itemsize
            for spec in (*summary.inputs, *summary.outputs)
        )
        activation_bytes = max(summary.estimated_ram_bytes, boundary_bytes)
        if reason := self.explain_excess(activation_bytes=activation_bytes, macs=summary.macs):
            raise UnsupportedModel(reason)

    def explain_excess(self, **amounts: int) -> str | None:
        """Return why a model is refused, or None. Its `amounts` are named as the limits are.

        Larger boards are advised only if they allow all of these amounts.
        """
        if excess := LARGE_BOARDS._find_excess(amounts):
            return Code.MODEL_TOO_LARGE(size=excess.size, limit=excess.limit)
        if excess := self._find_excess(amounts):
            return Code.NEEDS_LARGE_BOARD(
                size=excess.size, limit=excess.limit, highest=excess.highest
            )
        return None

    def _find_excess(self, amounts: Mapping[str, int]) -> _Excess | None:
        for name, amount in amounts.items():
            if amount > getattr(self, name):
                format_amount, phrase = _WORDING[name]
                return _Excess(
                    size=phrase.format(format_amount(amount)),
                    limit=format_amount(getattr(self, name)),
                    highest=format_amount(getattr(LARGE_BOARDS, name)),
                )
        return None


LARGE_BOARDS = BoardLimits()
"""For Linux boards, the host and GPUs."""
SMALL_BOARDS = BoardLimits(file_bytes=64 << 20, activation_bytes=64 << 20, macs=5_000_000_000)
"""For all others. They are far beyond a microcontroller's memory, and end a hopeless job early."""


def find_board_limits(board: DeviceProfile) -> BoardLimits:
    """Return the limits of a model for `board`."""
    # The core of a GPU or an FPGA is the host, which drives it.
    return LARGE_BOARDS if board.core.runs_linux and board.accelerator != FPGA else SMALL_BOARDS
