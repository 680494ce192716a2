"""Defines the compiler plugin interface: its input (`CompileTask`) and output (`Compiled`).

A *module* is the compiled model, and its *arena* is the block of RAM that it works in. The
*reference* is the runtime whose outputs the module's are compared with. MACs are
multiply-accumulate operations.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal

from pydantic import Field, model_validator

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.device import CapabilityClass, Core, Fpu
from tinymlaas.contract.front_ends.features import AnyFrontEnd
from tinymlaas.contract.front_ends.stream import Stream
from tinymlaas.contract.models.model import QUANTISED_TYPES, ModelFormat, ModelSummary, OperatorUse
from tinymlaas.contract.module.abilities import NONE, Abilities
from tinymlaas.contract.names import MAX_NAME_CHARS, MAX_SYMBOL_CHARS
from tinymlaas.contract.requests.wire_options import BuildOptions
from tinymlaas.contract.tensors import DType, TensorSpec

INTERFACE_VERSION = 1

_C_NAME = r"^[a-z_][a-z0-9_]*$"
CIdentifier = Annotated[str, Field(pattern=_C_NAME, max_length=MAX_NAME_CHARS)]
CSymbol = Annotated[str, Field(pattern=_C_NAME, max_length=MAX_SYMBOL_CHARS)]
_Symbol = Annotated[str, Field(pattern=r"^[A-Za-z_][A-Za-z0-9_]*$", max_length=200)]
_PART = r"[A-Za-z0-9_+-][A-Za-z0-9_.+-]*"  # no leading dot, hence neither "." nor ".."
RelativePath = Annotated[str, Field(pattern=rf"^{_PART}(/{_PART})*$", max_length=200)]
FIRST_CORES = (
    *("cortex-m0", "cortex-m0plus", "cortex-m3", "cortex-m4", "cortex-m7", "cortex-m33"),
    *("cortex-m55", "rv32imac", "rv32imc", "avr", "msp430", "host"),
)
"""The cores that every release knows. It never grows: others are sent separately."""


class OperatorSupport(Model):
    """The operators of one model format that a compiler takes, by element type.

    `exact` promises the integer results of TensorFlow Lite Micro to the bit: any difference is
    then the compiler's failure, not a matter of tolerance.
    """

    format: ModelFormat
    dtype: DType
    operators: tuple[str, ...]
    exact: bool = False


class ConditionalVariant(Model):
    """Compiler options that speed up only some models, and the conditions for trying them.

    They are tried on `cores` that have all `extensions`, for a model of at least `least_macs`
    multiply-accumulates that has one of `operators` with one of the element types `dtypes`.
    """

    options: dict[str, str]
    cores: tuple[str, ...]
    extensions: tuple[Literal["dsp", "fpu"], ...] = ()
    operators: tuple[str, ...]
    dtypes: tuple[DType, ...]
    least_macs: int = 0

    def suits(self, summary: ModelSummary, target: CapabilityClass) -> bool:
        """Return whether these compiler options are worth trying for a model and target."""
        has_extension = {"dsp": target.dsp, "fpu": target.fpu is not Fpu.NONE}
        return (
            target.core in self.cores
            and all(has_extension[extension] for extension in self.extensions)
            and summary.macs >= self.least_macs
            and any(u.name in self.operators and u.dtype in self.dtypes for u in summary.operators)
        )


class SitsOut(Model):
    """A rule for when a compiler cannot give the best module, so that ``auto`` skips it.

    `why` is a short reason for the user. The rule applies to a model with at least `least_macs`, in
    one of `formats` and mainly of one of `dtypes`, if the job has only the listed `objectives`. An
    empty list is no condition. With `trees`, the model must also have decision trees.
    """

    why: Annotated[str, Field(min_length=1, max_length=200)]
    formats: tuple[ModelFormat, ...] = ()
    dtypes: tuple[DType, ...] = ()
    objectives: tuple[Literal["latency", "flash", "ram"], ...] = ()
    least_macs: int = 0
    trees: bool = omittable(False)

    def holds(self, summary: ModelSummary, objectives: Sequence[str]) -> bool:
        """Return whether this rule for skipping a compiler applies to a model and objectives."""
        return (
            summary.macs >= self.least_macs
            and (not self.trees or summary.trees is not None)
            and (not self.formats or summary.format in self.formats)
            and (not self.dtypes or summary.dtype in self.dtypes)
            and (
                not self.objectives or all(objective in self.objectives for objective in objectives)
            )
        )


class CompilerDescription(Model):
    """Answer of ``describe``. A compiler that names `accelerators` is for boards with one only.

    `build` changes whenever the compiler may produce other bytes from the same task; it is part of
    the action digest, with name and version. `kernels` are the kernel libraries to choose from.
    `options` maps each option to its allowed values, the default first. An option called
    ``objective`` is set to the job's objective if that is an allowed value. An automatic choice
    tries each of `variants` (or every ``objective`` if there are none), and the
    `conditional_variants` that apply. `unavailable` maps kernel libraries to the reason why this
    installation cannot use them. `estimates` says that ``estimate`` is supported, `taps` that a
    `tapped` `CompileTask` is. Cores beyond `FIRST_CORES` are moved from `cores` to
    `added_cores`. Where one of `sits_out` holds, an automatic choice tries the compiler only if no
    other takes the model. `custom_cores` are cores that tinymlaas does not know. `runs` says that
    ``run`` is supported: it is called for boards with an accelerator or a custom core.
    `abilities` are what it can do besides; read them through `can`.
    """

    # The version of the plugin interface.
    interface: int = INTERFACE_VERSION
    # What --compiler takes.
    name: Annotated[str, Field(pattern=r"^[a-z][a-z0-9-]*$", max_length=32)]
    version: str
    # Changes whenever the compiler may produce other bytes from the same task.
    build: str = ""
    cores: tuple[Core, ...]
    # The operators that it takes, by format and type.
    operators: tuple[OperatorSupport, ...]
    # The kernel libraries to choose from.
    kernels: tuple[str, ...] = ("generated",)
    # If there are any, it is only for boards with one of them.
    accelerators: tuple[str, ...] = omittable(())
    # The allowed values of each option, the default first.
    options: dict[str, tuple[str, ...]] = {}
    # The sets of options that an automatic choice tries.
    variants: Annotated[tuple[dict[str, str], ...], Field(max_length=32)] = ()
    # Further sets, each for certain models and cores.
    conditional_variants: Annotated[tuple[ConditionalVariant, ...], Field(max_length=32)] | None = (
        omittable(None)
    )
    # The reason for each kernel library that this installation cannot use.
    unavailable: dict[str, str] = {}
    # Whether it supports `estimate`.
    estimates: bool = False
    # Whether it can make a debug module, which a `tapped` task asks for.
    taps: bool = False
    # Further cores. They stay apart from `cores`, since stored descriptions are signed that way.
    added_cores: tuple[str, ...] | None = omittable(None)
    # The cases in which it is tried only if no other compiler takes the model.
    sits_out: Annotated[tuple[SitsOut, ...], Field(max_length=16)] | None = omittable(None)
    # Its cores that tinymlaas does not know.
    custom_cores: tuple[str, ...] = omittable(())
    # Whether it supports `run`.
    runs: bool = omittable(False)
    # What it can do besides; read them through `can`.
    abilities: Abilities | None = omittable(None)

    @property
    def can(self) -> Abilities:
        """The compiler's declared `abilities`, which are none if it declares nothing."""
        return self.abilities or NONE

    def has_core(self, target: CapabilityClass) -> bool:
        """Return whether the compiler supports the processor core of `target`."""
        custom = target.custom_core
        return custom in self.custom_cores if custom else target.core in self.all_cores

    def cannot_win(self, summary: ModelSummary, objectives: Sequence[str]) -> str | None:
        """Return why ``--compiler auto`` skips this compiler for a model, or None."""
        for rule in self.sits_out or ():
            if rule.holds(summary, objectives):
                return rule.why
        has_int8_kernels = summary.dtype is DType.INT8 and any(
            support.exact and (support.format, support.dtype) == (summary.format, summary.dtype)
            for support in self.operators
        )
        if self.can.emulates(summary) and not has_int8_kernels:
            return "it may compute integer layers in float"
        return None

    def runs_on(self, target: CapabilityClass) -> bool:
        """Return whether the compiler plugin, not tinymlaas, runs its modules for `target`."""
        return self.runs and bool(target.accelerator or target.custom_core)

    @property
    def all_kernels(self) -> tuple[str, ...]:
        """The kernel libraries that ``--compiler NAME/KERNELS`` can select."""
        return (*self.kernels, *self.can.named_kernels)

    @property
    def all_cores(self) -> tuple[str, ...]:
        """The names of all processor cores that the compiler supports."""
        return (*map(str, self.cores), *(self.added_cores or ()))

    def has_operator(self, format: ModelFormat, dtype: DType, name: str) -> bool:
        """Return whether the compiler takes an operator in this format and type."""
        matching_supports = (
            support
            for support in self.operators
            if support.format is format and support.dtype is dtype
        )
        return any(name in support.operators for support in matching_supports)

    def lacking(self, summary: ModelSummary) -> list[OperatorUse]:
        """Return the model's operators that the compiler lacks in their format and type."""
        format = summary.format
        uses = summary.operators
        return [use for use in uses if not self.has_operator(format, use.dtype, use.name)]

    def needs_converted(self, summary: ModelSummary) -> bool:
        """Return whether a model must be converted between ONNX and TFLite for this compiler.

        Float models without state can be converted, and so can quantised ONNX for `converted_int8`.
        """
        # An entry with only QUANTIZE does not show that the compiler computes in that type.
        computing = (support for support in self.operators if support.operators != ("QUANTIZE",))
        readable = {(support.format, support.dtype) for support in computing}
        if summary.quantised:
            is_onnx = summary.format is ModelFormat.ONNX
            return (
                is_onnx
                and self.can.converted_int8
                and (ModelFormat.ONNX, DType.INT8) not in readable
            )
        return (
            (summary.format.other_format, DType.FLOAT32) in readable
            and all(format is not summary.format for format, _ in readable)
            and summary.dtype is DType.FLOAT32
            and not summary.unstreamed().stateful
            and not any(use.dtype in QUANTISED_TYPES for use in summary.operators)
        )

    def needs_unrolled(self, summary: ModelSummary) -> bool:
        """Return whether a quantised model's loops must be unrolled for this compiler."""
        return summary.quantised and any(use.name == "WHILE" for use in self.lacking(summary))

    @model_validator(mode="after")
    def _separate_newer_cores(self) -> CompilerDescription:
        if newer := tuple(core for core in self.all_cores if core not in FIRST_CORES):
            first = tuple(core for core in self.cores if core in FIRST_CORES)
            # The model is frozen, so its fields are changed through its dictionary.
            vars(self).update(cores=first, added_cores=newer)
        return self

    @model_validator(mode="after")
    def _check_variant_options(self) -> CompilerDescription:
        for variant in (*self.variants, *(v.options for v in self.conditional_variants or ())):
            for name, value in variant.items():
                if value not in self.options.get(name, ()):
                    raise ValueError(
                        f"a variant has {name}={value}, which no option offers: "
                        "add the value to the compiler's options"
                    )
        return self


