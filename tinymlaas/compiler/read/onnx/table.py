"""Maps ONNX operators to their readers. List a new ONNX operator here if it has our own kernel."""

from __future__ import annotations

from collections.abc import Callable

from tinymlaas.compiler.read.onnx import (
    classical,
    data_movement,
    elementwise,
    fourier,
    pooling,
    quantisation,
    recurrent,
    scatter,
    selection,
    weighted,
)
from tinymlaas.compiler.read.onnx.translation import Translation
from tinymlaas.contract.tensors import DType
from tinymlaas.models.onnx import qlinear
from tinymlaas.models.onnx.node_fields import Node

READERS: dict[str, Callable[[Translation, Node], None]] = {
    "BatchNormalization": weighted.batch_normalization,
    "Concat": data_movement.concat,
    "Conv": weighted.conv,
    "DequantizeLinear": quantisation.dequantize,
    "DFT": fourier.dft,
    "Gather": data_movement.gather,
    "Gemm": weighted.dense,
    "MatMul": fourier.bands_or_matmul,
    "Pad": data_movement.pad,
    "QuantizeLinear": quantisation.quantize,
    "ScatterND": scatter.scatter,
    "STFT": fourier.stft,
    "Slice": data_movement.slice_,
    "Softmax": elementwise.softmax,
    "Split": data_movement.split,
    "Transpose": data_movement.transpose,
    **dict.fromkeys(("AveragePool", "GlobalAveragePool", "GlobalMaxPool", "MaxPool"), pooling.pool),
    **dict.fromkeys(("Cast", "Dropout", "Identity"), data_movement.identity),
    **dict.fromkeys(("Flatten", "Reshape", "Squeeze", "Unsqueeze"), data_movement.reshape),
    **dict.fromkeys(("GRU", "LSTM"), recurrent.recurrent),
    **dict.fromkeys(("ReduceMean", "ReduceSum"), pooling.reduce),
    **dict.fromkeys((*elementwise.ACTIVATIONS, *elementwise.TABULATED), elementwise.activation),
    **dict.fromkeys(elementwise.BINARY, elementwise.binary),
}

# Only the compiler native has kernels for these.
FURTHER_READERS: dict[str, Callable[[Translation, Node], None]] = {
    "NonMaxSuppression": selection.suppression,
    "TopK": selection.top_k,
    **dict.fromkeys(("ai.onnx.ml.SVMClassifier", "ai.onnx.ml.SVMRegressor"), classical.svm),
}
FURTHER_ONNX: dict[DType, tuple[str, ...]] = {
    **dict.fromkeys((DType.INT8, DType.UINT8, DType.INT32, DType.INT64), ("TopK",)),
    DType.FLOAT32: tuple(FURTHER_READERS),
}

FOLDED = ("Constant", "ConstantOfShape", "Shape")
"""Operators that are always computed at compile time, since all shapes are known."""
_MOVES = (*FOLDED, *(n for n, how in READERS.items() if how.__module__ == data_movement.__name__))
_QUANTISED = tuple(sorted({*READERS, *FOLDED, *qlinear.REWRITES} - {"DFT", "GRU", "LSTM", "STFT"}))

# By the element type in a model's summary, where an operator between DequantizeLinear and
# QuantizeLinear has the type of the integers.
INTEGER_OPERATORS: dict[DType, tuple[str, ...]] = {
    DType.INT8: _QUANTISED,
    DType.UINT8: _QUANTISED,
    DType.INT32: tuple(sorted((*_MOVES, "DequantizeLinear"))),
    DType.INT64: tuple(sorted(_MOVES)),
    DType.FLOAT32: tuple(sorted((*_MOVES, "DequantizeLinear", "QuantizeLinear"))),
}
