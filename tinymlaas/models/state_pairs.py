"""Pairs a recurrent model's state inputs with the outputs that hold their next values.

A pair is *declared* by special tensor names that our converters give, named by the user with
``--state``, or guessed from names and shapes. The *signal* is the model's real input, such as
audio, which must not be mistaken for state.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Mapping, Sequence

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.quoting import quote_argument
from tinymlaas.contract.tensors import DType, TensorSpec

Pairs = tuple[tuple[int, int], ...]
"""Positions of an input and an output."""

STARTED = "tinymlaas_started"
"""A declared state that is 0 only in the first call, for a model whose initial state is not 0."""

ONNX_ORDER_MARK = " (inputs and outputs in the order of ONNX)"
"""In the description of a TFLite file, which must then get the pairs of its ONNX original."""

_DECLARED_INPUT = "tinymlaas_state."
_DECLARED_OUTPUT = "tinymlaas_next_state."
# A message lists at most this many names, and cuts each to this length.
_LISTED = 6
_MAX_NAME_CHARS = 40
_BY_HAND = "name each as --state INPUT=OUTPUT"
_OLD = ("in", "input", "inputs", "old", "prev", "previous", "past", "init", "initial")
_NEW = ("out", "output", "outputs", "new", "next", "present", "final", "updated", "n")
# The words in which the names of a state's input and output may differ. TensorFlow begins input
# names with "serving_default".
_IGNORED_WORDS = frozenset((*_OLD, *_NEW, "serving", "default"))
_STATE_WORDS = re.compile(
    r"[hc][nx]?|.*(state|hidden|cell|cache|mem|buf|hist|context|overlap|tail|carry|delay).*"
    r"|lstm|gru|rnn|old|prev|previous|past|last|init|initial"
)
_SIGNAL_WORDS = re.compile(
    r"audio|sound|speech|voice|signal|wav|wave|waveform|pcm|mic|microphone|mix|noisy|near|far|echo"
    r"|spec|spectrum|spectrogram|stft|frames?|samples?|image|left|right|accel|gyro|imu|sensor"
)
_DATA_NAMES = ("x", "input", "inputs", "data")


def declare_state(name: str) -> tuple[str, str]:
    """Return the names that a converter gives to the input and the output of the state `name`.

    A module keeps such a pair without being asked. Names survive quantisation and compression.
    """
    return _DECLARED_INPUT + name, _DECLARED_OUTPUT + name


def may_declare_state(model: bytes) -> bool:
    """Return whether a model's file, also one of Keras, seems to declare state; parses nothing."""
    return _DECLARED_INPUT.encode() in model or b'"stateful": true' in model


def as_original_format(summary: ModelSummary, model: bytes) -> ModelSummary:
    """Return the `summary` by which to pair the state of `model`; see `ONNX_ORDER_MARK`."""
    if ONNX_ORDER_MARK.encode() not in model:
        return summary
    return summary.model_copy(update={"format": ModelFormat.ONNX})


def find_declared_pairs(inputs: Sequence[TensorSpec], outputs: Sequence[TensorSpec]) -> Pairs:
    """Return the pairs that were named by `declare_state`."""
    output_indices = {spec.name: index for index, spec in enumerate(outputs)}
    pairs = (
        (index, output_indices.get(_DECLARED_OUTPUT + spec.name.removeprefix(_DECLARED_INPUT)))
        for index, spec in enumerate(inputs)
        if spec.name.startswith(_DECLARED_INPUT)
    )
    return tuple(
        (input_index, output_index)
        for input_index, output_index in pairs
        if output_index is not None
    )


def describe_declared_pairs(summary: ModelSummary, pairs: Pairs) -> str:
    """Return the note that a module keeps the declared `pairs`."""
    names = (
        summary.inputs[input_index].name.removeprefix(_DECLARED_INPUT) for input_index, _ in pairs
    )
    display_names = [ascii(name)[1:-1][:_MAX_NAME_CHARS] for name in names if name != STARTED]
    return Code.KEEPS_STATE(names=_abridge(display_names))


def resolve_user_pairs(summary: ModelSummary, names: Mapping[str, str]) -> Pairs:
    """Resolve the user's ``--state INPUT=OUTPUT`` pairs, given by tensor name or index.

    Raises:
        UsageError: the model has no such tensors, or they cannot be a state.
    """
    pairs = sorted(
        (
            _index_of(summary.inputs, input_name, "input"),
            _index_of(summary.outputs, computed, "output"),
        )
        for input_name, computed in names.items()
    )
    for input_index, computed in pairs:
        state_input = summary.inputs[input_index]
        state_output = summary.outputs[computed]
        if (
            not _has_compatible_type(state_input, state_output)
            or state_input.size != state_output.size
        ):
            raise UsageError(
                f"--state: output {_describe(state_output)} cannot be the next value of input "
                f"{_describe(state_input)}: they differ in size, type or scale. "
                "Pair each output with the input that it feeds"
            )
    for side, specs, indices in zip(
        ("input", "output"),
        (summary.inputs, summary.outputs),
        zip(*pairs, strict=True),
        strict=True,
    ):
        if len(set(indices)) < len(indices):
            raise UsageError(
                f"--state: an {side} is named twice: each can be in only one pair. "
                "Leave out one of its pairs"
            )
        if len(indices) == len(specs):
            raise UsageError(
                f"--state: the module would have no {side} left: at least one must not be state. "
                "Leave out a pair"
            )
    return tuple(pairs)


