"""Runs a model in its format's reference implementation, on one thread without optimisations."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from importlib.metadata import version
from typing import Protocol

import numpy as np

from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.integer_interpreter import interpreter as integer_interpreter
from tinymlaas.models.library_output import first_line, suppress_output
from tinymlaas.models.onnx.exact_integer_ops import avoid_int8_saturation
from tinymlaas.models.onnx.fourier_nodes import with_float64_transforms
from tinymlaas.models.onnx.large_biases import avoid_bias_overflow
from tinymlaas.models.tflite import litert, tflm_host, tflm_operators
from tinymlaas.models.tflite.detections import zero_unused_detections
from tinymlaas.models.tflite.model import TfliteGraph, TfliteOperator, read_tflite

TensorId = tuple[int, int]
"""A tensor between operators: the index of the operator in the file, and that of its output.

In TFLite, the state that an operator writes counts as further outputs: see `list_state_tensor_ids`.
"""
_SILENT = 4
"""onnxruntime's severity "fatal"."""


class Reference(Protocol):
    """A model loaded in a reference runtime, whose outputs modules are verified against."""

    @property
    def name(self) -> str:
        """The name and version of the reference runtime."""
        ...

    @property
    def exact(self) -> bool:
        """Whether a compiled module can be required to match this runtime bit for bit."""
        ...

    def reset(self) -> None:
        """Reset the model's stateful variables to their initial values."""
        ...

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run one inference; return the outputs, then the intermediate tensors that were kept.

        Raises:
            UnsupportedModel: the reference cannot compute the model on these inputs.
            InvalidModel: the outputs do not have the shapes that the model declares.
        """
        ...


def open_reference(
    data: bytes,
    format: ModelFormat,
    dtype: DType = DType.FLOAT32,
    keep: Sequence[TensorId] = (),
) -> Reference:
    """Load a static, checked model into the reference implementation of its format.

    `keep` names tensors between operators that are returned after the outputs.

    For a TFLite model in int8 or int16 (`dtype`, see `ModelSummary`) that is the exact reference,
    if it has all operators. CMSIS-NN and our own kernels compute as TFLM's kernels do, while
    LiteRT's sometimes round differently.

    Raises:
        UnsupportedModel: the reference lacks an operator, or refuses the model.
    """
    if format is ModelFormat.ONNX:
        return OnnxReference(data, keep)
    if dtype in (DType.INT8, DType.INT16):
        with suppress(UnsupportedModel):
            return open_exact_reference(data, keep)
    return TfliteReference(data, keep)


def open_exact_reference(data: bytes, keep: Sequence[TensorId] = ()) -> Reference:
    """Load an integer TFLite model into TFLM or, without our build of that, into our interpreter.

    Raises:
        UnsupportedModel: it lacks an operator, or refuses the model.
    """
    return TflmReference(data, keep) if tflm_host.is_exact() else IntegerReference(data, keep)


def count_computed_tensors(data: bytes, format: ModelFormat) -> int:
    """Return the number of tensors that the operators of a static, checked model compute."""
    if format is ModelFormat.TFLITE:
        return sum(len(operator.outputs) for operator in read_tflite(data).graphs[0].operators)
    import onnx

    graph = onnx.load_from_string(data).graph
    return sum(bool(name) for node in graph.node for name in node.output)


def list_tensor_ids(data: bytes, format: ModelFormat) -> list[TensorId]:
    """Return the tensor ids of all tensors with data that a static, checked model computes."""
    if format is ModelFormat.TFLITE:
        graph = read_tflite(data).graphs[0]
        read = {
            *graph.outputs,
            *(index for consumer in graph.operators for index in consumer.inputs),
        }
        return [
            (layer, output)
            for layer, operator in enumerate(graph.operators)
            for output, index in enumerate(operator.outputs)
            if graph.tensors[index].type != "RESOURCE"
            and (index in read or not operator.subgraphs)  # LiteRT skips a loop's unread results
        ]
    import onnx

    nodes = enumerate(onnx.load_from_string(data).graph.node)
    return [(layer, n) for layer, node in nodes for n, name in enumerate(node.output) if name]


def list_state_tensor_ids(data: bytes, format: ModelFormat) -> list[TensorId]:
    """Return the tensor ids of the state that a static, checked model keeps for its next inference.

    These are the variable tensors of an SVDF or LSTM, and the values that ASSIGN_VARIABLE stores.
    """
    if format is ModelFormat.ONNX:
        return []
    graph = read_tflite(data).graphs[0]
    return [
        (layer, number)
        for layer, operator in enumerate(graph.operators)
        for number in range(len(operator.outputs), len(_written_tensors(graph, operator)))
    ]


class OnnxReference:
    """onnxruntime on the CPU, without graph optimisations."""

    def __init__(self, data: bytes, keep: Sequence[TensorId] = ()) -> None:
        """Load a serialised ``ModelProto`` without external data; see `open_reference`."""
        from tinymlaas.models.onnx.ort import ort

        names: list[str] = []
        if keep:
            data, names = _with_extra_outputs(data, keep)
        data = with_float64_transforms(avoid_int8_saturation(avoid_bias_overflow(data)))
        options = ort.SessionOptions()
        options.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
        options.intra_op_num_threads = options.inter_op_num_threads = 1
        options.log_severity_level = _SILENT
        try:
            self._session = ort.InferenceSession(data, options, providers=["CPUExecutionProvider"])
        except Exception as error:  # a dozen classes without a public common base
            raise _cannot_run_error(self.name, error) from error
        self._inputs = [model_input.name for model_input in self._session.get_inputs()]
        # The outputs to ask for; None asks for the model's own.
        self._wanted = names or None

    @property
    def name(self) -> str:
        """``onnxruntime`` and its version."""
        return f"onnxruntime {version('onnxruntime')}"

    @property
    def exact(self) -> bool:
        """False: onnxruntime is no bit-exact reference, as float sums depend on their order."""
        return False

    def reset(self) -> None:
        """Do nothing, since an ONNX model keeps no state between inferences."""

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run one inference in onnxruntime; see `Reference.run`."""
        try:
            outputs = self._session.run(self._wanted, dict(zip(self._inputs, inputs, strict=True)))
        except Exception as error:  # a dozen classes without a public common base
            raise _cannot_run_error(self.name, error) from error
        return [np.asarray(output) for output in outputs]


