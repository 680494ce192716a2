"""TFLite files with sparse weights or with several signatures."""

from typing import Any

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from tests.support.models.builders import tflite_builder
from tests.support.models.tflite.writer import TfliteBuilder, pack


def changed(change) -> bytes:
    build, inputs, outputs = tflite_builder()
    tree = build.tree(inputs, outputs)
    change(tree)
    return pack(tree)


def sparse(**changes):
    """The kernel (2, 3, 3, 1), its first dimension compressed: row 1 alone is there."""

    def change(tree):
        def dimension(format, size=0, segments=None, indices=None):
            made = schema.DimensionMetadataT()
            made.format, made.denseSize = format, size
            for name, values in (("arraySegments", segments), ("arrayIndices", indices)):
                if values is not None:
                    vector = schema.Int32VectorT()
                    vector.values = values
                    setattr(made, name, vector)
                    setattr(made, f"{name}Type", schema.SparseIndexVector.Int32Vector)
            return made

        given = {"segments": [0, 1], "indices": [1], "order": [0, 1, 2, 3], "size": 3, **changes}
        parameters = schema.SparsityParametersT()
        parameters.traversalOrder = given["order"]
        parameters.blockMap = given.get("blocks", [])
        parameters.dimMetadata = [
            dimension(1, 0, given["segments"], given["indices"]),
            *(dimension(0, size) for size in (given["size"], 3, 1)),
        ]
        tensor = tree.subgraphs[0].tensors[1]
        tensor.sparsity = parameters
        tree.buffers[tensor.buffer].data = bytes(given.get("bytes", 9 * 4))

    return changed(change)


def signed(**operators: str) -> bytes:
    """One subgraph a signature, each of one operator on two rows and on a constant of its own."""
    build = TfliteBuilder()
    for place, (name, operator) in enumerate(operators.items()):
        a, y = build.tensor(f"{name}_a", (1, 4)), build.tensor(f"{name}_y", (1, 4))
        own = build.tensor(f"{name}_b", (1, 4), data=np.full((1, 4), place + 3, "f4"))
        build.operator(operator, [a, own], [y], f"{operator.capitalize()}Options")
        if place < len(operators) - 1:
            build.end_subgraph([a], [y])
    whole = build.tree([a], [y])
    whole.signatureDefs = [_signature(name, place) for place, name in enumerate(operators)]
    return pack(whole)


def _signature(name: str, place: int) -> Any:
    made = schema.SignatureDefT()
    made.signatureKey, made.subgraphIndex = name, place
    maps = []
    for tensor, key in ((0, "a"), (1, "y")):
        each = schema.TensorMapT()
        each.name, each.tensorIndex = key, tensor
        maps.append(each)
    made.inputs, made.outputs = maps[:1], maps[1:]
    return made
