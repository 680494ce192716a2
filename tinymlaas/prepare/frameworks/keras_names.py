"""Finds the user's Keras layer in the name that TensorFlow has given to a tensor.

Such a name is a path of scopes, like ``model_1/block_1/dense_1/MatMul``, and a fused operator
joins several with semicolons. Keras 3 adds a number to each scope; Keras 2 only to a repeated one.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

_NUMBER = re.compile(r"_\d+$")


def name_layers(model: Any, output_layers: Sequence[str]) -> tuple[tuple[str, str], ...]:
    """Return pairs such as ("dense_#/", "dense"), by which `find_layer` maps tensors to layers.

    `output_layers` has the layer of each output, or else the name of its tensor in TensorFlow.
    """
    is_keras_2 = any(base.__module__.startswith("tf_keras") for base in type(model).__mro__)
    # A recurrent cell has `state_size`, and is left out in favour of its layer, which has `cell`.
    all_layers = model._flatten_layers(include_self=False)
    layers = [
        x for x in all_layers if hasattr(x, "cell") or not hasattr(x, "state_size")
    ]  # no cells
    # "#" stands for any number.
    names = {f"{layer.name}_#/": layer.name for layer in layers}
    names |= {f"{layer.name}/": layer.name for layer in layers if is_keras_2}
    for position, name in enumerate(output_layers):
        names[f"/output {position}"] = find_layer(name, names, ()) if "/" in name else name
    return tuple(names.items())


def find_layer(tensor: str, names: Mapping[str, str], outputs: Sequence[str]) -> str:
    """Return the Keras layer that computes `tensor`, as in ``block.dense``; empty if unknown.

    `names` comes from `name_layers`. The model's `outputs` have no scopes in their names, so they
    are looked up by position.
    """
    if tensor in outputs:
        return names.get(f"/output {outputs.index(tensor)}", "")
    *scopes, _ = tensor.partition(";")[0].split("/")
    layer_path = (names.get(f"{x}/") or names.get(_NUMBER.sub("_#", x) + "/") for x in scopes)
    return ".".join(dict.fromkeys(filter(None, layer_path)))
