"""Describes emx-onnx-cgen, and answers the plugin interface's calls."""

from __future__ import annotations

from importlib.metadata import version
from pathlib import Path

from tinymlaas.contract.device import Core
from tinymlaas.contract.module.compiler import Compiled, CompilerDescription, CompileTask
from tinymlaas.workers.compilers.plugin_program import serve

_DTYPES = ("float32", "int8", "uint8", "int16", "int32", "int64", "bool")
# The cores that are not supported. emx's C assumes a 32-bit int, and reads weights as if from RAM,
# which rules out AVR and MSP430. A custom core has its vendor's own compiler.
_LEFT_OUT = ("avr", "msp430", "custom")
# The standard ONNX operators that emx lowers, except those with subgraphs, randomness or
# data-dependent shapes. Asking emx would cost every first compile a second.
# Tree ensembles are listed too, because we rewrite them into standard operators for emx.
_OPERATORS = """
Abs Acos Acosh Add AffineGrid And ArgMax ArgMin Asin Asinh Atan Atanh Attention AveragePool
BatchNormalization BitShift BitwiseAnd BitwiseNot BitwiseOr BitwiseXor BlackmanWindow Cast
CastLike Ceil Celu CenterCropPad Clip Col2Im Concat ConcatFromSequence Constant ConstantOfShape
Conv ConvInteger ConvTranspose Cos Cosh CumSum DFT DeformConv DepthToSpace DequantizeLinear Det
Div Dropout DynamicQuantizeLinear Einsum Elu Equal Erf Exp Expand EyeLike Flatten Floor GRU Gather
GatherElements GatherND Gelu Gemm GlobalAveragePool GlobalMaxPool Greater GreaterOrEqual
GridSample GroupNormalization HammingWindow HannWindow HardSigmoid HardSwish Hardmax Identity
ImageDecoder InstanceNormalization IsInf IsNaN LRN LSTM LayerNormalization LeakyRelu Less
LessOrEqual Log LogSoftmax LpNormalization LpPool MatMul MatMulInteger Max MaxPool MaxUnpool Mean
MeanVarianceNormalization MelWeightMatrix Min Mish Mod Mul Neg NegativeLogLikelihoodLoss
NonMaxSuppression Not OneHot OptionalGetElement OptionalHasElement Or PRelu Pad Pow QLinearConv
QLinearMatMul QuantizeLinear RMSNormalization RNN Range Reciprocal ReduceL1 ReduceL2 ReduceLogSum
ReduceLogSumExp ReduceMax ReduceMean ReduceMin ReduceProd ReduceSum ReduceSumSquare RegexFullMatch
Relu Reshape Resize ReverseSequence RoiAlign RotaryEmbedding Round STFT Scatter ScatterElements
ScatterND Selu SequenceAt SequenceConstruct SequenceEmpty SequenceErase SequenceInsert
SequenceLength Shape Shrink Sigmoid Sign Sin Sinh Size Slice Softmax SoftmaxCrossEntropyLoss
Softplus Softsign SpaceToDepth Split SplitToSequence Sqrt Squeeze StringConcat StringNormalizer
StringSplit Sub Sum Swish Tan Tanh TensorScatter TfIdfVectorizer ThresholdedRelu Tile TopK
Transpose Trilu Unsqueeze Upsample Where Xor
ai.onnx.ml.TreeEnsemble ai.onnx.ml.TreeEnsembleClassifier ai.onnx.ml.TreeEnsembleRegressor
"""


def describe() -> CompilerDescription:
    """Describe the emx-onnx-cgen compiler: its version, cores and supported ONNX operators."""
    names = _OPERATORS.split()
    return CompilerDescription.model_validate(
        {
            "name": "emx",
            "version": version("emx-onnx-cgen"),
            "cores": [core for core in Core if core not in _LEFT_OUT],
            "operators": [{"format": "onnx", "dtype": d, "operators": names} for d in _DTYPES],
            # When, and why, it is left out of the compilers that are tried by default.
            "sits_out": [
                {"why": "plain loops, a buffer for each tensor", "objectives": ["latency", "ram"]},
                {"why": "it gets trees as tables that it walks to their full depth", "trees": True},
            ],
            "abilities": {"wrapped": True, "emulates_integers": True},
        },
        strict=False,
    )


def _compile(task: CompileTask, model: Path, out: Path) -> Compiled:
    from tinymlaas.workers.compilers.emx.compile_model import compile_model

    return compile_model(task, model, out)


if __name__ == "__main__":
    serve(describe, _compile)