class CalibrationSamples(Model):
    """The samples for a compiler that quantises the model itself, in a `file` beside the model.

    It has the model's inputs for all `samples`, one after the other: little-endian, without
    padding. They have no labels, and none of them is used to judge the module.
    """

    samples: int
    file: RelativePath = "calibration.bin"


class CompileTask(BuildOptions):
    """``task.json``: one model for one capability class.

    `model` is relative to the folder of ``task.json``; its dynamic dimensions are already fixed.
    `name` prefixes every symbol of the module. `tapped` asks for the same program with copies of
    the tensors between its layers kept, to compare them with the reference's (see `Tap`).
    `calibration` is set for ``compile``, if the compiler's `Abilities` ask for samples.
    """

    # The version of the plugin interface.
    interface: int = INTERFACE_VERSION
    # The prefix of the module's symbols.
    name: CIdentifier
    # The model's file, whose dynamic dimensions are fixed.
    model: RelativePath
    format: ModelFormat
    # The model's tensors, operators and size.
    summary: ModelSummary
    # The core and memory to compile for.
    target: CapabilityClass
    # The kernel library to use.
    kernels: str = "generated"
    options: dict[str, str] = {}
    # Whether to keep copies of the tensors between the layers; see `Tap`.
    tapped: bool = False
    # The samples, if the compiler's `Abilities` ask for them.
    calibration: CalibrationSamples | None = omittable(None)


