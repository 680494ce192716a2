"""Decides how many test inputs a module is verified on.

The budget counts operations and not time, so that builds are reproducible.

The *golden* inputs ship in the module, and the *extra* ones are only run when it is built. A stream
takes one *hop* of new time steps in each call. An *episode* is a run of consecutive calls of a
model with state. Each constant that ends in ``_OPS`` is the budget for one kind of input.
"""

from __future__ import annotations

from tinymlaas.contract.compiler_names import PACKED
from tinymlaas.contract.device import CapabilityClass, Fpu
from tinymlaas.contract.front_ends.stream import window_of
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.module.variants import MANY_LINUX_MACS, has_convolution, is_slow_to_simulate
from tinymlaas.contract.tensors import DType
from tinymlaas.models.onnx.quantised import has_quantised_activations
from tinymlaas.module.verify.reference.decisions import SOFTMAX, guess_scores_output
from tinymlaas.targets.cores import record_of, runs_in_qemu_user

GOLDEN_SAMPLES = 5
EPISODE_CALLS = 64
"""The calls of one episode of a model with state; about two seconds of a wake word."""
MAX_EXTRA_INPUTS = 2000
"""The most inputs besides the golden ones; trees, tables and state need over `random_count`."""
MAX_USER_SAMPLES = 1000
"""The most samples that are taken of each of a user's files, unless they are a recording."""

_MIN_INPUTS = 4
_MAX_RANDOM_INPUTS = 48
_MAX_TRIES = 240  # the most candidates from which the random inputs are chosen
_BASE_OPS = 24_000_000  # a third of a second in QEMU
_USER_SAMPLE_OPS = 20 * _BASE_OPS
_STATEFUL_OPS = 12 * _BASE_OPS
_RECORDING_OPS = 60 * _BASE_OPS
_MAX_RECORDING_CALLS = 10_000
# A fast interpreter takes a tenth of QEMU's time for an operation.
_SEARCH_OPS = 120 * _BASE_OPS
# The limits on the steps of the hill climbing in `search`.
_MIN_STEPS = 32
_MAX_STEPS = 400
_MAX_SEQUENCE_TRIES = 40_000
_CLASSES_OPS = 8 * _BASE_OPS
_BORDER_INPUTS = 4  # for the boundaries between classes, beside one input for each class
_MAX_GENERATED_BYTES = 8 << 20
_MAX_USER_BYTES = 32 << 20
_SEARCH_ELEMENTS = 16 << 20  # in all the inputs that a search keeps, as float64
_MACS_PER_BRANCH = 8  # evaluating one decision node of a tree takes about as long as this many MACs
_SOFT_FLOAT_SLOWDOWN = 10
_MACS_PER_UNPACKING = 4  # MACs that take as long as unpacking a weight
# A stream is run on up to this many hops. If these are costly, a larger budget still allows for
# enough hops to fill its window a few times.
_MAX_STREAM_HOPS = 1000
_STREAM_WINDOWS = 3
_MAX_STREAM_FACTOR = 5
_GOLDEN_HOPS = 32
_GOLDEN_BYTES = 128 << 10


