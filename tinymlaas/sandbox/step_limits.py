"""Defines the sandbox's resource limits for each kind of work; see docs/reference/limits.md."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from enum import StrEnum

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quantities import parse_seconds, parse_size

VARIABLE = "TINYMLAAS_SANDBOX_LIMITS"

_MIB = 1 << 20
_GIB = 1 << 30
_MINIMUM = {"memory": 64 * _MIB, "files": 16 * _MIB, "descriptors": 256}
_UNLIMITED = 1 << 60  # as good as no limit, and what system calls still take
_THREADS = 8  # for each process, since libraries start one for each processor


class WorkKind(StrEnum):
    """The kinds of work in the sandbox; each has its own limits."""

    INSPECT = "inspect"
    QUANTISE = "quantise"
    COMPRESS = "compress"
    ESTIMATE = "estimate"
    COMPILE = "compile"
    LINK = "link"
    REFERENCE = "reference"
    SIMULATE = "simulate"


@dataclass(frozen=True)
class Limits:
    """The resource limits of one sandbox job.

    Attributes:
        memory: The bytes of all its processes together, including the files that they have written.
        files: The bytes of its tmpfs.
        seconds: Its wall clock time.
        processes: The number of its processes at any time.
        cpu: The processor seconds of a single process.
        descriptors: The number of open files of a single process.
        answer: The bytes of its answer.
        log: The bytes of its printed output.
    """

    memory: int
    files: int
    seconds: int
    processes: int = 64
    cpu: int = 3600
    descriptors: int = 256
    answer: int = 512 * _MIB
    log: int = 4 * _MIB

    @property
    def threads(self) -> int:
        """The maximum number of threads in all processes of a sandbox job together."""
        return _THREADS * self.processes


DEFAULTS: Mapping[WorkKind, Limits] = {
    WorkKind.INSPECT: Limits(memory=4 * _GIB, files=256 * _MIB, seconds=120, cpu=240),
    WorkKind.QUANTISE: Limits(memory=8 * _GIB, files=2 * _GIB, seconds=1800, processes=256),
    WorkKind.COMPRESS: Limits(
        memory=8 * _GIB,
        files=2 * _GIB,
        seconds=7200,
        processes=256,
        cpu=7200,
        log=256 * _MIB,  # it carries the best model so far
    ),
    WorkKind.ESTIMATE: Limits(memory=3 * _GIB, files=1 * _GIB, seconds=60, cpu=120),
    WorkKind.COMPILE: Limits(memory=6 * _GIB, files=2 * _GIB, seconds=600, cpu=1200, processes=128),
    WorkKind.LINK: Limits(memory=4 * _GIB, files=2 * _GIB, seconds=900, cpu=1200, processes=128),
    WorkKind.REFERENCE: Limits(memory=4 * _GIB, files=256 * _MIB, seconds=300, cpu=600),
    WorkKind.SIMULATE: Limits(
        memory=4 * _GIB, files=1536 * _MIB, seconds=600, cpu=1200, processes=128
    ),
}


def parse(text: str) -> dict[WorkKind, Limits]:
    """Return the limits of all steps, changed by comma-separated ``step.limit=value`` items.

    ``compile.memory=2GiB, simulate.seconds=900``; or ``simulate.seconds=15m``.

    Raises:
        UsageError: items are malformed; each has its reason.
    """
    limits_by_step = dict(DEFAULTS)
    wrong = []
    for item in filter(None, (part.strip() for part in text.split(","))):
        try:
            step, changes = _parse_item(item)
        except ValueError as error:
            wrong.append(f"{VARIABLE}: '{item[:80]}': {error}")
        else:
            limits_by_step[step] = replace(limits_by_step[step], **changes)
    if wrong:
        raise UsageError(*wrong)
    return limits_by_step


def cap_memory(limits: Mapping[WorkKind, Limits], memory: int | None) -> dict[WorkKind, Limits]:
    """Return the sandbox `limits` with each memory limit capped at `memory` bytes, if given."""
    if memory is None:
        return dict(limits)
    return {
        step: replace(step_limits, memory=min(step_limits.memory, memory))
        for step, step_limits in limits.items()
    }


def _parse_item(item: str) -> tuple[WorkKind, dict[str, int]]:
    name, equals, value = (part.strip() for part in item.partition("="))
    step, dot, limit = name.partition(".")
    if not (equals and dot):
        raise ValueError("write step.limit=value, as in compile.memory=2GiB")
    if step not in list(WorkKind):
        raise ValueError(f"there is no step '{step}'; there are {', '.join(WorkKind)}")
    limit_names = [field.name for field in fields(Limits)]
    if limit not in limit_names:
        raise ValueError(f"there is no limit '{limit}'; there are {', '.join(limit_names)}")
    # A capital K, M or G multiplies any number by 1024s, also one of seconds.
    is_time = limit in ("seconds", "cpu") and not re.search("[KMG]", value)
    amount = int(parse_seconds(value)) if is_time else parse_size(value)
    if amount < _MINIMUM.get(limit, 1):
        raise ValueError(f"this sandbox limit must be at least {_MINIMUM.get(limit, 1):,}")
    return WorkKind(step), {limit: min(amount, _UNLIMITED)}