class TfliteReference:
    """LiteRT with its reference kernels: no delegate, no SIMD kernels.

    A few operators exist only in its fast kernels (TILE of int8, from Keras' UpSampling2D). A model
    with one of these uses them, still without a delegate. So does one with a quantised SUM, whose
    reference kernel ignores the scales and overflows.
    """

    def __init__(
        self,
        data: bytes,
        keep: Sequence[TensorId] = (),
        *,
        like: ModelSummary | None = None,
        fast: bool = False,
    ) -> None:
        """Load a TFLite flatbuffer and allocate its tensors; see `open_reference`.

        The model need not be static if it is to have the shapes of the summary `like`.
        """
        self._graph = graph = read_tflite(data).graphs[0]
        outputs = [graph.tensors[index] for index in graph.outputs]
        self._declared = [output.shape for output in (like.outputs if like else outputs)]
        input_specs = zip(graph.inputs, like.inputs if like else (), strict=False)
        resized = {n: spec.shape for n, spec in input_specs if spec.shape != graph.tensors[n].shape}
        self._open = partial(litert.open_interpreter, data, input_shapes=resized)
        sums = (
            operator.outputs[0]
            for operator in graph.operators
            if operator.name == "SUM" and operator.outputs
        )
        fast |= any(graph.tensors[index].quantization.scales for index in sums)
        self._kernels = litert.FAST_KERNELS if fast else litert.REFERENCE_KERNELS
        try:
            try:
                self._interpreter = self._open(self._kernels)
            except ValueError as error:
                if "Didn't find op" not in str(error):
                    raise
                self._kernels = litert.FAST_KERNELS
                self._interpreter = self._open(self._kernels)
        except (RuntimeError, ValueError) as error:
            raise _cannot_run_error(self.name, error) from error
        self._inputs = [details["index"] for details in self._interpreter.get_input_details()]
        self._outputs = [details["index"] for details in self._interpreter.get_output_details()]
        self._kept = _kept_tensor_indices(graph, keep)

    @property
    def name(self) -> str:
        """``LiteRT``, its version and its kernels."""
        return f"LiteRT {version('ai-edge-litert')} {self._kernels}"

    @property
    def exact(self) -> bool:
        """False: LiteRT is no bit-exact reference, as microcontroller kernels round otherwise."""
        return False

    def reset(self) -> None:
        """Reset the model's state by reopening LiteRT, whose own reset skips resource variables."""
        self._interpreter = self._open(self._kernels)

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run one inference in LiteRT; see `Reference.run`."""
        try:
            for index, value in zip(self._inputs, inputs, strict=True):
                self._interpreter.set_tensor(index, value)
            self._interpreter.invoke()
        except (RuntimeError, ValueError) as error:
            raise _cannot_run_error(self.name, error) from error
        outputs = [np.array(self._interpreter.get_tensor(index)) for index in self._outputs]
        # The interpreter computes shapes itself, whatever the file declares.
        computed = [output.shape for output in outputs]
        if computed != self._declared:
            raise InvalidModel(
                f"the model declares outputs of shapes {self._declared} but computes {computed}. "
                "Export it again"
            )
        inner_tensors = [np.array(self._interpreter.get_tensor(index)) for index in self._kept]
        return zero_unused_detections(self._graph, outputs) + inner_tensors


class TflmReference:
    """TensorFlow Lite Micro's interpreter with its reference kernels."""

    def __init__(self, data: bytes, keep: Sequence[TensorId] = ()) -> None:
        """Load a TFLite flatbuffer and plan its tensors; see `open_reference`."""
        self._graph = graph = read_tflite(data).graphs[0]
        self._outputs = len(graph.outputs)
        self._kept = _kept_tensor_indices(graph, keep)
        graphs = read_tflite(data).graphs
        if any(map(tflm_operators.has_growing_slice, graphs[1:])):
            raise UnsupportedModel("TFLM cannot run a loop whose slices change their size")
        with suppress_output():
            self._interpreter = tflm_host.load(data, preserve=bool(keep))
        if not all(
            tflm_operators.supports(op, subgraph)
            for subgraph in graphs
            for op in subgraph.operators
        ):
            self._run_trial_inference()

    def _run_trial_inference(self) -> None:
        """Run one trial inference, since many TFLM kernels reject a data type only when run."""
        tensors = [self._graph.tensors[number] for number in self._graph.inputs]
        inputs = [np.zeros(x.shape, x.type.lower()) for x in tensors]
        for x, values in zip(tensors, inputs, strict=True):
            if x.quantization.zero_points and values.dtype.kind in "iu":
                # A positive number, whose root exists.
                values[...] = (x.quantization.zero_points[0] + np.iinfo(values.dtype).max) // 2
        self.run(inputs)
        self.reset()

    @property
    def name(self) -> str:
        """``tflite-micro`` and its version."""
        return tflm_host.name()

    @property
    def exact(self) -> bool:
        """True: TFLM is a bit-exact reference for integer models, as its kernels are portable."""
        return True

    def reset(self) -> None:
        """Reset the model's stateful variables in the TFLM interpreter."""
        self._interpreter.reset()

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run one inference in TensorFlow Lite Micro; see `Reference.run`."""
        with suppress_output():
            outputs = tflm_host.run(self._interpreter, inputs, self._outputs)
            inner_tensors = tflm_host.read_preserved_tensors(self._interpreter, self._kept)
        return zero_unused_detections(self._graph, outputs) + inner_tensors


class IntegerReference:
    """Our interpreter of integer models, which stands in for TFLM."""

    def __init__(self, data: bytes, keep: Sequence[TensorId] = ()) -> None:
        """Load a TFLite flatbuffer and prepare its operators; see `open_reference`."""
        self._interpreter = integer_interpreter.IntegerInterpreter(data)
        self._kept = _kept_tensor_indices(read_tflite(data).graphs[0], keep)

    @property
    def name(self) -> str:
        """What results call the interpreter."""
        return integer_interpreter.NAME

    @property
    def exact(self) -> bool:
        """True: it computes the same bits as TFLM."""
        return True

    def reset(self) -> None:
        """Reset the model's variable tensors and resource variables."""
        self._interpreter.reset()

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run one inference with NumPy; see `Reference.run`."""
        return self._interpreter.run(inputs) + self._interpreter.read_tensors(self._kept)


def _kept_tensor_indices(graph: TfliteGraph, keep: Sequence[TensorId]) -> list[int]:
    return [_written_tensors(graph, graph.operators[layer])[output] for layer, output in keep]


def _written_tensors(graph: TfliteGraph, operator: TfliteOperator) -> tuple[int, ...]:
    """Return an operator's outputs, and then the tensors that hold the state which it writes."""
    if operator.name == "ASSIGN_VARIABLE":
        return operator.inputs[1:]
    variables = (n for n in operator.inputs if n >= 0 and graph.tensors[n].variable)
    return (*operator.outputs, *variables)


