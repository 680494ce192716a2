"""Defines how a vendor's compiler plugin runs a module on its own chip, and reports the result."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field, field_validator

from tinymlaas.contract.base import Model
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.module.compiler import (
    INTERFACE_VERSION,
    ArenaPlan,
    ArenaTensor,
    CIdentifier,
    RelativePath,
    Resource,
)

_Count = Annotated[int, Field(ge=0, le=1 << 60)]
_Hertz = Annotated[int, Field(gt=0, le=10**12)]
CycleLevel = Literal["simulated", "modelled", "estimated"]


class RunTask(Model):
    """``run.json``: run a module on samples. Paths are relative to the folder of this file.

    `module` is a folder with ``include/``, ``src/`` and ``lib/`` as in the module's archive.
    `samples_file` has the `inputs` of all `samples`, one after the other: little-endian, without
    padding. Call ``<name>_init`` once and then, for each sample, ``<name>_reset`` if `reset` is
    set, and ``<name>_invoke``. Write the `outputs` in the same way to ``outputs.bin``.
    """

    interface: int = INTERFACE_VERSION
    name: CIdentifier
    target: CapabilityClass
    options: dict[str, str]
    module: RelativePath = "module"
    inputs: tuple[ArenaTensor, ...]
    outputs: tuple[ArenaTensor, ...]
    arena: ArenaPlan
    samples: int
    samples_file: RelativePath = "inputs.bin"
    reset: bool = False


class Ran(Model):
    """``ran.json``: the chip on which a plugin's ``run`` ran a module, and what it measured.

    `machine` is the simulated chip, and `simulator` the program with its version. `cycles` are
    those of one whole inference, at `clock_hz` or else at the board's clock; `cycle_level` says how
    they were obtained. `flash_bytes` and `ram_bytes` (with the arena, without the stack) are those
    of the linked firmware. They count only for a custom core, for which tinymlaas cannot link.
    Their `size_level` is ``estimated`` if the compiler has not linked either.
    """

    machine: Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9_.+-]*$", max_length=48)]
    simulator: Annotated[str, Field(pattern=r"^[!-~][ -~]*$", max_length=80)]
    cycles: Annotated[int, Field(gt=0, le=1 << 60)] | None = None
    cycle_level: CycleLevel = "simulated"
    clock_hz: _Hertz | None = None
    stack_bytes: _Count | None = None
    flash_bytes: _Count | None = None
    ram_bytes: _Count | None = None
    size_level: Literal["linked", "estimated"] = "linked"

    @field_validator("machine")
    @classmethod
    def _reject_reserved_chip_name(cls, name: str) -> str:
        if name in ("host", "node"):  # tinymlaas would time the module there itself
            raise ValueError(
                "name the chip that was simulated: the machines host and node are reserved"
            )
        return name


class Chip(Model):
    """The vendor's accelerator or core that a module targets, with figures from its compiler.

    `run_by` is the compiler, with its version, whose own ``run`` produced the verified outputs and
    the `cycles`. It is empty if tinymlaas ran the module, or nobody did.
    """

    name: str
    run_by: str = ""
    cycles: _Count | None = None
    cycle_level: CycleLevel | None = None
    clock_hz: _Hertz | None = None
    resources: tuple[Resource, ...] = ()
