"""Checks the content of a TFLite file whose layout is valid, before a library may run it."""

from __future__ import annotations

import math

from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.contract.text import format_bytes
from tinymlaas.models.model_limits import ModelLimits
from tinymlaas.models.tflite.model import (
    TfliteGraph,
    TfliteModel,
    TfliteOperator,
    TfliteTensor,
    read_tflite,
)
from tinymlaas.models.tflite.schema import option_table_name
from tinymlaas.models.tflite.sparsity import check_sparsity

_VERSION = 3
_LEFT_OUT = -1  # the tensor index of an omitted optional input
# Options that name subgraphs, of operators that no interpreter or compiler for devices has.
_CALLS_OTHERWISE = frozenset(
    (
        *("StablehloReduceOptions", "StablehloScatterOptions", "StablehloReduceWindowOptions"),
        *("StablehloSortOptions", "StablehloWhileOptions", "StablehloCaseOptions"),
        "StableHLOCompositeOptions",
    )
)
# Custom operators that contain a compiled model: the compiler and the accelerator.
_COMPILED_MODEL_OPERATORS = {
    "CUSTOM.ethos-u": ("Vela", "an Arm Ethos-U"),
    "CUSTOM.edgetpu-custom-op": ("the Edge TPU compiler", "a Coral Edge TPU"),
    "CUSTOM.NeutronGraph": ("NXP's Neutron converter", "an eIQ Neutron"),
}
_FILTER_BANK = "CUSTOM.SignalFilterBank"  # of TFLM's Signal library
_ZERO_POINTS = {"INT8": (-128, 127), "UINT8": (0, 255), "INT16": (-32768, 32767)}


def check_tflite(data: bytes, limits: ModelLimits) -> TfliteModel:
    """Validate a whole TFLite file and return its contents as plain data.

    Beyond the layout this checks: every index, the sizes of constants against their shapes,
    quantisation parameters, sparse constants, the order of operators and the kind of their options,
    signatures, and subgraphs that call each other in a circle.

    Raises:
        InvalidModel: says what is wrong and where.
        UnsupportedModel: it was compiled for an accelerator, is micro_speech's front end, or has
            scales for blocks of weights.
    """
    model = read_tflite(data, limits)
    if model.version != _VERSION:
        raise InvalidModel(
            f"TFLite schema version {model.version}; only {_VERSION} is known. Convert the model "
            "again"
        )
    _reject_precompiled(model)
    _reject_audio_front_end(model)
    if model.external:
        raise InvalidModel(
            "the model keeps data in other files (external data). Save it as one file"
        )
    if not model.graphs:
        raise _error("it holds no subgraph")
    if len(model.graphs) > limits.functions:
        raise InvalidModel(
            f"the model has more than {limits.functions} subgraphs. Use a smaller model"
        )
    if model.constants > len(data):
        raise _error("its buffers overlap")
    _check_indices(model)
    _reject_recursive_calls(model)
    for graph in model.graphs:
        for index, tensor in enumerate(graph.tensors):
            _check_tensor(index, tensor, model, limits)
        _check_execution_order(graph)
    return model


def _error(problem: str) -> InvalidModel:
    return InvalidModel(f"damaged TFLite model: {problem}. Copy or export the model again")


def _reject_precompiled(model: TfliteModel) -> None:
    for operator in (op for graph in model.graphs for op in graph.operators):
        if operator.name in _COMPILED_MODEL_OPERATORS:
            compiler, accelerator = _COMPILED_MODEL_OPERATORS[operator.name]
            raise UnsupportedModel(
                f"the model was compiled for {accelerator} by {compiler}, and holds its commands "
                f"instead of layers. Give the TFLite file that went into {compiler}"
            )


def _reject_audio_front_end(model: TfliteModel) -> None:
    if any(operator.name == _FILTER_BANK for graph in model.graphs for operator in graph.operators):
        raise UnsupportedModel(
            "the model is an audio front end of TFLM's Signal operators, like micro_speech's "
            "audio_preprocessor. Compile the model that takes its features instead. Give it "
            '--features and a file that has kind = "micro", sample_rate = 16000 and hop = 320'
        )


def _check_indices(model: TfliteModel) -> None:
    """Check that all indices refer to what exists, and that inputs have distinct names."""
    if any(buffer >= model.buffers for buffer in model.metadata_buffers):
        raise _error("metadata refers to a buffer that does not exist")
    for subgraph, tensor in model.bound:
        if subgraph >= len(model.graphs) or tensor >= len(model.graphs[subgraph].tensors):
            raise _error("a signature refers to a tensor that does not exist")
    for number, graph in enumerate(model.graphs):
        count = len(graph.tensors)
        if not all(0 <= index < count for index in graph.inputs + graph.outputs):
            raise _error(f"subgraph {number} has an input or output that does not exist")
        if not graph.outputs and number == 0:  # a subgraph that only sets variables has none
            raise _error("it has no outputs")
        names = [graph.tensors[index].name for index in graph.inputs]
        if len(set(names)) != len(names):
            raise InvalidModel(
                f"two inputs of subgraph {number} have the same name. Rename one, and convert the "
                "model again"
            )
        for operator in graph.operators:
            _check_operator_indices(operator, count, len(model.graphs))