class Support(Model):
    """A compiler plugin's answer to ``supports``: its reasons for declining a task, if any."""

    reasons: tuple[str, ...] = ()

    @property
    def ok(self) -> bool:
        """True if the compiler takes the task."""
        return not self.reasons


class Estimate(Model):
    """Answer of ``estimate``: bytes of the whole linked image, predicted before compiling.

    `ram_bytes` is arena, static data and stack. Each should be within `ESTIMATE_ERROR` of the
    linked size. `flash_at_least` and `ram_at_least` are guaranteed lower bounds: the module is not
    compiled for a board that has less. So is `cycles_at_least`, for one inference. 0 is always a
    valid bound. Two tasks that differ only in options have the same `code_digest` only if their
    modules are the same; an empty one promises nothing. The difference between their
    `comparable_cycles` estimates that between their cycles, without waits for memory.
    """

    flash_bytes: Annotated[int, Field(ge=0)]
    ram_bytes: Annotated[int, Field(ge=0)]
    flash_at_least: Annotated[int, Field(ge=0)] = 0
    ram_at_least: Annotated[int, Field(ge=0)] = 0
    cycles_at_least: Annotated[int, Field(ge=0)] = omittable(0)
    code_digest: Annotated[str, Field(max_length=128)] = omittable("")
    comparable_cycles: Annotated[int, Field(ge=0)] = omittable(0)


