"""Extracts one signature of a TFLite model: its subgraph first, and those that it calls.

A signature is a named entry point of the file. Interpreters and compilers for devices run the first
subgraph and ignore signatures.
"""

from __future__ import annotations

from difflib import get_close_matches
from typing import Any

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.static_shapes import StaticModel
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import TfliteModel, read_tflite
from tinymlaas.models.user_names import pair_names

# A message lists at most this many names, and cuts each to this many characters.
_LISTED = 8
_MAX_NAME = 80
# The length to which `read_signature_names` cuts a name.
_MAX_KEPT_CHARS = 200
# The option fields that hold the index of a subgraph.
_CALLS = ("thenSubgraphIndex", "elseSubgraphIndex", "condSubgraphIndex", "bodySubgraphIndex")
_SUBGRAPH_FIELDS = (*_CALLS, "initSubgraphIndex", "subgraph")


def choose_signature(data: bytes, signature: str | None) -> StaticModel:
    """Extract the named `signature` of a TFLite model, by default its first subgraph's.

    A model without other signatures is returned unchanged.

    Raises:
        UsageError: it has no signature of that name; lists those that it has.
    """
    model = read_tflite(data)
    names = [name for name, _ in model.signatures]
    notes: tuple[str, ...] = ()
    if signature is None:
        if len(names) < 2:
            return StaticModel(data)
        signature = next((name for name, graph in model.signatures if graph == 0), names[0])
        other_names = [name for name in names if name != signature]
        notes = (
            f"the model has {len(names)} signatures: using {_format([signature])}, ignoring "
            f"{_format(other_names)}; --signature NAME chooses another",
        )
    elif signature not in names:
        raise UsageError(_unknown_signature_message(signature, names))
    graph_index = dict(reversed(model.signatures))[signature]  # of equal names, the first counts
    if not model.graphs[graph_index].outputs:
        raise UsageError(
            f"signature {signature!r} has no outputs: choose another of {_format(names)}"
        )
    if len(names) == 1 and graph_index == 0:
        return StaticModel(data)
    return StaticModel(
        _extract_subgraph_model(data, model, graph_index, names.index(signature)), notes
    )


def read_signature_names(data: bytes, summary: ModelSummary) -> dict[str, str]:
    """Return what the signature of a model calls its inputs and outputs, by the `summary`'s names.

    TensorFlow's converter reorders tensors and renames them, so only these names are the user's.
    """
    model = read_tflite(data)
    graph = model.graphs[0]
    io_pairs = zip(
        (*graph.inputs, *graph.outputs), (*summary.inputs, *summary.outputs), strict=False
    )
    specs = {(0, tensor): spec.name for tensor, spec in io_pairs}
    bindings = zip(model.bound, model.bound_names, strict=True)
    return pair_names(
        (specs[location], name[:_MAX_KEPT_CHARS])
        for location, name in bindings
        if location in specs
    )


def _format(names: list[str]) -> str:
    ellipsis = ", …" if len(names) > _LISTED else ""
    return ", ".join(repr(name[:_MAX_NAME]) for name in names[:_LISTED]) + ellipsis


def _unknown_signature_message(signature: str, names: list[str]) -> str:
    if not names:
        return f"--signature {signature}: the model has no signatures; leave the option out"
    near = get_close_matches(signature, names, n=1, cutoff=0.5)
    hint = f"did you mean {near[0]!r}?" if near else f"it has {_format(names)}"
    return f"--signature {signature}: the model has no such signature; {hint}"


def _extract_subgraph_model(
    data: bytes, model: TfliteModel, main_graph: int, signature: int
) -> bytes:
    """Return a model of subgraph `main_graph` and those that it calls, in order of their calls."""
    reachable_graphs = [main_graph]
    for number in reachable_graphs:  # grows in the loop; there are no circles
        called = {callee for op in model.graphs[number].operators for callee in op.subgraphs}
        reachable_graphs += sorted(called.difference(reachable_graphs))
    new_numbers = {number: new_number for new_number, number in enumerate(reachable_graphs)}
    tree = unpack(data)
    tree.subgraphs = [tree.subgraphs[number] for number in reachable_graphs]
    for number, subgraph in zip(reachable_graphs, tree.subgraphs, strict=True):
        for operator, parsed_operator in zip(
            subgraph.operators or (), model.graphs[number].operators, strict=True
        ):
            if parsed_operator.subgraphs:
                _renumber_subgraph_calls(operator.builtinOptions, new_numbers)
    tree.signatureDefs = [tree.signatureDefs[signature]]
    tree.signatureDefs[0].subgraphIndex = 0
    _clear_unused_buffers(tree)
    return pack(tree)


def _renumber_subgraph_calls(options: Any, new_indices: dict[int, int]) -> None:
    for field in _SUBGRAPH_FIELDS:
        if hasattr(options, field):
            setattr(options, field, new_indices[getattr(options, field)])


def _clear_unused_buffers(tree: Any) -> None:
    """Empty a TFLite model's unused data buffers, keeping all buffer indices unchanged."""
    read = {tensor.buffer for subgraph in tree.subgraphs for tensor in subgraph.tensors}
    read.update(metadata.buffer for metadata in tree.metadata or ())
    for number, buffer in enumerate(tree.buffers):
        if number not in read:
            buffer.data = None
