"""Defines the TFLite schema (version 3), as far as it is needed to verify a file's layout.

Taken from TensorFlow's public ``schema.fbs``. A line is ``Table: slot slot …`` with ``1``, ``4``,
``8`` for a scalar of so many bytes, ``v4`` for a vector of such scalars, ``s`` for a string, ``@T``
for a table, ``*T`` for a vector of tables, ``?U`` for a union (its type is the slot before), and
``_`` for a removed slot. The members of a union are in the order of their type codes, from 1.
"""

from __future__ import annotations

from functools import cache

from tinymlaas.models.tflite.flatbuffer_check import Field, Schema

_TABLES = """
CustomQuantization: v1
BlockwiseQuantization: 4 4 4 v4
MultiAxisQuantization: 4 4 4 v4
QuantizationParameters: v4 v4 v4 v8 1 ?QuantizationDetails 4
Int32Vector: v4
Uint16Vector: v2
Uint8Vector: v1
DimensionMetadata: 1 4 1 ?SparseIndexVector 1 ?SparseIndexVector
SparsityParameters: v4 v4 *DimensionMetadata
VariantSubType: v4 1 1
Tensor: v4 1 4 s @QuantizationParameters 1 @SparsityParameters v4 1 *VariantSubType 4
OperatorCode: 1 s 4 4
Operator: 4 v4 v4 1 ?BuiltinOptions v1 1 v1 v4 8 8 1 ?BuiltinOptions2 4
SubGraph: *Tensor v4 v4 *Operator s 4
Buffer: v1 8 8
ExternalBufferGroup: s
ExternalBuffer: 4 4 8 8 s
Metadata: s 4
TensorMap: s 4
SignatureDef: *TensorMap *TensorMap s _ 4
Model: 4 *OperatorCode *SubGraph s *Buffer v4 *Metadata *SignatureDef *ExternalBufferGroup \
*ExternalBuffer
"""

_BUILTIN_OPTIONS = """
Conv2DOptions: 1 4 4 1 4 4 1
DepthwiseConv2DOptions: 1 4 4 4 1 4 4
ConcatEmbeddingsOptions: 4 v4 v4
LSHProjectionOptions: 1
Pool2DOptions: 1 4 4 4 4 1
SVDFOptions: 4 1 1
RNNOptions: 1 1
FullyConnectedOptions: 1 1 1 1 1 v1
SoftmaxOptions: 4
ConcatenationOptions: 4 1
AddOptions: 1 1
L2NormOptions: 1
LocalResponseNormalizationOptions: 4 4 4 4
LSTMOptions: 1 4 4 1 1
ResizeBilinearOptions: _ _ 1 1
CallOptions: 4
ReshapeOptions: v4
SkipGramOptions: 4 4 1
SpaceToDepthOptions: 4
EmbeddingLookupSparseOptions: 1
MulOptions: 1
PadOptions:
GatherOptions: 4 4
BatchToSpaceNDOptions:
SpaceToBatchNDOptions:
TransposeOptions:
ReducerOptions: 1
SubOptions: 1 1
DivOptions: 1
SqueezeOptions: v4
SequenceRNNOptions: 1 1 1
StridedSliceOptions: 4 4 4 4 4 1
ExpOptions:
TopKV2Options:
SplitOptions: 4
LogSoftmaxOptions:
CastOptions: 1 1
DequantizeOptions:
MaximumMinimumOptions:
ArgMaxOptions: 1
LessOptions:
NegOptions:
PadV2Options:
GreaterOptions:
GreaterEqualOptions:
LessEqualOptions:
SelectOptions:
SliceOptions:
TransposeConvOptions: 1 4 4 1 1
SparseToDenseOptions: 1
TileOptions:
ExpandDimsOptions:
EqualOptions:
NotEqualOptions:
ShapeOptions: 1
PowOptions:
ArgMinOptions: 1
FakeQuantOptions: 4 4 4 1
PackOptions: 4 4
LogicalOrOptions:
OneHotOptions: 4
LogicalAndOptions:
LogicalNotOptions:
UnpackOptions: 4 4
FloorDivOptions:
SquareOptions:
ZerosLikeOptions:
FillOptions:
BidirectionalSequenceLSTMOptions: 1 4 4 1 1 1
BidirectionalSequenceRNNOptions: 1 1 1 1
UnidirectionalSequenceLSTMOptions: 1 4 4 1 1 1
FloorModOptions:
RangeOptions:
ResizeNearestNeighborOptions: 1 1
LeakyReluOptions: 4
SquaredDifferenceOptions:
MirrorPadOptions: 1
AbsOptions:
SplitVOptions: 4
UniqueOptions: 1
ReverseV2Options:
AddNOptions:
GatherNdOptions:
CosOptions:
WhereOptions:
RankOptions:
ReverseSequenceOptions: 4 4
MatrixDiagOptions:
QuantizeOptions:
MatrixSetDiagOptions:
HardSwishOptions:
IfOptions: 4 4
WhileOptions: 4 4
DepthToSpaceOptions: 4
NonMaxSuppressionV4Options:
NonMaxSuppressionV5Options:
ScatterNdOptions:
SelectV2Options:
DensifyOptions:
SegmentSumOptions:
BatchMatMulOptions: 1 1 1
CumsumOptions: 1 1
CallOnceOptions: 4
BroadcastToOptions:
Rfft2dOptions:
Conv3DOptions: 1 4 4 4 1 4 4 4
HashtableOptions: 4 1 1
HashtableFindOptions:
HashtableImportOptions:
HashtableSizeOptions:
VarHandleOptions: s s
ReadVariableOptions:
AssignVariableOptions:
RandomOptions: 8 8
BucketizeOptions: v4
GeluOptions: 1
DynamicUpdateSliceOptions:
UnsortedSegmentProdOptions:
UnsortedSegmentMaxOptions:
UnsortedSegmentMinOptions:
UnsortedSegmentSumOptions:
ATan2Options:
SignOptions:
BitcastOptions:
BitwiseXorOptions:
RightShiftOptions:
"""