def _with_extra_outputs(data: bytes, keep: Sequence[TensorId]) -> tuple[bytes, list[str]]:
    """Return the model with more outputs, and the names of all requested outputs in order."""
    import onnx

    model = onnx.load_from_string(data)
    output_names = [value.name for value in model.graph.output]
    extra_names = [model.graph.node[layer].output[output] for layer, output in keep]
    addition = onnx.ModelProto()
    for name in dict.fromkeys(extra_names):
        if name not in output_names:
            addition.graph.output.append(onnx.helper.make_empty_tensor_value_info(name))
    # A parser merges joined messages. Serialising the weights again would take thrice their size.
    return data + addition.SerializeToString(), output_names + extra_names


_BOILERPLATE = re.compile(r"^\[ONNXRuntimeError\] : \d+ : \w+ : ")
# The onnx package may know an opset before onnxruntime does.
_NEWER_OPSET = re.compile(r"Opset (\d+) is under development.* ai\.onnx is till opset (\d+)")


def _cannot_run_error(name: str, error: BaseException) -> UnsupportedModel:
    reason = _BOILERPLATE.sub("", first_line(error))
    if opsets := _NEWER_OPSET.search(str(error)):
        reason = "opset {} is not supported yet (up to {}): export with a lower opset"
        reason = reason.format(*opsets.groups())
    return UnsupportedModel(f"the reference ({name}) cannot run the model: {reason}")