# The share of the linked size by which an `Estimate` of flash or RAM may be wrong.
ESTIMATE_ERROR = 0.15


class ArenaTensor(Model):
    """An input or output tensor, at `offset` bytes from the start of the arena."""

    spec: TensorSpec
    offset: Annotated[int, Field(ge=0)]


# This name, `taps` and `tapped` belong to the plugins' interface. Elsewhere a tap is a position of
# a filter's window, and this is an *inner tensor*, of which a *debug module* keeps a copy.
class Tap(Model):
    """A tensor between layers that a tapped module keeps until its inference has ended.

    It is output `output` of operator `layer` of the model as given (in the file's order, of the
    first subgraph; both from 0), in the model's own layout. `operator` names what computes it:
    several of the model's operators where they are computed in one, the last being `layer`. If some
    channels of the last axis were dropped, `channels` lists those that `tensor` has; else it is
    empty. If `tensor` has the axes in another order, `axes` is that order. It may store uint8
    values as int8, minus 128.
    """

    layer: Annotated[int, Field(ge=0)]
    output: Annotated[int, Field(ge=0)] = 0
    operator: str
    tensor: ArenaTensor
    channels: tuple[int, ...] = ()
    axes: tuple[int, ...] = omittable(())


class VisibleTensor(Tap):
    """A tensor between layers, or a state, that is still in the arena when an inference has ended.

    Only its elements from `start` to before `end` are, counted in the order of its memory. For the
    state of an SVDF or LSTM, `output` counts on after the operator's outputs.
    """

    start: Annotated[int, Field(ge=0)]
    end: Annotated[int, Field(ge=0)]


MAX_VISIBLE_TENSORS = 512
MAX_SHOWN_BYTES = 32 << 20  # of all the arenas that one run writes out
MAX_LAYER_NAME_CHARS = 200


class CompiledLayer(Model):
    """A layer of a compiled module whose cycles are counted separately.

    The count runs from the call of its C `function` to the call of the next layer's. The function
    must not be inlined. Symbols that begin with ``<function>_`` count as its flash. `operator` and
    `name` identify it in the model, and `ram_bytes` is how much of the arena is in use.
    `why_slow` tells the user why the layer lacks the fast kernel that such layers usually get.
    """

    function: Annotated[str, Field(pattern=r"^[A-Za-z_][A-Za-z0-9_]*$", max_length=200)]
    operator: Annotated[str, Field(max_length=MAX_LAYER_NAME_CHARS)]
    name: Annotated[str, Field(max_length=MAX_LAYER_NAME_CHARS)] = ""
    macs: Annotated[int, Field(ge=0, le=1 << 60)] = 0
    ram_bytes: Annotated[int, Field(ge=0, le=1 << 60)] = 0
    why_slow: Annotated[str, Field(max_length=200)] = omittable("")


class ArenaPlan(Model):
    """The size and alignment, in bytes, of the arena: a module's only writable memory."""

    size: Annotated[int, Field(ge=0)]
    alignment: Annotated[int, Field(gt=0)] = 16


class StateRange(Model):
    """The bytes of the arena that hold all that one inference leaves for the next.

    Attributes:
        offset: Where they begin.
        size: How many they are.
        needs_init: Whether an inference also needs what init has put elsewhere in the arena.
    """

    offset: Annotated[int, Field(ge=0)]
    size: Annotated[int, Field(ge=0)]
    needs_init: bool = omittable(False)


