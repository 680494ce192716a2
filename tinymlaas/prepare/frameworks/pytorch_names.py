"""Finds the user's names for a PyTorch module's inputs and outputs, and renames ONNX values."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Mapping, Sequence
from dataclasses import astuple
from typing import Any

from tinymlaas.models.onnx.graph import iter_messages
from tinymlaas.models.onnx.nodes import rename_in_graph


def name_outputs(result: object) -> list[str]:
    """Return a name for each tensor that `forward` has returned; "" where the user gave none.

    The names are the keys of dictionaries, and the fields of named tuples and data classes.
    """
    import torch
    from torch.utils._pytree import SequenceKey, tree_flatten_with_path

    def join(path: Sequence[Any]) -> str:
        if all(isinstance(step, SequenceKey) for step in path):
            return ""
        return "_".join(str(astuple(step)[0]) for step in path)

    leaves = tree_flatten_with_path(result)[0]
    return [join(path) for path, leaf in leaves if isinstance(leaf, torch.Tensor)]


def name_inputs(module: Any, args: Sequence[Any]) -> list[str]:
    """Return the parameters of `forward` that take the tensors `args`, or one dictionary's keys.

    torch's older exporter does not use them: it makes up names such as ``onnx::Gemm_0``.
    """
    import torch

    if len(args) == 1 and isinstance(args[0], Mapping):
        return name_outputs(args[0])
    if schema := getattr(module.forward, "schema", None):  # TorchScript
        # The first argument is self.
        names = [argument.name for argument in schema.arguments[1:]]
    else:
        parameters = inspect.signature(module.forward).parameters.values()
        names = [
            parameter.name
            for parameter in parameters
            if parameter.kind is parameter.POSITIONAL_OR_KEYWORD
        ]
    plain = len(args) <= len(names) and all(isinstance(argument, torch.Tensor) for argument in args)
    return names[: len(args)] if plain else []


def give_names(graph: Any, new_names: Mapping[str, str]) -> None:
    """Give values of a ``GraphProto`` their `new_names`, and keep all names unique.

    Where two values want one name, an input keeps it; any other value makes way.
    """
    messages = list(iter_messages(graph))
    nodes = [message for message in messages if message.DESCRIPTOR.name == "NodeProto"]
    named_values = [
        message
        for message in messages
        if message.DESCRIPTOR.name in ("ValueInfoProto", "TensorProto")
    ]
    present = {named_value.name for named_value in named_values} | {
        name for node in nodes for name in node.output
    }
    used_names = {graph_input.name for graph_input in graph.input} - new_names.keys()
    names: dict[str, str] = {}
    for old, new in new_names.items():
        names[old] = _make_unique(new, used_names)
        used_names.add(names[old])
    # Rename the other values whose names have just been given away.
    for old in sorted(present.intersection(names.values()) - names.keys()):
        names[old] = _make_unique(old, used_names | present)
        used_names.add(names[old])
    rename_in_graph(graph, names)


def _make_unique(name: str, used_names: set[str]) -> str:
    while name in used_names:
        name += "_"
    return name


def name_layers(graph: Any) -> tuple[tuple[str, str], ...]:
    """Return the `Conversion.layer_names` of an exported graph: the paths of the user's modules.

    The exporter notes for each node the modules around it, from the outermost, and then its call.
    """
    layer_names = []
    for index, node in enumerate(graph.node):
        notes = {note.key: note.value for note in node.metadata_props}
        scopes = ast.literal_eval(notes.get("pkg.torch.onnx.name_scopes", "[]"))
        # A convolution with a folded batch norm has the notes of the norm, but its own weights.
        owners = [
            operand.removesuffix(".weight") for operand in node.input if operand.endswith(".weight")
        ]
        if name := next(filter(None, (*owners, *scopes[-2:])), ""):
            layer_names += [(f"{node.op_type} {index}", name), (node.name or name, name)]
    return tuple(layer_names)
