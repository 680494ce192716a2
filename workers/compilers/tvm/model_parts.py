"""Reads a model for our own compiler, and compiles any part of it with TVM.

A placeholder (`DelegatedLayer`) stands for an operator that is left to TVM. `foreign` maps the
index of each operator that must become one to the reason.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any

from tinymlaas.compiler.layers import DelegatedLayer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.lower.tensor_checks import CannotLower
from tinymlaas.compiler.pipeline import to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph import from_tflite
from tinymlaas.models.graph.dequantise import list_dynamic_range_operators
from tinymlaas.models.graph.from_onnx.reading import OnnxModel
from tinymlaas.models.onnx.graph_walk import Rewriter
from tinymlaas.models.onnx.node_fields import operator_name
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.workers.compilers.tvm.c_expression import CodegenError

if TYPE_CHECKING:
    from tinymlaas.workers.compilers.tvm.supplied_steps import TvmPartCompiler

_ONLY_C = "only the compiler native has a kernel for it, which needs a C compiler for this core"
_MAX_ATTEMPTS = 200  # operators that are compiled one by one, to find those that TVM fails on
# Compiles the part of a model between the named inputs and outputs.
_Attempt = Callable[[Collection[str], Sequence[str]], Program]


class OnnxParts:
    """An ONNX model from which subgraphs can be cut for TVM; tensors are identified by name."""

    def __init__(self, data: bytes, switches: Switches) -> None:
        self.data = data
        self._switches = switches

    @cached_property
    def _model(self) -> OnnxModel:
        return OnnxModel(self.data)

    def lower_with_placeholders(self, foreign: Mapping[int, str]) -> Program:
        """Lower the ONNX model, leaving `foreign` and unsupported nodes as TVM placeholders."""
        switches = self._switches
        graph = self._model.read(
            foreign, integers=switches.integer_onnx, stepwise=switches.stepwise
        )
        program = to_program(graph, switches, foreign={})
        # An operator that was read but then refused has tensors in a form that TVM does not expect.
        # So the model is read again, with that operator as a foreign one.
        layers = [step.layer for step in program.steps if isinstance(step.layer, DelegatedLayer)]
        # Its tensors are known by number, while those of a node that was left unread have names.
        refused_in_lowering = {
            n.index: n.reason for n in layers if not isinstance(n.writes[0], str)
        }
        if refused_in_lowering.keys() & foreign.keys():
            raise UnsupportedModel(*refused_in_lowering.values())
        return (
            self.lower_with_placeholders({**foreign, **refused_in_lowering})
            if refused_in_lowering
            else program
        )

    def subgraph(self, inputs: Sequence[Any], outputs: Sequence[Any]) -> bytes:
        """Extract the ONNX subgraph that computes the tensors `outputs` from `inputs`."""
        return bytes(self._model.rewriter.submodel(inputs, outputs).SerializeToString())

    def compile_part(self, data: bytes, supplier: TvmPartCompiler) -> Program:
        """Compile an ONNX model or subgraph with TVM; on failure, name the operators at fault."""
        from tinymlaas.workers.compilers.tvm.onnx_rewrites import REWRITES
        from tinymlaas.workers.compilers.tvm.onnx_to_relax import import_onnx

        def attempt(inputs: Collection[str], outputs: Sequence[str]) -> Program:
            return supplier.compile_to_program(
                import_onnx(rewriter.submodel(inputs, outputs), rewriter.opset)
            )

        rewriter = Rewriter(data, REWRITES)
        try:
            return attempt(rewriter.inputs, rewriter.outputs)
        except Exception as error:
            if _is_our_bug(error):
                raise
            raise _to_unsupported_error(
                error, _find_failing_operators(rewriter, attempt)
            ) from error


def _find_failing_operators(rewriter: Rewriter, attempt: _Attempt) -> list[str]:
    """Return the operators that TVM fails on individually, or all if only together they fail."""
    failing = list[str]()
    tried_kinds = set[str]()
    for node in rewriter.nodes:
        name = operator_name(node)
        types = {n: rewriter.types.get(n) for n in node.input if n and rewriter.constant(n) is None}
        # Nodes with the same operator, attributes and input types are tried only once.
        kind = f"{name} {node.attribute} {[*types.values()]}"
        if (
            name in failing
            or kind in tried_kinds
            or len(tried_kinds) >= _MAX_ATTEMPTS
            or None in types.values()
        ):
            continue
        tried_kinds.add(kind)
        try:
            attempt(types, [*filter(None, node.output)])
        except Exception:
            failing.append(name)
    return failing or sorted(set(map(operator_name, rewriter.nodes)))


class TfliteParts:
    """A TFLite model from which subgraphs can be cut for TVM; tensors are identified by number."""

    def __init__(self, data: bytes, switches: Switches) -> None:
        self.data = data
        self._switches = switches

    def lower_with_placeholders(self, foreign: Mapping[int, str]) -> Program:
        """Lower the TFLite model, leaving `foreign` and unsupported operators to TVM."""
        graph = to_graph(self.data, ModelFormat.TFLITE, self._switches)
        return to_program(graph, self._switches, foreign=foreign)

    def subgraph(self, inputs: Sequence[Any], outputs: Sequence[Any]) -> bytes:
        """Extract the TFLite subgraph that computes the tensors `outputs` from `inputs`."""
        tree = unpack(self.data)
        graph = tree.subgraphs[0]
        needed = set(outputs)
        needed_operators = list[Any]()
        for operator in reversed(graph.operators):
            if needed.intersection(operator.outputs):
                needed_operators.insert(0, operator)
                needed |= set(operator.inputs) - set(inputs)
        graph.operators = needed_operators
        graph.inputs = list(inputs)
        graph.outputs = list(outputs)
        tree.signatureDefs = None
        return pack(tree)

    def compile_part(self, data: bytes, supplier: TvmPartCompiler) -> Program:
        """Compile a TFLite model or subgraph with TVM; on failure, name its operators."""
        from tinymlaas.workers.compilers.tvm.tflite_to_relax import import_tflite

        # TVM cannot compile these. Say why our own kernels refused each, where that is known.
        if list_dynamic_range_operators(from_tflite.read(data)):
            layers = [step.layer for step in self.lower_with_placeholders({}).steps]
            reasons_by_index = {
                layer.index: layer.reason for layer in layers if isinstance(layer, DelegatedLayer)
            }
            dynamic_operators = list_dynamic_range_operators(from_tflite.read(self.data))
            dynamic_operators = [
                operator
                for operator in dynamic_operators
                if operator.origin.index in reasons_by_index
            ] or dynamic_operators
            raise UnsupportedModel(
                *(
                    f"{operator.name} #{operator.origin.index}: dynamic-range quantised: "
                    f"{reasons_by_index.get(operator.origin.index, _ONLY_C)}"
                    for operator in dynamic_operators
                )
            )
        try:
            return supplier.compile_to_program(import_tflite(data, supplier.emulated))
        except Exception as error:
            if _is_our_bug(error):
                raise
            names = {
                graph_operator.name
                for graph in from_tflite.read(data).iter_with_subgraphs()
                for graph_operator in graph.operators
            }
            raise _to_unsupported_error(error, sorted(names)) from error


Parts = OnnxParts | TfliteParts


def open_model_parts(data: bytes, fmt: ModelFormat, switches: Switches) -> Parts:
    """Wrap an ONNX or TFLite model file so that its subgraphs can be compiled with TVM."""
    return OnnxParts(data, switches) if fmt is ModelFormat.ONNX else TfliteParts(data, switches)


def _is_our_bug(error: BaseException) -> bool:
    """Return whether our own code has raised `error` by accident, or has misled TVM's."""
    if isinstance(error, CannotLower | CodegenError | NotImplementedError | UnsupportedModel):
        return False
    # TVM adds frames for its C++, which have no module.
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    modules = [name for frame in frames if (name := frame.f_globals.get("__name__"))]
    # An integer layer has been checked before, so TVM has no reason to refuse it.
    in_integer_layer = f"{__package__}.integer_layers" in modules
    return in_integer_layer or modules[-1].startswith("tinymlaas.")


def _to_unsupported_error(error: Exception, operators: Iterable[str]) -> UnsupportedModel:
    """Turn an exception from TVM into a one-line UnsupportedModel that names the operators."""
    if isinstance(error, UnsupportedModel):
        return error
    names = ", ".join(operators)
    if isinstance(error, CodegenError):
        return UnsupportedModel(f"{names}: {error}")
    text = str(error).strip().splitlines() or [""]
    return UnsupportedModel(
        f"{names}: TVM cannot compile it ({type(error).__name__}: {text[0][:200]})"
    )