def count_ops(summary: ModelSummary) -> int:
    """Estimate the operations of one inference, also for a model that has no MACs."""
    operators = sum(len(use.indices) for use in summary.operators)
    macs = summary.macs + (summary.front_end.work if summary.front_end else 0)
    if summary.trees is not None:
        macs += _MACS_PER_BRANCH * summary.trees.count * summary.trees.depth
    # Each operator is charged for a pass over an eighth of the model's RAM, and a fixed overhead.
    return macs + operators * (summary.estimated_ram_bytes // 8 + 16) + _io_bytes(summary)


def runs_each_input_once(task: CompileTask) -> bool:
    """Return whether inferences take so long to simulate that no input is repeated."""
    return is_slow_on_linux(task) or is_slow_to_simulate(task)


def is_slow_on_linux(task: CompileTask) -> bool:
    """Return whether an inference takes seconds in the simulator of a Linux board."""
    return runs_in_qemu_user(task.target.core) and task.summary.macs >= MANY_LINUX_MACS


def contrast_count(summary: ModelSummary) -> int:
    """Return how many inputs of high contrast follow the extra ones; see `core_and_host`."""
    is_large = summary.macs >= MANY_LINUX_MACS
    return int(is_large and has_convolution(summary) and is_plain_float(summary))


def is_plain_float(summary: ModelSummary) -> bool:
    """Return whether a model has no state, and rounds nothing to quantised values."""
    rounds = summary.quantised or summary.int8_weights or has_quantised_activations(summary)
    return not (rounds or summary.stateful or summary.stream)


def golden_input_count(summary: ModelSummary) -> int:
    """Return how many golden test inputs a module ships; enough to fill a window or a state."""
    window = window_of(summary.stream, summary.front_end) if summary.streams else None
    feeds_back = summary.stream is not None and bool(summary.stream.state)
    hops = max(
        GOLDEN_SAMPLES + (window.hops if window else 0),
        GOLDEN_SAMPLES + EPISODE_CALLS * (has_variables(summary) or feeds_back),
        _GOLDEN_HOPS * summary.streams,
    )
    return max(min(hops, _GOLDEN_BYTES // max(_io_bytes(summary), 1)), GOLDEN_SAMPLES)


def extra_count(summary: ModelSummary, target: CapabilityClass | None = None) -> int:
    """Return how many test inputs to run beyond the golden ones, given `target`'s simulator.

    Without a `target`, the fastest simulator is assumed.
    """
    if (stream := summary.stream) is None:
        total = _STATEFUL_OPS if has_variables(summary) else _BASE_OPS
        affordable = _inputs_within(summary, target, total, _MAX_GENERATED_BYTES, MAX_EXTRA_INPUTS)
        # A larger budget applies if that is needed to give each class an input.
        for_classes = min(_count_classes(summary) + _BORDER_INPUTS, _MAX_RANDOM_INPUTS)
        return max(
            affordable,
            _inputs_within(summary, target, _CLASSES_OPS, _MAX_GENERATED_BYTES, for_classes),
        )
    # The reference computes each window whole, and the module only its share of it.
    streaming_factor = min(max(summary.macs // max(stream.macs, 1), 1), _MAX_STREAM_FACTOR)
    affordable = _inputs_within(
        summary, target, streaming_factor * _BASE_OPS, _MAX_GENERATED_BYTES, _MAX_STREAM_HOPS
    )
    # A larger budget applies if that is needed to fill the window a few times.
    windows = _STREAM_WINDOWS * stream.window.hops if stream.window else 0
    return max(
        affordable,
        _inputs_within(
            summary,
            target,
            streaming_factor * _USER_SAMPLE_OPS // 4,
            _MAX_GENERATED_BYTES,
            min(windows, MAX_EXTRA_INPUTS),
        ),
    )


def _count_classes(summary: ModelSummary) -> int:
    """Return how many classes need an input each; 0 unless the model has a softmax."""
    if not summary.outputs or not any(use.name in SOFTMAX for use in summary.operators):
        return 0
    return summary.outputs[guess_scores_output(summary)].size


def has_variables(summary: ModelSummary) -> bool:
    """Return whether the network itself keeps state, apart from a stream's or a front end's."""
    return summary.unstreamed().stateful


def random_count(summary: ModelSummary) -> int:
    """Return how many of a module's additional test inputs are generated at random."""
    return min(extra_count(summary), _MAX_RANDOM_INPUTS)


def trial_count(summary: ModelSummary) -> int:
    """Return how many random inputs to try in a fast interpreter when choosing test inputs."""
    return min(6 * extra_count(summary), _MAX_TRIES)


def step_count(summary: ModelSummary) -> int:
    """Return how many more inputs may be tried to make every class win."""
    affordable = min(_SEARCH_OPS // max(count_ops(summary), 1), _count_keepable_inputs(summary))
    return min(max(affordable, _MIN_STEPS), _MAX_STEPS, 16 * trial_count(summary))


def sequence_trial_count(summary: ModelSummary) -> int:
    """Return how many calls of a model with state may be tried to make every class win."""
    # Of two opposite steps, at most one is kept.
    return min(20 * extra_count(summary), _MAX_SEQUENCE_TRIES, 2 * _count_keepable_inputs(summary))


def _count_keepable_inputs(summary: ModelSummary) -> int:
    return _SEARCH_ELEMENTS // max(sum(spec.size for spec in summary.inputs), 1)


def recording_count(task: CompileTask) -> int:
    """Return how many successive calls of a user's recording to verify a module with state on."""
    return max(
        1,
        _inputs_within(
            task.summary,
            task.target,
            total=_RECORDING_OPS,
            room=_MAX_USER_BYTES,
            max_inputs=_MAX_RECORDING_CALLS,
        ),
    )


def user_count(task: CompileTask) -> int:
    """Return how many of a user's samples to verify the module of a compile `task` on."""
    summary = task.summary
    total = _USER_SAMPLE_OPS
    # Packed weights are unpacked in every inference, so the budget allows fewer samples.
    if PACKED.items() <= task.options.items():
        total = (
            total
            * count_ops(summary)
            // max(count_ops(summary) + _MACS_PER_UNPACKING * summary.parameters, 1)
        )
    return max(1, _inputs_within(summary, task.target, total, _MAX_USER_BYTES, MAX_USER_SAMPLES))


def _inputs_within(
    summary: ModelSummary, target: CapabilityClass | None, total: int, room: int, max_inputs: int
) -> int:
    """Return how many inputs fit `total` operations and `room` bytes, up to `max_inputs`.

    The operations always allow `_MIN_INPUTS`. The bytes are those of inputs and outputs.
    """
    ops_per_input = count_ops(summary) * (
        1 if target is None else _simulator_slowdown(summary, target)
    )
    return min(
        max(total // max(ops_per_input, 1), _MIN_INPUTS),
        room // max(_io_bytes(summary), 1),
        max_inputs,
    )


def _simulator_slowdown(summary: ModelSummary, target: CapabilityClass) -> int:
    """Return the factor by which `target`'s simulator is slower than the fastest, on this model."""
    uses_floats = summary.dtype in (DType.FLOAT32, DType.FLOAT16)
    emulates_floats = uses_floats and not target.core.hosted and target.fpu is Fpu.NONE
    return record_of(target.core).slowness * (_SOFT_FLOAT_SLOWDOWN if emulates_floats else 1)


def _io_bytes(summary: ModelSummary) -> int:
    return sum(spec.nbytes for spec in (*summary.inputs, *summary.outputs))
