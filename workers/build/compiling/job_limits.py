"""Stops a build as soon as its module is certain to exceed the job's limit on flash or RAM."""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.codes import Message
from tinymlaas.contract.errors import ReasonCode, Rejection
from tinymlaas.contract.job.jobs import SizeLimits
from tinymlaas.contract.module.compiler import Estimate
from tinymlaas.contract.module.manifest import Footprint, Level
from tinymlaas.module.figures import footprint_fields


class OverLimit(Rejection):
    """The module exceeds a limit of the job. `sizes` are the fields of its report."""

    reason_code = ReasonCode.OVER_LIMIT

    def __init__(self, reason: str, sizes: dict[str, object]) -> None:
        """Keep the sizes that are known with the reason."""
        super().__init__(Message(reason, ReasonCode.OVER_LIMIT.value))
        self.sizes = sizes


@dataclass(frozen=True)
class _Size:
    """The bytes that a module certainly takes of one memory, and how a message states its need."""

    min_bytes: int
    text: str


def check_estimate_within(limits: SizeLimits, estimate: Estimate) -> None:
    """Raise `OverLimit` if even the lower bounds of a compiler's `estimate` exceed the limits."""
    flash_bytes = max(estimate.flash_bytes, estimate.flash_at_least)
    ram_bytes = max(estimate.ram_bytes, estimate.ram_at_least)
    _check(
        limits,
        flash=_Size(estimate.flash_at_least, f"about {flash_bytes:,} bytes of flash"),
        ram=_Size(estimate.ram_at_least, f"about {ram_bytes:,} bytes of RAM"),
        sizes=estimated_sizes(flash_bytes=flash_bytes, ram_bytes=ram_bytes),
    )


def check_arena_within(limits: SizeLimits, arena_bytes: int) -> None:
    """Raise `OverLimit` if the arena that a compiler has planned exceeds the limit on RAM."""
    _check(
        limits,
        flash=_Size(0, ""),
        ram=_Size(arena_bytes, f"{arena_bytes:,} bytes of RAM without the stack"),
        sizes=estimated_sizes(flash_bytes=None, ram_bytes=arena_bytes),
    )


def check_footprint_within(limits: SizeLimits, footprint: Footprint) -> None:
    """Raise `OverLimit` if a linked module exceeds the limits. Only a run measures its stack."""
    _check(
        limits,
        flash=_Size(footprint.flash_bytes, f"{footprint.flash_bytes:,} bytes of flash"),
        ram=_Size(footprint.ram_bytes, f"{footprint.ram_bytes:,} bytes of RAM without the stack"),
        sizes=footprint_fields(footprint),
    )


def estimated_sizes(*, flash_bytes: int | None, ram_bytes: int) -> dict[str, object]:
    """Return the fields of a report for a module that was planned, but not linked."""
    return {
        "flash_bytes": flash_bytes,
        "ram_bytes": ram_bytes,
        "level": Level.ESTIMATED,
        "size_level": Level.ESTIMATED,
    }


def _check(limits: SizeLimits, *, flash: _Size, ram: _Size, sizes: dict[str, object]) -> None:
    reasons = [
        f"{size.text}, more than the {limit:,} allowed"
        for size, limit in ((flash, limits.flash_bytes), (ram, limits.ram_bytes))
        if limit is not None and size.min_bytes > limit
    ]
    if reasons:
        raise OverLimit("; ".join(reasons), sizes)