class Unlinked(Model):
    """Marks a module that is delivered as source code; `reason` says why it is not compiled.

    Its `sources` are packed as they are, and it is checked on the host in one of two ways. Its
    `interpreter` runs the model with an arena of `arena` bytes. Or its sources are built with
    `stand_ins`: C files that replace the library which it calls. They lie in a folder of their own
    with their headers, and are not packed.
    """

    reason: str
    interpreter: Literal["tflite-micro"] = "tflite-micro"
    arena: Annotated[int, Field(gt=0)] = omittable(0)
    stand_ins: tuple[RelativePath, ...] = omittable(())

    @model_validator(mode="after")
    def _check_way_to_run(self) -> Unlinked:
        if bool(self.arena) == bool(self.stand_ins):
            raise ValueError("give either the interpreter's arena, or stand_ins")
        return self


class AcceleratorWork(Model):
    """An NPU's share of one inference, as its compiler estimates it.

    `cycles` are NPU cycles. `jobs` are the calls of its driver, or 0 if they are not known.
    """

    cycles: Annotated[int, Field(ge=0, le=1 << 60)]
    macs: Annotated[int, Field(ge=0, le=1 << 60)]
    flash_bytes: Annotated[int, Field(ge=0, le=1 << 60)]
    ram_bytes: Annotated[int, Field(ge=0, le=1 << 60)]
    jobs: Annotated[int, Field(ge=0, le=1 << 60)] = omittable(0)


class Resource(Model):
    """A module's use of a chip resource other than flash and RAM, such as an FPGA's LUTs."""

    name: Annotated[str, Field(pattern=r"^[!-~][ -~]*$", max_length=40)]
    used: Annotated[int, Field(ge=0, le=1 << 60)]
    available: Annotated[int, Field(ge=0, le=1 << 60)] | None = None


class OwnMemory(Model):
    """The bytes of an accelerator's own memory that a module needs, and that the chip has.

    `weight_bytes` is the part of `needed_bytes` that holds constants. The rest holds tensors, or is
    lost because the memory comes in whole blocks. The weights of a layer are padded to a multiple
    of `channel_multiple` output channels.
    """

    needed_bytes: Annotated[int, Field(ge=0, le=1 << 60)]
    available_bytes: Annotated[int, Field(ge=0, le=1 << 60)]
    weight_bytes: Annotated[int, Field(ge=0, le=1 << 60)] = 0
    channel_multiple: Annotated[int, Field(ge=1, le=1 << 16)] = omittable(1)


MAX_MOVABLE_ARRAYS = 256
_Bytes = Annotated[int, Field(ge=0, le=1 << 60)]


class MovableWeights(Model):
    """The arrays that the option ``weights=ram`` could copy into the arena, in its order.

    `total_bytes` also counts the constants that would stay in flash. If an NPU reads the arrays,
    it would then take `accelerator_cycles`.
    """

    array_bytes: Annotated[tuple[_Bytes, ...], Field(max_length=MAX_MOVABLE_ARRAYS)]
    total_bytes: _Bytes
    accelerator_cycles: Annotated[int, Field(ge=0, le=1 << 60)] | None = omittable(None)


