"""Defines the module manifest, which describes an archive to loaders, users and auditors.

The *reference* is the runtime whose outputs the module's are compared with. *Golden samples* are
inputs with the reference's outputs for them.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.compiler_names import CMSIS_NN, CMSIS_NN_SOURCE
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.front_ends.features import AnyFrontEnd
from tinymlaas.contract.front_ends.stream import Stream, is_continuous
from tinymlaas.contract.module.chips import Chip
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, CIdentifier
from tinymlaas.contract.module.measurement import Measurement

MODULE_FORMAT = 1


class Level(StrEnum):
    """How a module's size or time was obtained. A number is always printed with its level.

    host: by running the same kernels compiled for this machine, not the module itself. modelled:
    each executed instruction was given its cycles by a model of the core and its flash.
    """

    ESTIMATED = "estimated"
    MODELLED = "modelled"
    HOST = "host"
    LINKED = "linked"
    SIMULATED = "simulated"
    MEASURED = "measured"


class SectionUse(Model):
    """One section of the linked image: bytes it takes and the region it lies in."""

    section: str
    region: str
    bytes: int


class RegionUse(Model):
    """How much of one memory region of the board a module uses, and how much is free.

    `free` bytes are left, `free_percent` of the length; both are negative where it is too small.
    """

    region: str
    used: int
    length: int
    free: int
    free_percent: float

    @classmethod
    def of(cls, region: str, used: int, length: int) -> RegionUse:
        """Return the use of a memory region of `length` bytes, of which `used` are taken."""
        free = length - used
        percent = round(100 * free / length, 1)
        return cls(region=region, used=used, length=length, free=free, free_percent=percent)


class Footprint(Model):
    """The memory that the module uses when linked for the board, in bytes.

    `flash_bytes` is the whole linked image (start-up code, module, run-time library, initialised
    data); `ram_bytes` is arena + data + bss + stack, the stack only if the module was
    run. `code_bytes`/`weight_bytes` split the module's own part of the flash.
    """

    # How the sizes were obtained.
    level: Level
    # The whole linked image.
    flash_bytes: int
    # Arena, data, bss and stack.
    ram_bytes: int
    # The module's own code.
    code_bytes: int
    # The module's own constants.
    weight_bytes: int
    # The RAM that the module works in.
    arena_bytes: int
    # The writable data outside the arena.
    static_bytes: int
    # The stack; None if the module was not run.
    stack_bytes: int | None
    # The size of each linker section.
    sections: tuple[SectionUse, ...] = ()
    # The use of each memory region.
    regions: tuple[RegionUse, ...] = ()


class Numerics(Model):
    """Largest differences from the reference over all golden samples.

    `max_rel_error` is `max_abs_error` divided by the range (max − min) of that output's reference.
    `tolerance` is the bound on `max_rel_error` that was applied. With several outputs, the numbers
    are for the one nearest to its bound, or furthest beyond it; `bit_exact` covers all. For a
    module that was verified layer by layer, `tolerance` applies to later runs only.
    """

    max_abs_error: float
    max_rel_error: float
    bit_exact: bool
    tolerance: float


class LayerNumerics(Model):
    """The error, against the reference, of the output of operator `layer` (counted from 0).

    `operator` names all operators that were fused to compute it; `layer` is the last of them.
    """

    layer: int
    operator: str
    tensor: str
    numerics: Numerics


class Layers(Model):
    """A comparison of a module's intermediate tensors with the reference's, in execution order.

    `tensors` counts the outputs of the model's operators. `compared` counts those that the module
    has too (fused ones do not exist in it), and `exact` those that match to the bit. `first` is the
    first that differs, `beyond` the first that differs by more than rounding explains.
    """

    tensors: int
    compared: int
    exact: int
    first: LayerNumerics | None
    beyond: LayerNumerics | None


PARTLY_STEPWISE = ", each layer within one step, or 15% after a hidden rounding"
STEPWISE = ", each layer within one step"
"""Suffix of `Verification.reference` if layers were checked instead of the outputs' tolerance."""
PARTLY_IN_STRETCHES = ", in stretches, or within 15% after a hidden rounding"
IN_STRETCHES = ", in stretches"
"""The same for a TFLite model, each of whose stretches has the tolerance of its own layers."""
BY_OUTPUTS = ", by its outputs only"
"""Suffix of `Verification.reference` for a mixed model whose module shows no layers."""
NOT_VERIFIED = ", not verified: the chip has its own arithmetic"
"""Suffix of `Verification.reference` for a module that is judged by its loss."""


