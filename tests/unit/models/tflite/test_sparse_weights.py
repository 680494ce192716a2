"""Sparse constants become dense ones, with the numbers that LiteRT's DENSIFY gives."""

import numpy as np
import pytest
from ai_edge_litert import schema_py_generated as schema

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph import Graph, Tensor, constant, from_tflite, to_tflite
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite.editing import pack, unpack


def dimension(size=0, segments=None, places=None):
    made = schema.DimensionMetadataT()
    made.denseSize = size
    if segments is not None:
        made.format = schema.DimensionType.SPARSE_CSR
        made.arraySegmentsType = made.arrayIndicesType = schema.SparseIndexVector.Int32Vector
        made.arraySegments, made.arrayIndices = schema.Int32VectorT(), schema.Int32VectorT()
        made.arraySegments.values, made.arrayIndices.values = segments, places
    return made


def pruned(shape, values, order, dimensions, blocks=()):
    """Return the model that adds a sparse constant to its input."""
    graph = Graph([Tensor(shape)])
    dense = graph.add("DENSIFY", constant(values), shape=shape)
    graph.outputs = [graph.add("ADD", graph.inputs[0], dense)]
    tree = unpack(to_tflite.write(graph))
    stored = tree.subgraphs[0].tensors[1]
    stored.shape, stored.sparsity = list(shape), schema.SparsityParametersT()
    stored.sparsity.traversalOrder, stored.sparsity.blockMap = order, list(blocks)
    stored.sparsity.dimMetadata = dimensions
    return pack(tree)


ROWS = dimension(segments=[0, 2, 2, 3, 4], places=[0, 3, 1, 2])
BLOCKS = dimension(segments=[0, 1, 3], places=[1, 0, 1])
LAYOUTS = {
    "rows": (4, [0, 1], [dimension(4), ROWS]),
    "columns": (4, [1, 0], [dimension(4), ROWS]),
    "blocks": (12, [0, 1, 2, 3], [dimension(2), BLOCKS, dimension(2), dimension(2)], (0, 1)),
    "runs": (
        8,
        [0, 1, 2],
        [dimension(4), dimension(0, [0, 2, 2, 3, 4], [0, 1, 1, 0]), dimension(2)],
        (1,),
    ),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_densified_weights_match_litert(layout):
    count, *how = LAYOUTS[layout]
    given = pruned((4, 4), np.arange(1, count + 1), *how)
    (want,) = TfliteReference(given).run([np.zeros((4, 4), np.float32)])
    assert np.count_nonzero(want) == count
    (add,) = from_tflite.read(inspect(given, "m.tflite").model).operators
    assert add.inputs[1].data.tolist() == want.tolist()


def test_densified_size_of_sparse_weights_is_limited():
    nothing = dimension(segments=[0, 1], places=[0])
    given = pruned((1, 1 << 25), [1], [0, 1], [dimension(1), nothing])
    with pytest.raises(UnsupportedModel, match="the limit is"):
        inspect(given, "m.tflite")
