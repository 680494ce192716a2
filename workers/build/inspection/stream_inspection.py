"""Works out the inputs and outputs of a model's streaming module. This runs in the sandbox.

Such a module takes a hop, a few new time steps, in each call, and keeps the model's input window
itself. It also keeps the state: pairs of an input, and the output that becomes its next value.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.layers.steps import Program, Value
from tinymlaas.compiler.stream.analysis import analyse_streaming
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import Stream, StreamRequest
from tinymlaas.contract.models.model import STATEFUL_OPERATORS, ModelSummary
from tinymlaas.contract.tensors import DType
from tinymlaas.models import state_pairs
from tinymlaas.models.input_rounding import find_rounded_input
from tinymlaas.models.summary import InspectedModel
from tinymlaas.workers.compilers.native.with_tvm import lower_with_placeholders


def add_stream_summary(inspection: InspectedModel, request: StreamRequest) -> InspectedModel:
    """Return an inspected model with its streaming module's summary, and notes for the user.

    Raises:
        UsageError: the model has no such state or axis, its window is shorter than the hop, or it
            streams by itself.
    """
    summary = inspection.summary
    notes = list(inspection.notes)
    original = state_pairs.as_original_format(summary, inspection.model)
    pairs, remarks = _choose_state_pairs(original, request)
    notes += remarks
    io_specs = {"inputs": summary.inputs, "outputs": summary.outputs}
    stream = Stream(asked=request, state=pairs, macs=summary.macs, **io_specs)
    if request.hop is not None:
        program = lower_with_placeholders(
            inspection.model, inspection.format, Switches()
        ) or _stub_program(summary)
        analysis = analyse_streaming(
            program, summary.inputs, stream.input_positions, request.hop, request
        )
        # `share` is the part of the whole model's work that one hop needs.
        macs = round(summary.macs * analysis.share)
        stream = stream.model_copy(update={"window": analysis.window, "macs": macs})
        notes += analysis.notes
        notes += _window_overlap_warnings(summary, program, stream)
        if not program.steps:
            notes.append("no layer streams: the model has operators that only TVM compiles")
    summary = summary.streamed(stream)
    # The module's first input is not the model's if that holds state.
    rounded_input = inspection.rounded_input
    if summary.inputs and summary.inputs[0].dtype is not DType.FLOAT32:
        rounded_input = find_rounded_input(inspection.model, summary)
    return replace(inspection, summary=summary, notes=tuple(notes), rounded_input=rounded_input)


def _choose_state_pairs(
    summary: ModelSummary, request: StreamRequest
) -> tuple[state_pairs.Pairs, list[str]]:
    """Return the inputs and outputs that the module keeps as state, and notes for the user."""
    if declared := state_pairs.find_declared_pairs(summary.inputs, summary.outputs):
        user_pairs = state_pairs.resolve_user_pairs(summary, request.state) if request.state else ()
        names = {
            str(state_input): str(computed) for state_input, computed in (*declared, *user_pairs)
        }
        note = state_pairs.describe_declared_pairs(summary, declared)
        return state_pairs.resolve_user_pairs(summary, names), [note]
    if request.state:
        return state_pairs.resolve_user_pairs(summary, request.state), []
    # Without --state, only names suggest pairs. With --state auto, shapes do too.
    find = state_pairs.pair_by_name if request.state is None else state_pairs.detect_pairs
    notes = []
    if pairs := find(summary):
        notes.append(
            "recognised as state and kept in the module: "
            f"{state_pairs.format_pairs(summary, pairs)}; --state INPUT=OUTPUT names other pairs"
        )
    return pairs, [*notes, *state_pairs.skipped_pair_notes(summary)]


def _window_overlap_warnings(summary: ModelSummary, program: Program, stream: Stream) -> list[str]:
    """Return warnings on how overlapping stream windows affect a model's recurrent state."""
    if (window := stream.window) is None or not stream.overlaps:
        return []
    notes = []
    if summary.stateful:
        names = {use.name for use in summary.operators} & STATEFUL_OPERATORS
        # Sequence operators, such as an LSTM, take a whole window and can be reset for each.
        if stateful_names := sorted(name for name in names if "_SEQUENCE_" not in name):
            raise UsageError(
                f"--stream: the model streams by itself (it has {stateful_names[0]}), and "
                "windows that overlap would give it each step of time again: leave --stream out"
            )
        notes.append("the state of its recurrent layers is reset in each window")
    steps = max((getattr(step.layer, "steps", 0) for step in program.steps), default=0)
    if stream.state and steps > window.hop:
        notes.append(
            f"a recurrent layer takes {steps:,} steps in each hop of {window.hop:,}, so its state "
            "gets each step several times. Export the model for the steps of one hop"
        )
    return notes


def _stub_program(summary: ModelSummary) -> Program:
    """Return a placeholder program with inputs but no layers, for a model we cannot lower."""
    values = {n: Value(spec.name, spec.shape, spec.dtype) for n, spec in enumerate(summary.inputs)}
    return Program(values, (), tuple(values), ())