class Verification(Model):
    """Where the module ran, and with what result.

    `machine` is a simulated machine (``mps2-an386``), ``host``, or the address of a user's board. A
    board never appears in a manifest; it has no `simulator`, and `milliseconds` per inference.
    `instructions` are per inference, None if they cannot be counted. `stack_bytes` is the watermark
    below the entry point. `layers` locates a difference from the reference that rounding does not
    explain, if the compiler can show its layers.

    A board may also give the `cycles` of an inference with warm caches, and its core's `clock_hz`.
    `timed_by` names the clock that measured the time. A debug probe adds a `measurement`.
    """

    # How the figures were obtained.
    level: Level
    # A simulated machine, "host", or the address of a user's board.
    machine: str
    # The program that ran the module; empty for a board.
    simulator: str
    # The runtime whose outputs it was compared with.
    reference: str
    # The number of golden samples.
    samples: int
    # The instructions of one inference; None if they cannot be counted.
    instructions: int | None
    # The stack's watermark below the entry point.
    stack_bytes: int | None
    # The errors against the reference, and their tolerance.
    numerics: Numerics
    # Locates a difference that rounding does not explain.
    layers: Layers | None = None
    # If not all test inputs ran on `machine`, those that did. `numerics` covers only these.
    inputs_on_machine: int = omittable(0)
    # The other test inputs, which passed in a build of the module's sources for the host.
    inputs_on_host: int = omittable(0)
    # The time of one inference on a board.
    milliseconds: float | None = omittable(None)
    # The cycles of one inference on a board, with warm caches.
    cycles: int | None = omittable(None)
    # The clock of that board's core.
    clock_hz: int | None = omittable(None)
    # The clock that has measured the time.
    timed_by: str = omittable("")
    # The details of a run through a debug probe.
    measurement: Measurement | None = omittable(None)


class CompilerUsed(Model):
    """The compiler that built a module, with its version, kernels, options and toolchain."""

    name: str
    version: str
    build: str
    kernels: str
    options: dict[str, str]
    toolchain: str
    cflags: tuple[str, ...]

    @property
    def calls_users_cmsis_nn(self) -> bool:
        """Whether the module is source code that needs the user's own copy of CMSIS-NN."""
        return (self.name, self.kernels) == (CMSIS_NN, CMSIS_NN_SOURCE)


class FileDigest(Model):
    """SHA-256 and size of one member of the archive."""

    path: str
    sha256: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
    bytes: int


class ModuleManifest(Model):
    """``manifest.json`` of an inference module archive. All offsets and sizes are bytes.

    A `stateful` module keeps state from one inference to the next, until ``<name>_reset``.
    `stream` says how its inputs and outputs relate to the model's, if they are not the same.
    `front_end` has the features that it computes before its network.
    """

    # The version of the archive's format.
    format: int = MODULE_FORMAT
    # The prefix of the module's symbols.
    name: CIdentifier
    # The digest of all that has gone into the build.
    action_digest: str
    # The SHA-256 of the model.
    model_digest: str
    # The core and memory that it was built for.
    target: CapabilityClass
    # The input tensors, with their places in the arena.
    inputs: tuple[ArenaTensor, ...]
    # The output tensors, with their places in the arena.
    outputs: tuple[ArenaTensor, ...]
    # The RAM that the module works in.
    arena: ArenaPlan
    # The compiler, with its kernels and options.
    compiler: CompilerUsed
    # The flash and RAM that it uses.
    footprint: Footprint
    # Where it ran, and with what result; None if it was not run.
    verification: Verification | None
    # The digest of each file in the archive.
    files: tuple[FileDigest, ...]
    # Whether it keeps state from one inference to the next.
    stateful: bool = omittable(False)
    # Set for a vendor's accelerator or core.
    chip: Chip | None = omittable(None)
    # How its inputs and outputs relate to the model's, if they are not the same.
    stream: Stream | None = omittable(None)
    # The features that it computes before its network.
    front_end: AnyFrontEnd | None = omittable(None)

    @property
    def is_streaming(self) -> bool:
        """Whether the module is streaming: each call takes the next part of one recording."""
        return is_continuous(self.stream, self.front_end)