class Compiled(Model):
    """``compiled.json``: what ``compile`` has written into its output folder.

    `entry` is a C function ``int32_t entry(uint8_t *arena)`` that runs one inference on the arena
    and returns 0. It must not be called ``<name>_init``, ``_input``, ``_invoke`` or ``_output``:
    the service generates those. `init` is an optional function of the same type, run once by
    ``<name>_init``. `sources` (C11 or C++17) and `objects` (ELF for the target) are paths in the
    output folder, `include_dirs` are folders there. `weight_bytes` counts read-only data as
    emitted. `cflags` are further compiler flags the sources need, from the service's allow-list.
    `notes` are lines for the user about this module, such as layers that other kernels compute.
    `extras` are further files that belong beside the sources (a CMake file). `unlinked` is set
    where the sources cannot be compiled here. `taps` are set for a tapped task, in the order in
    which they are computed. `layers` are listed by ``compile --profile``. `stateful` says that an
    inference leaves something in the arena for the next; `init` must then restore all of that each
    time it is called, and the service adds ``<name>_reset``. `static_data` admits writable data
    outside the arena, which is refused otherwise. `driver_symbols` are functions that the
    firmware gets from the chip's driver. A module that uses more `resources` than are available is
    rejected, and so is one that needs more `own_memory`. `kernels_version` is set if the task's
    kernels are a work of their own, such as another vendor's: the manifest and the bill of
    materials then name them with this version. `stream` and `front_end` are those of the task's
    summary, which has them only for a compiler with these `Abilities`. If `steps` is not 0, the
    sources also define ``int32_t <name>_run_step(uint8_t *arena, uint32_t step)``, and `entry`
    calls it once for each step; the service then adds ``<name>_step``. The `visible` tensors of a
    compiler that promises exact results are compared with the reference's. An updatable module has
    a `weights_layout`, and its own constants are in the file `constants`; both are `extras`.
    `movable_weights` are set if the option ``weights=ram`` could be added. `emulated` says
    whether the module computes quantised layers in float, which also withdraws a promise of exact
    results; without it, the ability `emulates_integers` decides.

    The header promises of a `stateful` module only what these fields say:

    - `state`: where the state is. It must hold no addresses.
    - `checked_inputs`: the inputs whose NaN or infinity makes `entry` return -1000 at once.
    - `checks_state`: whether `entry` resets a state that has overflowed, and returns -1000.
    """

    # The version of the plugin interface.
    interface: int = INTERFACE_VERSION
    compiler: str
    version: str
    # The C function that runs one inference on the arena.
    entry: CSymbol
    # A C function that <name>_init runs once.
    init: CSymbol | None = None
    # The input tensors, with their places in the arena.
    inputs: tuple[ArenaTensor, ...]
    # The output tensors, with their places in the arena.
    outputs: tuple[ArenaTensor, ...]
    # The RAM that the module works in.
    arena: ArenaPlan
    # The files of C11 or C++17.
    sources: tuple[RelativePath, ...] = ()
    # The ELF files for the target.
    objects: tuple[RelativePath, ...] = ()
    # The folders with headers.
    include_dirs: tuple[RelativePath, ...] = ()
    # Further compiler flags, from the service's allow-list.
    cflags: tuple[str, ...] = ()
    # The read-only data, as emitted.
    weight_bytes: int
    # The compiler options that were used.
    options: dict[str, str] = {}
    # Further files that belong beside the sources.
    extras: tuple[RelativePath, ...] = ()
    # Set if the sources cannot be compiled here.
    unlinked: Unlinked | None = None
    # Of a debug module: the inner tensors, in the order in which they are computed.
    taps: tuple[Tap, ...] = ()
    # The layers that `compile --profile` lists.
    layers: tuple[CompiledLayer, ...] = omittable(())
    # The work that an accelerator does.
    accelerator: AcceleratorWork | None = omittable(None)
    # Whether an inference leaves something in the arena for the next.
    stateful: bool = omittable(False)
    # Lines for the user about this module.
    notes: Annotated[tuple[str, ...], Field(max_length=32)] = omittable(())
    # Admits writable data outside the arena.
    static_data: bool = omittable(False)
    # The functions that the firmware gets from the chip's driver.
    driver_symbols: Annotated[tuple[_Symbol, ...], Field(max_length=256)] = omittable(())
    # What the module uses of the chip, and what is available.
    resources: Annotated[tuple[Resource, ...], Field(max_length=16)] = omittable(())
    # The version of kernels that are a work of their own.
    kernels_version: Annotated[str, Field(pattern=r"^[!-~]{0,100}$")] = omittable("")
    # That of the task's summary.
    stream: Stream | None = omittable(None)
    # That of the task's summary.
    front_end: AnyFrontEnd | None = omittable(None)
    # What the module needs of the accelerator's own memory.
    own_memory: OwnMemory | None = omittable(None)
    # The number of steps that an inference can be run in; 0 if it cannot.
    steps: Annotated[int, Field(ge=0, lt=1 << 32)] = omittable(0)
    # The tensors in the arena that are compared with the reference's.
    visible: Annotated[tuple[VisibleTensor, ...], Field(max_length=MAX_VISIBLE_TENSORS)] = (
        omittable(())
    )
    # For an updatable module: the file that describes its weights.
    weights_layout: RelativePath | None = omittable(None)
    # For an updatable module: the file with its own constants.
    constants: RelativePath | None = omittable(None)
    # Set if the option weights=ram could be added.
    movable_weights: MovableWeights | None = omittable(None)
    # Where a stateful module has its state.
    state: StateRange | None = omittable(None)
    # The inputs whose NaN or infinity makes `entry` return -1000 at once.
    checked_inputs: tuple[int, ...] = omittable(())
    # Whether `entry` resets a state that has overflowed, and returns -1000.
    checks_state: bool = omittable(False)
    # Whether it computes quantised layers in float.
    emulated: bool | None = omittable(None)


class Unsupported(Model):
    """``unsupported.json``: why ``compile`` (exit status 3) cannot take this task after all."""

    status: Literal["unsupported"] = "unsupported"
    reasons: Annotated[tuple[str, ...], Field(min_length=1)]
