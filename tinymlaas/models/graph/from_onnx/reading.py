"""Builds a `Graph` from an ONNX model, node by node.

A node that cannot be translated becomes a FOREIGN operator that records the reason. The caller can
then report all such nodes at once, or hand them to another compiler.

A *reader* translates one type of node. `Rewriter` holds the ONNX nodes after constant folding and
decomposition. `Values` holds the graph under construction, and in `held` the tensor of each ONNX
value that has been translated.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph import Graph, Origin, TensorSource, indices
from tinymlaas.models.graph.from_onnx.decompositions.counted_loops import (
    ROLLED_BODY,
    serialise_body,
)
from tinymlaas.models.graph.from_onnx.decompositions.table import (
    KERNEL_DECOMPOSITIONS,
    TFLITE_DECOMPOSITIONS,
    for_missing_kernels,
)
from tinymlaas.models.graph.from_onnx.early_rounding import round_early
from tinymlaas.models.graph.from_onnx.table import FUNCTIONS_MISSING_IN_TFLITE, READERS, ReaderRow
from tinymlaas.models.graph.from_onnx.values import Refusal, StoredValue, Values, identity_order
from tinymlaas.models.graph.loops import LOOP, make_loop
from tinymlaas.models.graph.operators import traits
from tinymlaas.models.library_output import first_line
from tinymlaas.models.onnx.graph_walk import Rewriter, outer_refs
from tinymlaas.models.onnx.node_evaluation import UNFOLDED_OPERATORS, evaluate
from tinymlaas.models.onnx.node_fields import Node, attributes, operator_name

_OLDEST_OPSET = 13  # model inspection upgrades older models before they get here
_RECURRENT = ("GRU", "LSTM")
# The errors that a reader may raise on unusual attributes or inputs which ONNX's checker accepts
# and the reader has no explicit check for.
_MALFORMED_MODEL_ERRORS = (ValueError, LookupError, TypeError, ArithmeticError, AttributeError)


class OnnxModel:
    """An ONNX model with its constants folded and its shapes inferred."""

    def __init__(
        self,
        data: bytes,
        refused: Collection[tuple[int, str]] | None = None,
        *,
        intact_types: Collection[str] = (),
    ) -> None:
        """Parse the ONNX file `data`.

        If `refused` is given, those nodes are decomposed into simpler ones, and so are all nodes
        that have no reader. Each is the `index` and the `part` of an operator's `Origin`.
        Operators of the `intact_types` are never decomposed.

        Raises:
            UnsupportedModel: the file cannot be read, its opset is too old, or a shape is only
                known at run time.
        """
        # Why a node could not be decomposed, by its index in the file.
        self._failures: dict[int, str] = {}
        rewrites = (
            KERNEL_DECOMPOSITIONS
            if refused is None
            else for_missing_kernels(READERS, refused, self._failures)
        )
        self.rewriter = Rewriter(
            data, {n: rule for n, rule in rewrites.items() if n not in intact_types}
        )
        if self.rewriter.opset < _OLDEST_OPSET:
            raise UnsupportedModel(
                f"opset {self.rewriter.opset} is older than {_OLDEST_OPSET}. "
                "Export the model with a newer opset"
            )

    def read(
        self,
        foreign: Mapping[int, str] | None = None,
        *,
        integers: bool = True,
        stepwise: bool = False,
        updatable: bool = False,
        bound_sums: bool = True,
    ) -> Graph:
        """Return the graph for our compiler. It may contain operators that TFLite lacks.

        Args:
            foreign: Maps the index of each node to leave to another compiler to the reason.
            integers: If false, operators on dequantised values are computed in float32.
            stepwise: If true, the result of each QuantizeLinear gets a tensor of its own, so that
                it can be compared with the original model's.
            updatable: If true, the operators do not depend on whether two scales are equal.
            bound_sums: If false, int8 layers may overflow, as in the modules of earlier releases.

        Raises:
            UnsupportedModel: a value has an element type that modules do not support.
        """
        used_in_subgraphs = [name for node in self.rewriter.nodes for name in outer_refs(node)]
        needed = [*self.rewriter.outputs, *used_in_subgraphs]
        values = Values(
            self.rewriter, needed, integers=integers, updatable=updatable, bound_sums=bound_sums
        )
        return _build_graph(values, {**self._failures, **(foreign or {})}, stepwise=stepwise)


def translate(data: bytes, *, quantising: bool = True) -> Graph:
    """Translate the ONNX file `data` into a graph that has only TFLite operators and LOOPs.

    The model must have been checked, and must have static shapes. `quantising` says whether the
    graph is for the quantiser or for format conversion, which affects the wording of errors. For
    the quantiser an LSTM or GRU becomes a LOOP if possible; otherwise it is unrolled.

    Raises:
        UnsupportedModel: some operators cannot be translated. Each distinct reason is given once,
            with the first operator that it applies to.
    """
    if not quantising:
        return _translate_nodes(
            Rewriter(data, TFLITE_DECOMPOSITIONS, for_tflite=True), "converted", "form in TFLite"
        )
    rewrites = {
        name: rewrite for name, rewrite in TFLITE_DECOMPOSITIONS.items() if name not in _RECURRENT
    }
    rewriter = Rewriter(data, rewrites, for_tflite=True)
    try:
        return _translate_nodes(rewriter, "quantised", "integer form")
    except UnsupportedModel:
        if not any(node.op_type in _RECURRENT for node in rewriter.nodes):
            raise
    # A recurrent layer with non-standard gates cannot become a LOOP, but it can be unrolled.
    return _translate_nodes(
        Rewriter(data, TFLITE_DECOMPOSITIONS, for_tflite=True), "quantised", "integer form"
    )


def _translate_nodes(rewriter: Rewriter, done: str, form: str) -> Graph:
    """Return the graph of `rewriter` in TFLite operators, or raise `UnsupportedModel`.

    `done` and `form` complete the message "... cannot be `done`: ... has no `form`".
    """
    from tinymlaas.models.graph import expansion  # also loads the onnx package

    _prune_and_fold(rewriter)
    faults = [
        (_node_origin(rewriter, index, node), f"{operator_name(node)} has no {form}")
        for index, node in zip(rewriter.origins, rewriter.nodes, strict=True)
        if operator_name(node) not in READERS or operator_name(node) in FUNCTIONS_MISSING_IN_TFLITE
    ]
    if not faults:
        graph = _build_graph(Values(rewriter, rewriter.outputs, for_tflite=True), {})
        graph = graph.subgraph(graph.outputs)
        if done == "converted":
            graph = graph.apply_rule(expansion.wrap_negative_indices)
        else:
            graph = graph.apply_rule(expansion.wrap_computed_negative_indices)
        graph = expansion.expand_to_tflite(graph)
        faults = [
            (
                operator.origin,
                operator.options.get("reason") or f"{operator.origin.label} has no {form}",
            )
            for operator in graph.operators
            if traits(operator.name).own
        ]
        if not faults:
            return graph
    reasons: dict[str, str] = {}
    for origin, reason in faults:
        reasons.setdefault(reason, f"{origin}, cannot be {done}: {reason}")
    raise UnsupportedModel(*reasons.values())


def _prune_and_fold(rewriter: Rewriter) -> None:
    """Remove the nodes that no output depends on, and fold those that read only constants.

    `Rewriter` leaves large constant results to be computed on the device, but a TFLite file has to
    store them.
    """
    needed = set(rewriter.outputs)
    live_nodes = []
    for node in reversed(rewriter.nodes):
        if needed.intersection(node.output):
            needed.update(node.input)
    for index, node in zip(rewriter.origins, rewriter.nodes, strict=True):
        if needed.intersection(node.output) and not _fold_constant_node(rewriter, node):
            live_nodes.append((index, node))
    rewriter.origins = [index for index, _ in live_nodes]
    rewriter.nodes = [node for _, node in live_nodes]


def _fold_constant_node(rewriter: Rewriter, node: Node) -> bool:
    """Evaluate `node` if it reads only constants, and return whether its outputs are now known."""
    if (
        not node.input
        or node.op_type in UNFOLDED_OPERATORS
        or not _reads_only_constants(rewriter, node)
    ):
        return False
    results = evaluate(node, [rewriter.constant(name) for name in node.input], rewriter.opsets)
    for name, value in zip(filter(None, node.output), results or (), strict=False):
        rewriter.const(value, name)
    return results is not None


def _reads_only_constants(rewriter: Rewriter, node: Node) -> bool:
    return all(rewriter.constant(name) is not None for name in node.input if name)


def _node_origin(rewriter: Rewriter, index: int, part: Node) -> Origin:
    """Return the origin of `part`: node `index` of the file, or a piece of its decomposition."""
    node = rewriter.model.graph.node[index]
    return Origin(index, operator_name(node), node.name, part=operator_name(part))


def _build_graph(values: Values, foreign: Mapping[int, str], *, stepwise: bool = False) -> Graph:
    """Read all nodes into `values.graph` and return it; see `OnnxModel.read` for the arguments."""
    rewriter = values.rewriter
    graph = values.graph
    name = ""

    def computes(node: Node) -> bool:
        return node.op_type != "DequantizeLinear" or not _reads_only_constants(rewriter, node)

    try:
        for name in rewriter.inputs:
            graph.inputs.append(values.declare_tensor(name))
        # Read the DequantizeLinear nodes of constants first, because a reader may look ahead at
        # the weights of the nodes that follow it.
        nodes = sorted(
            zip(rewriter.origins, rewriter.nodes, strict=True), key=lambda n: computes(n[1])
        )
        for index, node in nodes:
            graph.origin = _node_origin(rewriter, index, node)
            first = len(graph.operators)
            name = next(filter(None, node.output), name)
            _translate_node(values, node, foreign.get(index))
            if stepwise and node.op_type == "QuantizeLinear":
                _copy_if_aliased(values, name)
            _name_tensors(graph, first, name)
            if not rewriter.inlined:
                _set_tensor_sources(values, rewriter.model.graph.node[index])
        for name in rewriter.outputs:
            first = len(graph.operators)
            graph.outputs.append(values.as_declared(name))
            _name_tensors(graph, first, name)
    except (Refusal, *_MALFORMED_MODEL_ERRORS) as error:
        raise UnsupportedModel(f"tensor {name!a}: {error}") from None
    # What can be rounded early depends on the scales, which retraining changes.
    return round_early(values) if values.integers and not values.updatable else graph


def _translate_node(values: Values, node: Node, reason: str | None) -> None:
    """Translate `node`. Add a FOREIGN operator instead if `reason` is given or the reader fails."""
    written = tuple(filter(None, node.output))
    names = [
        name
        for name in dict.fromkeys(node.input)
        if name and name not in values.weights and values.rewriter.constant(name) is None
    ]
    if not written or any(name not in values.held for name in names):
        return  # the node was absorbed into constant weights or into an earlier operator
    row = READERS.get(operator_name(node))
    if node.op_type == "Loop" and ROLLED_BODY in attributes(node):
        row = ReaderRow(LOOP, _read_rolled_loop)
    if reason is None and row is not None:
        try:
            row.read(values, node)
        except Refusal as refusal:
            reason = str(refusal)
        except _MALFORMED_MODEL_ERRORS as error:
            reason = f"its attributes or inputs are not supported ({first_line(error)[:100]})"
        else:
            return
    read = tuple(name for name in dict.fromkeys((*names, *outer_refs(node))) if name in values.held)
    inputs = list(map(values.as_declared, read))
    outputs = list(map(values.declare_tensor, written))
    explanation = reason or "not supported"
    values.append_operator(
        "FOREIGN", inputs, outputs, reason=explanation, reads=read, writes=written
    )


def _read_rolled_loop(values: Values, node: Node) -> None:
    """Read a Loop that `roll_loop` has made."""
    attrs = attributes(node)
    model = OnnxModel(serialise_body(attrs[ROLLED_BODY], values.rewriter), refused=())
    body = model.read(
        integers=values.integers, updatable=values.updatable, bound_sums=values.bound_sums
    )
    for x in body.tensors():
        x.source = None  # it would refer to a node of the main graph
    inputs = list(map(values.as_declared, node.input))
    outputs = list(map(values.declare_tensor, node.output))
    loop = make_loop(body, inputs, outputs, attrs["turns"], (attrs["states"], attrs["rows"]))
    values.graph.append(replace(loop, origin=values.graph.origin))


def _copy_if_aliased(values: Values, name: str) -> None:
    """Copy the value `name` if its tensor already represents another value of the file."""
    stored_value = values.held.get(name)
    if stored_value is not None and stored_value.tensor.source is not None:
        x = stored_value.tensor
        copy = values.graph.add_move("RESHAPE", x, indices(x.shape), shape=x.shape)
        values.held[name] = StoredValue(copy, stored_value.order)


def _name_tensors(graph: Graph, first: int, name: str) -> None:
    """Give `name` to the unnamed tensors of the operators from index `first` on, for messages."""
    for operator in graph.operators[first:]:
        for x in (*operator.inputs, *operator.outputs):
            x.name = x.name or name


def _set_tensor_sources(values: Values, node: Node) -> None:
    """Set `Tensor.source` on the tensors that hold the outputs of the file's `node`.

    A float value that is stored as quantised integers is skipped, since its tensor does not contain
    the same numbers.
    """
    origin = values.graph.origin
    for position, name in enumerate(node.output):
        stored_value = values.held.get(name)
        if stored_value is None or stored_value.tensor.source is not None:
            continue
        x, order = stored_value
        if x.affine is None or values.rewriter.dtype(name).kind != "f":
            axes = () if order == identity_order(len(order)) else order
            x.name, x.source = name, TensorSource(origin.index, position, origin.label, axes)
