"""Gives the layers of a module's profile the names that they have in the user's own model.

A module knows only the tensors of the file that was compiled, which an exporter or the quantiser
has named. A layer that the user never named is called by its kind, such as "decision trees".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from itertools import groupby

from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.module.timing import LayerProfile, ModuleProfile
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.prepare.frameworks.keras_names import find_layer

_THROUGH = " to "  # joins the first and the last operator of layers that run as one
# The prefixes that we give to `models.onnx.nodes.Builder`, and the numbers of `graph.to_tflite`.
_GENERATED_NAME = re.compile(r"tinymlaas_.*|(converted|trees|gaussians|step)\d*_\d+")
_NUMBERED_TENSOR = re.compile(r"t\d+")
_WORD_BORDER = re.compile(r"_|(?<=[a-z])(?=[A-Z])")
# Other operators are called by the words of their names, as in "max pool".
_KINDS = {
    "decision trees": "TreeEnsemble TreeEnsembleClassifier TreeEnsembleRegressor",
    "support vectors": "SVMClassifier SVMRegressor",
    "dense": "FULLY_CONNECTED Gemm",
    "matrix product": "BATCH_MATMUL MatMul",
    "convolution": "CONV_2D Conv",
    "depthwise convolution": "DEPTHWISE_CONV_2D",
    "multiply": "MUL Mul",
    "subtract": "SUB Sub",
    "divide": "DIV Div",
}
_KIND_OF_OPERATOR = {name: kind for kind, names in _KINDS.items() for name in names.split()}


def rename_layers(
    profile: ModuleProfile,
    result: CompileResult,
    user_names: Mapping[str, str],
    manifest: ModuleManifest,
) -> ModuleProfile:
    """Return the chosen candidate's `profile`, with layers named as in the user's own model.

    `user_names` maps the converted file's names to the user's. Successive operators of one layer
    become one row. The layers of a compressed model do not get the user's names.
    """
    winner = result.candidates[result.chosen or 0]
    layers = profile.layers
    if winner.compression is None:  # else another network, whose operators have other numbers
        layers = _apply_user_names(layers, result, user_names, manifest)
    is_rewritten = winner.quantised or winner.compression
    names_from_user = set(user_names.values())

    def is_generated(name: str) -> bool:
        is_numbered = is_rewritten and _NUMBERED_TENSOR.fullmatch(name)
        # In a model that tinymlaas has trained, every name is generated.
        is_ours = result.training or is_numbered or _GENERATED_NAME.fullmatch(name)
        return bool(is_ours) and name not in names_from_user

    layers = tuple(_replace_generated_name(layer, is_generated) for layer in layers)
    return profile.model_copy(update={"layers": layers})


def _replace_generated_name(
    layer: LayerProfile, is_generated: Callable[[str], bool]
) -> LayerProfile:
    """Drop the names that we generated; if no other is left, call the layer by its kind."""
    names = [name for name in layer.name.split(_THROUGH) if name and not is_generated(name)]
    kinds = dict.fromkeys(map(_describe_kind, layer.operator.split(_THROUGH)))
    return layer.model_copy(update={"name": _THROUGH.join(names or kinds)})


def _describe_kind(operator: str) -> str:
    """Return ordinary words for an operator such as ``ai.onnx.ml.TreeEnsembleRegressor 3``."""
    name = operator.partition(" ")[0].rpartition(".")[2]
    return _KIND_OF_OPERATOR.get(name) or _WORD_BORDER.sub(" ", name.removesuffix("_2D")).lower()


def _apply_user_names(
    layers: tuple[LayerProfile, ...],
    result: CompileResult,
    user_names: Mapping[str, str],
    manifest: ModuleManifest,
) -> tuple[LayerProfile, ...]:
    """Return `layers` with the user's names, and those of one name in a row merged.

    `user_names` is a `Conversion.layer_names`, in which the key "" names all other layers.
    """
    winner = result.candidates[result.chosen or 0]
    names = user_names
    default_name = user_names.get("")
    origins = (result.quantisation.origins if result.quantisation else None) or {}
    if winner.quantised and ((origins and user_names) or not winner.int8_weights):
        # The quantiser has renumbered the operators. `origins` has their names in the float model.
        names = {
            operator: user_names.get(node, default_name or node)
            for operator, node in origins.items()
        }

    def rename(layer: LayerProfile) -> LayerProfile:
        renamed = (names.get(operator, default_name) for operator in layer.operator.split(_THROUGH))
        tensors = _THROUGH.join(filter(None, renamed)) or layer.name
        # A tensor that was converted from Keras may still reveal its layer.
        of_keras = (
            find_layer(tensor, user_names, outputs) or tensor for tensor in tensors.split(_THROUGH)
        )
        return layer.model_copy(update={"name": _THROUGH.join(dict.fromkeys(of_keras))})

    outputs = [output.spec.name for output in manifest.outputs]  # used by `rename`
    layers = tuple(map(rename, layers))
    if user_names and default_name is None:  # with a default name, unrelated layers would be merged
        layers = tuple(_join(list(parts)) for _, parts in groupby(layers, lambda x: x.name))
    return layers


def _join(parts: Sequence[LayerProfile]) -> LayerProfile:
    """Merge the profiles of one layer's operators: add up cycles and flash, and take peak RAM."""
    if len(parts) == 1:
        return parts[0]
    first, last = parts[0].operator.split(_THROUGH)[0], parts[-1].operator.split(_THROUGH)[-1]
    cycles = sum(part.cycles for part in parts)
    macs = sum(part.macs for part in parts)
    counts = [part.instructions for part in parts]
    return LayerProfile(
        operator=f"{first}{_THROUGH}{last}",
        name=parts[0].name,
        cycles=cycles,
        instructions=None if None in counts else sum(filter(None, counts)),
        macs=macs,
        macs_per_cycle=round(macs / max(cycles, 1), 3),
        flash_bytes=sum(part.flash_bytes for part in parts),
        ram_bytes=max(part.ram_bytes for part in parts),
        why_slow="; ".join(dict.fromkeys(part.why_slow for part in parts if part.why_slow)),
    )