def pair_by_name(summary: ModelSummary) -> Pairs:
    """Find state input/output pairs by name, such as ``h_in``/``h_out`` or ``c0``/``cn``.

    Pairs that could be the signal, such as ``audio_in`` and ``audio_out``, are left out.
    """
    pairs = _pair_similar_names(summary)
    doubtful = _possible_signal_pairs(summary, pairs)
    return tuple(pair for pair in pairs if pair not in doubtful)


def skipped_pair_notes(summary: ModelSummary) -> tuple[str, ...]:
    """Return a note on input/output pairs that were not taken as state, as they may be signal."""
    if not (doubtful := _possible_signal_pairs(summary, _pair_similar_names(summary))):
        return ()
    return (
        "not kept as state, since it could be the input signal: "
        f"{format_pairs(summary, doubtful)}; if it is state, {_BY_HAND}",
    )


def detect_pairs(summary: ModelSummary) -> Pairs:
    """Find a model's state input/output pairs for ``--state auto``, by name and then by shape.

    Raises:
        UsageError: there are none, they can be paired in several ways, or one could be the signal.
    """
    if not _may_have_state(summary):
        raise UsageError(
            "--state auto: no output looks like an input's next value. State needs an input and an "
            "output of one size and type, beside the data and the result, and this model has no "
            "such pair. Leave out --state"
        )
    pairs = dict(_pair_similar_names(summary))
    is_onnx = summary.format is ModelFormat.ONNX
    # Exporters put the data first. Only ONNX keeps that order, and so that of the states.
    # So for ONNX the ranges start at 1 (True), which skips the data.
    inputs = [index for index in range(is_onnx, len(summary.inputs)) if index not in pairs]
    outputs = [
        index for index in range(is_onnx, len(summary.outputs)) if index not in pairs.values()
    ]
    # Take the remaining inputs in groups of one shape and type. A group pairs with the same number
    # of matching outputs, in order.
    while inputs:
        spec = summary.inputs[inputs[0]]
        alike = [index for index in inputs if _can_pair(spec, summary.inputs[index])] or inputs[:1]
        matches = [index for index in outputs if _can_pair(spec, summary.outputs[index])]
        if matches and (len(matches) != len(alike) or (len(alike) > 1 and not is_onnx)):
            raise _ambiguous_pairs_error(summary)
        pairs |= dict(zip(alike, matches, strict=False))
        inputs = [index for index in inputs if index not in alike]
    if not pairs:
        raise UsageError(
            f"--state auto: no output looks like an input's next value; {_pairing_help(summary)}"
        )
    if len(pairs) >= min(len(summary.inputs), len(summary.outputs)):
        raise _ambiguous_pairs_error(summary)
    sorted_pairs = tuple(sorted(pairs.items()))
    if doubtful := _possible_signal_pairs(summary, sorted_pairs):
        raise UsageError(
            f"--state auto: {format_pairs(summary, doubtful)} could be the input signal and not a "
            f"state; {_pairing_help(summary)}"
        )
    return sorted_pairs


def suggest_option(summary: ModelSummary) -> tuple[str, ...]:
    """Suggest ``--state auto`` if a model's tensor names look like recurrent state."""
    if not (pairs := pair_by_name(summary)):
        return ()
    return (
        f"these look like state, which firmware has to feed back: {format_pairs(summary, pairs)}; "
        "--state auto keeps them in the module",
    )


def format_pairs(summary: ModelSummary, pairs: Pairs) -> str:
    """Format state pairs as INPUT=OUTPUT, as the ``--state`` option takes them."""
    inputs = summary.inputs
    outputs = summary.outputs
    words = (
        f"{_name(inputs[input_index])}={_name(outputs[other])}" for input_index, other in pairs
    )
    return _abridge([*map(quote_argument, words)])


def _pair_similar_names(summary: ModelSummary) -> Pairs:
    """Pair inputs and outputs of one shape whose names differ only in words like in and out."""
    pairs: dict[int, int] = {}
    for key in (_name_stem, _strip_step_suffix, _stem_without_number):
        pairs |= _pair_by_key(summary, pairs, key)
    leaves_some = len(pairs) < min(len(summary.inputs), len(summary.outputs))
    return tuple(sorted(pairs.items())) if leaves_some else ()