_BUILTIN_OPTIONS_2 = """
StablehloConcatenateOptions: 8
StablehloBroadcastInDimOptions: v8
StablehloSliceOptions: v8 v8 v8
StablehloConvolutionOptions: v8 v8 v8 v8 v1 8 8 v8 8 8 v8 8 8 v8 8 8 v4
StablehloCustomCallOptions: s 1 s 4 v4 v1
StablehloReduceOptions: v8 4
StablehloScatterOptions: 1 v8 v8 v8 8 1 4
StablehloCompareOptions: 4 4
StablehloDynamicSliceOptions: v8
StablehloPadOptions: v8 v8 v8
StablehloIotaOptions: 8
StablehloDotGeneralOptions: v8 v8 v8 v8 v4
StablehloReduceWindowOptions: v8 v8 v8 v8 v8 4
StablehloSortOptions: 8 1 4
StablehloWhileOptions: 4 4
StablehloGatherOptions: v8 v8 v8 8 v8 1
StablehloTransposeOptions: v8
DilateOptions:
StablehloRngBitGeneratorOptions: 1
ReduceWindowOptions: 4
StableHLOCompositeOptions: s 4 v1 1 4
StablehloShiftLeftOptions:
StablehloCaseOptions: v4
"""

_SMALL_UNIONS = {
    "QuantizationDetails": ("CustomQuantization", "BlockwiseQuantization", "MultiAxisQuantization"),
    "SparseIndexVector": ("Int32Vector", "Uint16Vector", "Uint8Vector"),
}

ROOT = "Model"
IDENTIFIER = b"TFL3"
LAST_INT8_CODE = 127
"""What the older, one-byte field of an operator's code holds for all larger codes."""
ACCESSORS = "ai_edge_litert.schema_py_generated"
"""The Python module that reads a verified file, for sandbox jobs to preload."""


def _parse_field(slot: int, word: str) -> Field | None:
    """Return the field that `word` stands for in the notation above; None for a removed slot."""
    rest = word[1:]
    fields = {
        "_": None,
        "s": Field(slot, "string"),
        "v": Field(slot, "vector", width=int(rest or 0) if word[0] == "v" else 0),
        "@": Field(slot, "table", table=rest),
        "*": Field(slot, "tables", table=rest),
        "?": Field(slot, "union", table=rest),
    }
    return fields[word[0]] if word[0] in fields else Field(slot, "scalar", width=int(word))


def _parse_tables(text: str) -> dict[str, tuple[Field, ...]]:
    tables = {}
    for line in text.strip().splitlines():
        name, _, slots = line.partition(":")
        fields = (_parse_field(slot, word) for slot, word in enumerate(slots.split()))
        tables[name] = tuple(field for field in fields if field is not None)
    return tables


# Operators whose option table has another name than the operator.
_OPTIONS = {
    **dict.fromkeys(("AVERAGE_POOL_2D", "MAX_POOL_2D", "L2_POOL_2D"), "Pool2DOptions"),
    **dict.fromkeys(("MAXIMUM", "MINIMUM"), "MaximumMinimumOptions"),
    **dict.fromkeys(("MEAN", "SUM", "REDUCE_PROD", "REDUCE_MAX"), "ReducerOptions"),
    **dict.fromkeys(("REDUCE_MIN", "REDUCE_ANY", "REDUCE_ALL"), "ReducerOptions"),
    **{"L2_NORMALIZATION": "L2NormOptions", "CONV_3D_TRANSPOSE": "Conv3DOptions"},
    **{"UNIDIRECTIONAL_SEQUENCE_RNN": "SequenceRNNOptions", "RNN": "RNNOptions"},
}


@cache
def option_table_name(operator: str) -> str | None:
    """Return the name of a built-in operator's option table; None if it has none."""
    if operator in _OPTIONS:
        return _OPTIONS[operator]
    lower_name = f"{operator}Options".replace("_", "").lower()
    members = (*_parse_tables(_BUILTIN_OPTIONS), *_parse_tables(_BUILTIN_OPTIONS_2))
    return next((member for member in members if member.lower() == lower_name), None)


@cache
def tflite_schema() -> Schema:
    """Return the schema for verifying a TFLite file."""
    first = _parse_tables(_BUILTIN_OPTIONS)
    second = _parse_tables(_BUILTIN_OPTIONS_2)
    unions = {**_SMALL_UNIONS, "BuiltinOptions": tuple(first), "BuiltinOptions2": tuple(second)}
    return Schema(
        tables={**_parse_tables(_TABLES), **first, **second},
        unions={name: dict(enumerate(members, 1)) for name, members in unions.items()},
    )
