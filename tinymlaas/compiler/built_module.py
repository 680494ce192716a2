"""A compiled module: its C files, its compiler flags, and the record that describes them.

The *arena* is the module's one block of RAM. A *far* constant stays in an AVR's flash. An
*updatable* module keeps its weights in a *block*, which can be replaced without new code. *Live*
steps are those that have code.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from tinymlaas.compiler.emit.binary_weights import pack_binary_weights
from tinymlaas.compiler.emit.layer_list import layer_list
from tinymlaas.compiler.emit.source import ModuleSource, emit, emit_weights
from tinymlaas.compiler.kernels.common.isa import isa_of
from tinymlaas.compiler.kernels.common.pie.assembly import uses_vector_unit
from tinymlaas.compiler.kernels.common.vectors import simd_set_for_core
from tinymlaas.compiler.kernels.convolution import esp_nn
from tinymlaas.compiler.layers import (
    ConvLayer,
    DenseLayer,
    DepthwiseLayer,
    ExternalCallLayer,
    Layer,
)
from tinymlaas.compiler.layers.features import FrontEndLayer, ScaleLayer
from tinymlaas.compiler.layers.finite_checks import find_checked_inputs, find_checked_states
from tinymlaas.compiler.layers.float32 import FloatLayer, QuantizeRowsLayer
from tinymlaas.compiler.layers.loop import with_body_layers
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.layers.strips import all_layers
from tinymlaas.compiler.memory.arena import Layout
from tinymlaas.compiler.memory.debug_copies import describe_debug_copies
from tinymlaas.compiler.memory.resident_constants import describe_movable
from tinymlaas.compiler.memory.visible import find_visible_tensors
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.compiler_names import ALIGNED_ONLY_FLAG, FAST_SECTION
from tinymlaas.contract.device import ESP32_P4, CapabilityClass, Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import (
    ArenaPlan,
    ArenaTensor,
    Compiled,
    CompileTask,
    MovableWeights,
    StateRange,
)
from tinymlaas.contract.module.weights_layout import CONSTANTS_FILE, LAYOUT_FILE
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of

MODEL_FILE = "model.c"
# With these optimisations, gcc computes values early and then keeps them on the stack.
_LESS_STACK = ("-fno-schedule-insns", "-fno-move-loop-invariants")
# gcc would turn loops into calls of the C library's memcpy, which accesses unaligned words.
_ALIGNED_ONLY = (ALIGNED_ONLY_FLAG, "-DNN_ALIGNED_ONLY", "-fno-tree-loop-distribute-patterns")
_CALLS_ESP_NN = (
    "the export for ESP-IDF calls esp-nn in {} of its layers, which this job did not run. It "
    "verified and measured only the generic kernels, so run the export's example on your board"
)
_NO_ESP_NN = "no layer calls esp-nn: it takes int8 convolutions, unless RAM is short for them"
_ON_OUR_MODEL = (
    "its kernels for the {chip}'s vector unit ran on tinymlaas's own model of those instructions, "
    "not on Espressif's simulator. Run the export's example to test them on your board"
)
_ONLY_P4_SOURCES_ARE_FAST = (
    "the library in lib/ and a device image cannot use the vector unit, and take several times "
    "the stated time. Build the sources, with --export esp-idf or --export arduino"
)
_P4_WITHOUT_QEMU = (
    "it has no kernels for the ESP32-P4's vector unit, which make int8 convolutions several times "
    "as fast. Only QEMU can check them. Install qemu-system-riscv32 on the machine that compiles "
    "(on Debian: apt-get install qemu-system-misc), and unset TINYMLAAS_SIMULATOR"
)
_UNVERIFIED_KERNELS = (
    "another processor may select kernels that this job did not run: 'tinymlaas verify MODULE "
    "--ssh HOST' checks them there"
)


@dataclass(frozen=True, eq=False)
class BuiltModule:
    """A compiled C module with its options and memory layout.

    `arena_bytes` includes the copies of intermediate tensors that a debug module keeps.
    `chosen_for` is the target for which we chose the kernels; None if another compiler did.
    """

    module: ModuleSource
    switches: Switches
    arena_bytes: int
    core: Core
    chosen_for: CapabilityClass | None = None

    @property
    def program(self) -> Program:
        """The module's program: its steps and the tensors that they compute."""
        return self.module.program

    @property
    def layout(self) -> Layout:
        """The offset of each tensor in the module's arena."""
        return self.module.layout

    @property
    def state(self) -> StateRange | None:
        """The part of the arena that holds the module's state, if it has any."""
        # `resident` values persist too, but they are weights that setup copies into RAM.
        values = self.program.values
        offsets = {
            n: offset for n, offset in self.layout.persistent.items() if not values[n].resident
        }
        if not offsets:
            return None
        start = min(offsets.values())
        end = max(offset + values[n].nbytes for n, offset in offsets.items())
        has_constants = len(offsets) < len(self.layout.persistent)
        return StateRange(offset=start, size=end - start, needs_init=has_constants)

    @property
    def weight_bytes(self) -> int:
        """The total size in bytes of the module's constant arrays."""
        return sum(array.data.nbytes for array in set(self.module.unique_constants().values()))

    @property
    def ram_const_bytes(self) -> int:
        """The bytes of the constants that an AVR copies into RAM."""
        return sum(c.data.nbytes for c in set(self.module.unique_constants().values()) if not c.far)

    @cached_property
    def source(self) -> str:
        """The text of the module's C file, which includes the header with the weights."""
        return emit(self.module)

    @property
    def cflags(self) -> tuple[str, ...]:
        """The C compiler flags that the module needs.

        Dynamic-range quantisation depends on the last bit of a float, so it forbids FMA
        contraction.
        """
        layers = (layer for step in self.program.steps for layer in with_body_layers(step.layer))
        needs_exact_floats = any(map(_needs_exact_floats, layers))
        has_external_code = any(
            isinstance(s.layer, ExternalCallLayer) or c.external
            for _, s, c in self.module.live_steps()
        )
        saves_memory = self.switches.least_ram or self.switches.objective == "flash"
        # RV32 has the registers for the invariants of depthwise loops, which are 2% of a MobileNet.
        depthwise = any(isinstance(layer, DepthwiseLayer) for layer in all_layers(self.program))
        moves_invariants = depthwise and family_of(self.core) is CoreFamily.RV32
        # The first flag alone still lets gcc move loop invariants.
        less_stack = _LESS_STACK[:1] if moves_invariants else _LESS_STACK
        aligned_only = not self.switches.unaligned and record_of(self.core).thumb == 2
        return (
            *(_ALIGNED_ONLY if aligned_only else ()),
            *(less_stack if saves_memory and record_of(self.core).spills else ()),
            *(["-fno-strict-aliasing"] if has_external_code else []),
            *(["-ffp-contract=off"] if needs_exact_floats or self._forbids_fma else []),
            *(["-fasm", "-DNN_MEMX"] if family_of(self.core) is CoreFamily.AVR else []),
        )

    @property
    def _forbids_fma(self) -> bool:
        """Whether the C compiler must not emit fused multiply-adds (FMA).

        That is so if the user forbids them, or if the model has floats and FMA is slow on the core.
        """
        if self.switches.allows_fused_multiply_add(self.core):
            return False
        return self.switches.fma is False or _has_floats(self.program)

    @property
    def optimises_for_size(self) -> bool:
        """Whether to compile for size: flash is the objective, and a layer is float or external.

        Integer kernels control their own size.
        """
        has_float_or_external_layer = any(
            isinstance(layer, FloatLayer | ExternalCallLayer) for layer in all_layers(self.program)
        )
        return has_float_or_external_layer and self.switches.objective == "flash"

    @property
    def notes(self) -> tuple[str, ...]:
        """Notes for the user, chiefly on kernels in the module that the compile job did not run."""
        if self.switches.esp_nn:
            calls = sum(esp_nn.has_esp_nn_call(code) for _, _, code in self.module.live_steps())
            return (_CALLS_ESP_NN.format(calls) if calls else _NO_ESP_NN,)
        # The module selects dot-product instructions and wider vectors at run time.
        vectors = None if self.core is Core.HOST else simd_set_for_core(self.core)
        if vectors is None or vectors.dots is None:
            return ()
        headers = {vectors.dots.header, *([vectors.widened.header] if vectors.widened else [])}
        selects_kernels_at_run_time = any(
            headers.intersection(code.library) for _, _, code in self.module.live_steps()
        )
        return (_UNVERIFIED_KERNELS,) if selects_kernels_at_run_time else ()

    def code_digest(self) -> str:
        """Return a SHA-256 of the module's C, flags, constants and input and output offsets."""
        offsets = [self.layout.values[n] for n in (*self.program.inputs, *self.program.outputs)]
        facts = (self.source, self.cflags, self.optimises_for_size, self.arena_bytes, offsets)
        digest = hashlib.sha256(repr(facts).encode())
        for constant in self.module.constants():
            form = (
                constant.name,
                constant.ctype,
                constant.data.size,
                constant.far,
                constant.lined,
                constant.paired,
            )
            digest.update(repr(form).encode())
            digest.update(constant.data.tobytes())
        return digest.hexdigest()

    def write(self, folder: Path) -> Path:
        """Write the C file and the weights into `folder`; return the C file."""
        header = self.module.weights_file
        binary = None
        if family_of(self.core) is CoreFamily.LINUX:
            name = self.module.entry.removesuffix("_run")
            binary = pack_binary_weights(name, self.module.header_constants().values())
        if binary:
            (folder / f"{header}.bin").write_bytes(binary.content)
        (folder / header).write_text(emit_weights(self.module, binary), newline="\n")
        (folder / MODEL_FILE).write_text(self.source, newline="\n")
        if block := self.module.block:
            (folder / LAYOUT_FILE).write_text(block.layout.model_dump_json(), newline="\n")
            (folder / CONSTANTS_FILE).write_bytes(block.content)
        return folder / MODEL_FILE

    def to_record(self, task: CompileTask, compiler: str, version: str) -> Compiled:
        """Describe the module for ``compiled.json``: its files, tensors, arena, flags and notes.

        Raises:
            UnsupportedModel: an input or output is not what the task's summary says.
        """
        sides = (
            (task.summary.inputs, self.program.inputs),
            (task.summary.outputs, self.program.outputs),
        )
        if any(len(specs) != len(numbers) for specs, numbers in sides):
            raise UnsupportedModel(
                "the compiler cannot build this model: it loses some of the model's inputs or "
                "outputs while reading it. Try another --compiler"
            )
        is_whole_tflite = task.format is ModelFormat.TFLITE and task.summary.stream is None
        updatable = self.module.updatable
        return Compiled(
            compiler=compiler,
            version=version,
            entry=self.module.entry,
            init=self.module.init_name,
            inputs=tuple(map(self._arena_tensor, task.summary.inputs, self.program.inputs)),
            outputs=tuple(map(self._arena_tensor, task.summary.outputs, self.program.outputs)),
            arena=ArenaPlan(size=self.arena_bytes, alignment=16),
            sources=(MODEL_FILE,),
            cflags=self.cflags,
            weight_bytes=self.weight_bytes,
            options=dict(task.options),
            taps=tuple(describe_debug_copies(self.module.kept, self.program)),
            layers=layer_list(self.module, self.switches, self.chosen_for),
            stateful=self.state is not None,
            state=self.state,
            checked_inputs=tuple(map(self.program.inputs.index, find_checked_inputs(self.program))),
            checks_state=bool(find_checked_states(self.program)),
            notes=(
                *self.notes,
                *self._kernel_notes(),
                *self._fast_ram_note(),
                *self._weights_note(),
            ),
            static_data=bool(self.layout.fast),
            stream=task.summary.stream,
            front_end=task.summary.front_end,
            steps=self.module.step_count,
            extras=(LAYOUT_FILE, CONSTANTS_FILE) if updatable else (),
            weights_layout=LAYOUT_FILE if updatable else None,
            constants=CONSTANTS_FILE if updatable else None,
            movable_weights=self._describe_movable_weights(),
            visible=find_visible_tensors(self.program, self.module.codes, self.layout)
            if is_whole_tflite
            else (),
        )

    def _describe_movable_weights(self) -> MovableWeights | None:
        """Describe the weights that could be copied into RAM; None if that is no option."""
        switches = self.switches
        if switches.resident or switches.updatable or not self.chosen_for:
            return None
        return describe_movable(self.program, self.module.codes, self.weight_bytes)

    def _kernel_notes(self) -> tuple[str, ...]:
        codes = [code for _, _, code in self.module.live_steps()]
        notes = dict.fromkeys(note for code in codes for note in code.notes)
        return (*self._vector_unit_notes(used=any(map(uses_vector_unit, codes))), *notes)

    def _vector_unit_notes(self, *, used: bool) -> tuple[str, ...]:
        """Return the notes on an ESP32-S3's or P4's vector unit ("PIE"), if `used` or missed."""
        target = self.chosen_for
        if target is None or target.cpu != ESP32_P4:
            return (_ON_OUR_MODEL.format(chip="ESP32-S3"),) if used else ()
        if isa_of(target).p4_pie:
            notes = (_ON_OUR_MODEL.format(chip="ESP32-P4"), _ONLY_P4_SOURCES_ARE_FAST)
            return notes if used else ()
        weighted = ConvLayer | DepthwiseLayer | DenseLayer
        would_gain = any(isinstance(layer, weighted) for layer in all_layers(self.program))
        return (_P4_WITHOUT_QEMU,) if would_gain else ()

    def _fast_ram_note(self) -> tuple[str, ...]:
        if self.layout.fast:
            # An ESP32 has all of .bss in its own RAM, which is the fast one.
            is_p4 = self.chosen_for is not None and self.chosen_for.cpu == ESP32_P4
            if is_p4 or family_of(self.core) is CoreFamily.XTENSA:
                return ()
            return (f"have your linker put the section {FAST_SECTION} into the fast RAM",)
        if self.switches.fast_ram:
            return ("no tensor or scratch memory fits the fast RAM, so it is not used",)
        return ()

    def _weights_note(self) -> tuple[str, ...]:
        if not self.switches.resident:
            return ()
        if not self.module.copied_weights:
            return ("--option weights=ram has no effect: no weights could be moved into RAM",)
        if (
            constants_in_flash := self.module.constants_read_in_place()
            - self.module.constants_with_code()
        ):
            size = sum(constant.data.nbytes for constant in constants_in_flash)
            return (f"{size:,} B of weights are not copied into RAM, so keep their flash on",)
        return ()

    def _arena_tensor(self, spec: TensorSpec, number: int) -> ArenaTensor:
        value = self.program.values[number]
        if (value.dtype, value.nbytes) != (spec.dtype, spec.nbytes):
            raise UnsupportedModel(
                f"tensor {spec.name}: it is computed as {value.nbytes} bytes of {value.dtype}, "
                f"but the model declares {spec.nbytes} bytes of {spec.dtype}. Export the model "
                "again, or try another --compiler"
            )
        return ArenaTensor(spec=spec, offset=self.layout.values[number])


def _has_floats(program: Program) -> bool:
    """Return whether a model computes floats. An integer model that TVM emulates does not count."""
    takes_floats = any(program.values[n].dtype is DType.FLOAT32 for n in program.inputs)
    return any(
        isinstance(layer, FloatLayer) or (takes_floats and isinstance(layer, ExternalCallLayer))
        for layer in all_layers(program)
    )


def _needs_exact_floats(layer: Layer) -> bool:
    """Return whether the last bits of a layer's floats decide how later layers round."""
    if isinstance(layer, FrontEndLayer):
        return layer.front_end.has_floats
    return isinstance(layer, QuantizeRowsLayer | ScaleLayer)