def _possible_signal_pairs(summary: ModelSummary, pairs: Pairs) -> Pairs:
    """Return the supposed state `pairs` that may really be a filter's input and output signal.

    Such an input has no name of a state. It is named like a signal, or it is an ONNX model's first
    input, where exporters put the data, and no remaining input is plainly the data.
    """
    rest = [spec.name for index, spec in enumerate(summary.inputs) if index not in dict(pairs)]
    first_is_data = summary.format is ModelFormat.ONNX and not any(
        name.lower() in _DATA_NAMES for name in rest
    )

    def possible(position: int) -> bool:
        words = _split_name_words(summary.inputs[position].name)
        if any(map(_STATE_WORDS.fullmatch, words)):
            return False
        return any(map(_SIGNAL_WORDS.fullmatch, words)) or (position == 0 and first_is_data)

    return tuple(pair for pair in pairs if possible(pair[0]))


def _pair_by_key(
    summary: ModelSummary, earlier_pairs: Mapping[int, int], key: Callable[[str], str]
) -> dict[int, int]:
    """Pair each remaining input with the one output that has the same shape and name `key`."""
    groups: dict[Hashable, tuple[list[int], list[int]]] = {}
    sides = ((summary.inputs, set(earlier_pairs)), (summary.outputs, set(earlier_pairs.values())))
    for side, (specs, paired_indices) in enumerate(sides):
        for index, spec in enumerate(specs):
            if index not in paired_indices and (stem := key(spec.name)):
                groups.setdefault((stem, spec.shape), ([], []))[side].append(index)
    return {
        input_indices[0]: computed[0]
        for input_indices, computed in groups.values()
        if len(input_indices) == len(computed) == 1
        and _can_pair(summary.inputs[input_indices[0]], summary.outputs[computed[0]])
    }


def _split_name_words(name: str) -> list[str]:
    """Return the words and numbers of a name in lower case, without TensorFlow's ``:0``."""
    words = re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])|\d+", re.sub(r":\d+$", "", name))
    return [word.lower() for word in words]


def _name_stem(name: str) -> str:
    """Strip words such as "in", "out" and "prev" from a tensor name; "" if only digits remain."""
    stem = "".join(word for word in _split_name_words(name) if word not in _IGNORED_WORDS)
    return "" if stem.isdigit() else stem


def _strip_step_suffix(name: str) -> str:
    """Return a state tensor's base name without the last letter of PyTorch's ``h0`` or ``hn``."""
    return re.sub(r"(?<=[a-z])[0n]$", "", _name_stem(name))


def _stem_without_number(name: str) -> str:
    """Return the stem of a usual name for a state, without its number."""
    letters = re.sub(r"\d+", "", _name_stem(name))
    return letters if re.fullmatch(r"[hc]|.*(state|hidden|cell|cache|memory).*", letters) else ""


def _has_compatible_type(spec: TensorSpec, other: TensorSpec) -> bool:
    """Return whether a state output's type suits its input; only int8 may differ in scale."""
    scaled = spec.dtype is DType.INT8 and None not in (spec.quantization, other.quantization)
    return spec.dtype is other.dtype and (scaled or spec.quantization == other.quantization)


def _may_have_state(summary: ModelSummary) -> bool:
    """Return whether any pair would be accepted if the user named it."""
    return min(len(summary.inputs), len(summary.outputs)) > 1 and any(
        state_input.size == state_output.size and _has_compatible_type(state_input, state_output)
        for state_input in summary.inputs
        for state_output in summary.outputs
    )


def _can_pair(spec: TensorSpec, other: TensorSpec) -> bool:
    return spec.shape == other.shape and spec.size > 0 and _has_compatible_type(spec, other)


def _index_of(specs: Sequence[TensorSpec], name: str, side: str) -> int:
    names = [spec.name for spec in specs]
    if name in names:
        return names.index(name)
    if name in map(str, range(len(specs))):
        return int(name)
    name_list = _abridge([_name(spec) for spec in specs])
    raise UsageError(
        f"--state: the model has no {side} {name[:_MAX_NAME_CHARS]!a}; it has {name_list}. Give "
        "one of these"
    )


def _ambiguous_pairs_error(summary: ModelSummary) -> UsageError:
    return UsageError(
        f"--state auto: states can be paired in several ways; {_pairing_help(summary)}"
    )


def _pairing_help(summary: ModelSummary) -> str:
    inputs, outputs = (_abridge([*map(_describe, s)]) for s in (summary.inputs, summary.outputs))
    return f"{_BY_HAND}. Inputs: {inputs}. Outputs: {outputs}"


def _name(spec: TensorSpec) -> str:
    return ascii(spec.name)[1:-1][:_MAX_NAME_CHARS]


def _describe(spec: TensorSpec) -> str:
    return f"{_name(spec)} ({spec.dtype} {'×'.join(map(str, spec.shape)) or 'scalar'})"


def _abridge(items: Sequence[str]) -> str:
    ellipsis = ", …" if len(items) > _LISTED else ""
    return ", ".join(items[:_LISTED]) + ellipsis
