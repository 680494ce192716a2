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

    # The version of the plugin interface.
    interface: int = INTERFACE_VERSION
    # The prefix of the module's symbols.
    name: CIdentifier
    # The core and memory that it was built for.
    target: CapabilityClass
    # The compiler options that it was built with.
    options: dict[str, str]
    # The folder with include/, src/ and lib/.
    module: RelativePath = "module"
    # The input tensors, with their places in the arena.
    inputs: tuple[ArenaTensor, ...]
    # The output tensors, with their places in the arena.
    outputs: tuple[ArenaTensor, ...]
    # The RAM that the module works in.
    arena: ArenaPlan
    # The number of samples.
    samples: int
    # The file with the inputs of all samples.
    samples_file: RelativePath = "inputs.bin"
    # Whether to call <name>_reset before each sample.
    reset: bool = False


class Ran(Model):
    """``ran.json``: the chip on which a plugin's ``run`` ran a module, and what it measured.

    `machine` is the simulated chip, and `simulator` the program with its version. `cycles` are
    those of one whole inference, at `clock_hz` or else at the board's clock; `cycle_level` says how
    they were obtained. `flash_bytes` and `ram_bytes` (with the arena, without the stack) are those
    of the linked firmware. They count only for a custom core, for which tinymlaas cannot link.
    Their `size_level` is ``estimated`` if the compiler has not linked either.
    """

    # The simulated chip.
    machine: Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9_.+-]*$", max_length=48)]
    # The program, with its version.
    simulator: Annotated[str, Field(pattern=r"^[!-~][ -~]*$", max_length=80)]
    # The cycles of one whole inference.
    cycles: Annotated[int, Field(gt=0, le=1 << 60)] | None = None
    # How they were obtained.
    cycle_level: CycleLevel = "simulated"
    # The clock of these cycles; None for the board's.
    clock_hz: _Hertz | None = None
    # The stack that an inference has used.
    stack_bytes: _Count | None = None
    # The flash of the linked firmware; only for a custom core.
    flash_bytes: _Count | None = None
    # Its RAM, with the arena and without the stack.
    ram_bytes: _Count | None = None
    # How these two sizes were obtained.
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