def _check_operator_indices(operator: TfliteOperator, tensors: int, graphs: int) -> None:
    """Check an operator's options, and its indices against the counts `tensors` and `graphs`."""
    inputs_exist = all(_LEFT_OUT <= index < tensors for index in operator.inputs)
    if not inputs_exist or not all(0 <= index < tensors for index in operator.outputs):
        raise _error(f"{operator.name} refers to a tensor that does not exist")
    if not all(0 < index < graphs for index in operator.subgraphs):
        raise _error(f"{operator.name} calls a subgraph that does not exist")
    if foreign := _CALLS_OTHERWISE.intersection(operator.options):
        raise InvalidModel(
            f"{operator.name} uses a subgraph ({min(foreign)}), which is not supported: convert "
            "the model to TFLite's own operators"
        )
    table_name = option_table_name(operator.name)
    if table_name and any(options != table_name for options in operator.options):
        raise _error(f"{operator.name} has {operator.options[0][:100]}, not {table_name}")


def _reject_recursive_calls(model: TfliteModel) -> None:
    """Refuse subgraphs that call themselves, directly or not: no stack would be large enough."""
    calls = [
        {callee for operator in graph.operators for callee in operator.subgraphs}
        for graph in model.graphs
    ]
    # A subgraph is settled once all that it calls are, which never happens within a circle.
    settled: set[int] = set()
    for _ in calls:  # each round settles at least one subgraph, unless there is a circle
        settled |= {number for number, called in enumerate(calls) if called <= settled}
    if len(settled) < len(calls):
        raise InvalidModel(
            "the model's subgraphs call each other recursively. Export the model without recursion"
        )


def _check_tensor(
    index: int, tensor: TfliteTensor, model: TfliteModel, limits: ModelLimits
) -> None:
    """Check one tensor's buffer, shape, size, quantisation and sparsity."""
    tensor_label = f"tensor {index} ({tensor.name!r})"
    if tensor.buffer >= model.buffers:
        raise _error(f"{tensor_label} refers to a buffer that does not exist")
    if any(dim < 0 for dim in tensor.shape):
        raise _error(f"{tensor_label} has a negative dimension: {tensor.shape}")
    if (tensor.nbytes or tensor.size) > limits.tensor_bytes:
        raise InvalidModel(
            f"{tensor_label} of shape {tensor.shape} is larger than "
            f"{format_bytes(limits.tensor_bytes)}. Use a smaller model"
        )
    _check_shape_signature(tensor_label, tensor)
    if tensor.data_bytes is not None and tensor.nbytes is None:
        raise InvalidModel(
            f"{tensor_label} is a constant of type {tensor.type}, which is not supported: "
            "only numeric constants are. Convert the model without that constant"
        )
    if tensor.data_bytes not in (None, tensor.nbytes) and not tensor.sparse:
        raise _error(f"{tensor_label} needs {tensor.nbytes} bytes but has {tensor.data_bytes}")
    _check_quantization(tensor_label, tensor)
    if tensor.sparsity is not None:
        check_sparsity(tensor_label, tensor, tensor.sparsity)


def _check_shape_signature(tensor_label: str, tensor: TfliteTensor) -> None:
    # Only the rank must match: converters leave outdated sizes in the signatures of inner tensors.
    signature = tensor.signature
    if signature and (len(signature) != len(tensor.shape) or any(dim < -1 for dim in signature)):
        raise _error(f"{tensor_label} has shape {tensor.shape} but signature {signature}")


def _check_quantization(tensor_label: str, tensor: TfliteTensor) -> None:
    """Check that the scales are finite, the zero points in range, and their numbers right."""
    parameters = tensor.quantization
    if parameters.in_blocks:
        raise UnsupportedModel(
            f"{tensor_label} has a scale for each block of its values, which is not supported. "
            "Quantise with a scale for each channel, as ai-edge-quantizer's recipes static_wi8_ai8 "
            "and dynamic_wi4_afp32 do"
        )
    scales = len(parameters.scales)
    if not all(math.isfinite(scale) for scale in parameters.scales):
        raise _error(f"{tensor_label} has a scale that is not finite")
    if parameters.zero_points and len(parameters.zero_points) not in (1, scales):
        raise _error(
            f"{tensor_label} has {scales} scales and {len(parameters.zero_points)} zero points"
        )
    low, high = _ZERO_POINTS.get(tensor.type, (-math.inf, math.inf))
    outside = [zero for zero in parameters.zero_points if not low <= zero <= high]
    if outside:
        raise _error(f"{tensor_label} has zero point {outside[0]}, which {tensor.type} cannot hold")
    if scales > 1:
        # A row has one dimension, whatever the file says: see `declared_shapes`.
        channel_axis = parameters.dimension if len(tensor.shape) != 1 else 0
        if not 0 <= channel_axis < len(tensor.shape) or tensor.shape[channel_axis] != scales:
            raise _error(f"{tensor_label} has {scales} scales along dimension {channel_axis}")


def _check_execution_order(graph: TfliteGraph) -> None:
    """Refuse operators that read a tensor before it is written, or write it twice."""
    ready = set(graph.inputs) | {_LEFT_OUT}
    for index, tensor in enumerate(graph.tensors):
        # An empty constant has no bytes, so these do not tell it from an activation.
        if tensor.data_bytes is not None or tensor.variable or tensor.size == 0:
            ready.add(index)
    for operator in graph.operators:
        for index in operator.inputs:
            if index not in ready:
                raise _error(f"{operator.name} reads tensor {index} before it is written")
        for index in operator.outputs:
            if index in ready and graph.tensors[index].size:
                raise _error(f"{operator.name} writes tensor {index}, which already has a value")
            ready.add(index)
    if not ready.issuperset(graph.outputs):
        raise _error("an output is never written")
