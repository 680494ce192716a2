"""Generates the fixed C interface of a module: one header and one source.

Four functions need no handle: they keep the arena in one pointer, the module's only writable global
(docs/design/modules-and-exports.md#one-writable-word). Two more take the arena, for several
instances. A module that keeps state also has a reset.

The arena is the block of RAM, supplied by the caller, that holds the inputs, outputs and all
working memory.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from tinymlaas.contract.accelerators import COMPILER_OF, GPU
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.front_ends.sensor import Readings
from tinymlaas.contract.front_ends.stream import Detector
from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.module.anomaly import AnomalyThreshold
from tinymlaas.contract.module.compiler import Compiled
from tinymlaas.contract.module.input_columns import InputColumn
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.models.class_names import Decision
from tinymlaas.module.toolchain.c_anomaly import anomaly_code
from tinymlaas.module.toolchain.c_boxes import boxes_code
from tinymlaas.module.toolchain.c_camera import camera_header_code
from tinymlaas.module.toolchain.c_helpers import (
    c_string_literal,
    category_code,
    column_code,
    conversion_code,
    unique_macro_suffixes,
    user_name_code,
)
from tinymlaas.module.toolchain.c_readings import counts_message_code, readings_code
from tinymlaas.module.toolchain.c_templates import render_c
from tinymlaas.module.toolchain.c_weights import WeightsInUse
from tinymlaas.module.toolchain.stream_interface import stream_header_code
from tinymlaas.module.weights_image import Threshold


@dataclass(frozen=True, kw_only=True)
class HeaderFacts:
    """What a module's header says beyond its compiler's output. The library depends on none of it.

    Attributes:
        classes: The names of the classes.
        scored: The index of the output with their scores, or with one number for two classes.
        logit: Whether that one number is a logit, and no probability.
        open_split: Whether nothing says where it splits the classes, so that none is the best.
        decision: The model's own rule for choosing one of two classes.
        labels: The numbers by which output 0 tells the classes, if these are not their indices.
        threshold: The threshold of an anomaly score.
        rate: A stream's sample rate in Hz.
        detector: The settings of a stream's event detector.
        user_names: The user's names for inputs and outputs, by the tensors' names.
        columns: The columns of a table that do not hold plain numbers.
        code_id: The id of an updatable module's code.
        readings: How a sensor's readings lie in the input.
        graph_scale: The first input's scale, if only an ONNX model's operators state it.
        box_layout: How an object detector's outputs hold boxes.
    """

    classes: Sequence[str] = ()
    scored: int | None = None
    logit: bool = False
    open_split: bool = False
    decision: Decision | None = None
    labels: Sequence[int] = ()
    threshold: AnomalyThreshold | None = None
    rate: float | None = None
    detector: Detector | None = None
    user_names: Mapping[str, str] = field(default_factory=dict)
    columns: Sequence[InputColumn] = ()
    code_id: str | None = None
    readings: Readings | None = None
    graph_scale: Quantization | None = None
    box_layout: BoxLayout | None = None


def generate_header(name: str, compiled: Compiled, facts: HeaderFacts | None = None) -> str:
    """Generate a module's public C header, ``include/<name>.h``."""
    facts = facts or HeaderFacts()
    in_use = WeightsInUse(name, facts.code_id)
    inputs = [tensor.spec for tensor in compiled.inputs]
    outputs = [tensor.spec for tensor in compiled.outputs]
    scores = _class_code(name, outputs, facts, in_use)
    scores += anomaly_code(name, compiled, facts.threshold, in_use)
    if scores:
        conversions = conversion_code(name, inputs, outputs)
        scores = conversions + scores + counts_message_code(name, compiled)
    parts = {
        "input_names": user_name_code(name, "input", inputs, facts.user_names),
        "columns": column_code(name, inputs) + category_code(name, facts.columns),
        "output_names": user_name_code(name, "output", outputs, facts.user_names),
        "readings": readings_code(name, compiled, facts.readings, facts.graph_scale, in_use),
        "scores": scores,
        "boxes": boxes_code(name, outputs, facts.box_layout),
        "camera": camera_header_code(name, compiled),
        "stream": stream_header_code(
            name, compiled, facts.rate, facts.detector, facts.classes, in_use
        ),
    }
    return render_c(
        "c_interface.h.j2",
        name,
        compiled=compiled,
        in_use=in_use,
        is_for_gpu=compiled.compiler == COMPILER_OF[GPU],
        overlaps=_find_overlaps(compiled),
        parts=parts,
    )


def _class_code(
    name: str, outputs: Sequence[TensorSpec], facts: HeaderFacts, in_use: WeightsInUse
) -> str:
    """Return the header's C for the names of the classes and the best one; empty without any."""
    if not facts.classes:
        return ""
    macro_numbers = {
        suffix: in_use.choose("class", c_string_literal(facts.classes[number]), str(number))
        for number, suffix in unique_macro_suffixes(dict(enumerate(facts.classes))).items()
    }
    scores = None if facts.scored is None else outputs[facts.scored]
    threshold = (facts.decision.threshold if facts.decision else None) or 0.0
    return render_c(
        "c_classes.h.j2",
        name,
        facts=facts,
        in_use=in_use,
        macro_numbers=macro_numbers,
        scores=scores if scores and scores.dtype != DType.FLOAT16 else None,
        threshold=in_use.choose_threshold(Threshold.DECISION, f"{threshold:.8e}f"),
    )


def _find_overlaps(compiled: Compiled) -> list[tuple[int, int]]:
    """Return the numbers of each input and output that share bytes of the arena."""
    return [
        (input_number, output_number)
        for input_number, source in enumerate(compiled.inputs)
        for output_number, answer in enumerate(compiled.outputs)
        if source.offset < answer.offset + answer.spec.nbytes
        and answer.offset < source.offset + source.spec.nbytes
    ]


def generate_source(name: str, compiled: Compiled) -> str:
    """Generate the C source of a module's public interface, ``src/<name>_module.c``.

    Raises:
        CompilerCrashed: the compiler's symbols clash with those of the interface, or a tensor lies
            outside the arena.
    """
    _check_symbols_and_tensors(name, compiled)
    return render_c("c_interface.c.j2", name, compiled=compiled)


def _check_symbols_and_tensors(name: str, compiled: Compiled) -> None:
    """Raise `CompilerCrashed` unless the compiler's symbols and arena layout suit the interface."""
    suffixes = ["init", "input", "invoke", "output"]
    if compiled.stateful:
        suffixes.append("reset")
    reserved_symbols = {f"{name}_{suffix}" for suffix in suffixes}
    if compiled.stateful and compiled.init is None:
        raise CompilerCrashed("the module keeps state, but compiled.json names no init to reset it")
    for symbol in (compiled.entry, compiled.init):
        if symbol in reserved_symbols:
            raise CompilerCrashed(
                f"compiled.json names the symbol {symbol}, which the ABI needs for a function "
                "that tinymlaas writes. The compiler must choose another name"
            )
    for tensor in (*compiled.inputs, *compiled.outputs):
        if tensor.offset + tensor.spec.nbytes > compiled.arena.size:
            raise CompilerCrashed(f"tensor {tensor.spec.name} lies outside the arena")
        if tensor.offset % tensor.spec.dtype.itemsize:
            raise CompilerCrashed(f"tensor {tensor.spec.name} is misaligned in the arena")
    if compiled.state and compiled.state.offset + compiled.state.size > compiled.arena.size:
        raise CompilerCrashed("the module's state lies outside the arena")
    if compiled.arena.alignment & (compiled.arena.alignment - 1):
        raise CompilerCrashed("the arena's alignment is not a power of two")
