"""Decides which operators run on the CPU, although Vela would put them on the Ethos-U NPU.

The NPU gets only what the interpreter can execute, and what then equals TensorFlow Lite Micro to
the bit. The interpreter is our simulator of the NPU, on which modules are verified. Vela is Arm's
compiler for the NPU; the faults named here are those of Vela 5.2 or 5.3. "The core" is the CPU.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import numpy as np

from tinymlaas.compiler.layers.arithmetic import UnusableScale, quantize_multiplier, requantize
from tinymlaas.compiler.layers.scales import ratio
from tinymlaas.compiler.lower.table import COMMON_OPERATORS
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import ABSENT, Graph, Operator, Tensor
from tinymlaas.models.graph.operators import WEIGHTED

# The operators that Vela gets to see. One that is new to our compiler stays on the core until it
# has been tested on the NPU and added here. These were tested, and are left out on purpose:
# - Functions of one value, such as TANH and RELU, can be a step off. For int8, see `tables`.
# - Vela crashes on some SPLIT_Vs (see `rewrites`), and of a SUM's axes it sums only the first.
# - TILE needs a DMA with strides, and the CPU copies faster.
# - SVDF and UNIDIRECTIONAL_SEQUENCE_LSTM have state, which our kernels keep.
_TESTED_OPERATORS = {
    *("BATCH_MATMUL", "CONV_2D", "DEPTHWISE_CONV_2D", "FULLY_CONNECTED", "TRANSPOSE_CONV"),
    *("AVERAGE_POOL_2D", "MAX_POOL_2D", "MEAN", "SOFTMAX"),
    *("RESIZE_BILINEAR", "RESIZE_NEAREST_NEIGHBOR"),
    *("ADD", "MAXIMUM", "MINIMUM", "MUL", "PRELU", "RELU6", "SQUARED_DIFFERENCE", "SUB"),
    *("CONCATENATION", "EXPAND_DIMS", "PACK", "PAD", "PADV2", "RESHAPE", "REVERSE_V2", "SLICE"),
    *("SPLIT", "SQUEEZE", "STRIDED_SLICE", "TRANSPOSE", "UNPACK", "DEQUANTIZE", "QUANTIZE"),
    *("ASSIGN_VARIABLE", "CALL_ONCE", "READ_VARIABLE", "VAR_HANDLE"),
}
# As int16, some forms of these give other results on the NPU, or are refused.
_CPU_ONLY_AS_INT16 = {"PRELU", "TRANSPOSE_CONV"}
# The interpreter lacks the U85's reversed outputs.
_CPU_ONLY_ON_U85 = {"REVERSE_V2"}
# Of TensorFlow 1's uint8 operators, those whose results on the NPU equal LiteRT's.
_TESTED_AS_UINT8 = {"ADD", "CONV_2D", "DEPTHWISE_CONV_2D", "FULLY_CONNECTED", "MAX_POOL_2D"}
_RESIZE_FACTORS = (1, 2, 4, 8, 16, 32, 64)
_MAX_DEPTH = 1 << 16  # input channels of a layer; for more, Vela refuses the whole model
# The operators whose encoded weights Vela caches, and reuses for a layer with identical weights.
_OPERATORS_WITH_CACHED_WEIGHTS = {"CONV_2D", "DEPTHWISE_CONV_2D", "FULLY_CONNECTED"}
# Scales with a smaller relative difference may round to the same fixed-point multiplier, which for
# int16 has only 15 bits. Vela then treats them as equal.
_SCALE_TOLERANCE = 1e-4


@dataclass(frozen=True, eq=False)
class _CacheEntry:
    """The parameters of a layer that go into Vela's weight cache along with its weights.

    `zero_point` is that of the weights. `biases` has one integer for each output channel, or a
    single zero if the layer has no bias. `scales` is input scale * weight scale / output scale,
    either for each output channel or once for all.
    """

    zero_point: int
    biases: Array
    scales: Array

    def collides_with(self, other: _CacheEntry) -> bool:
        """Return whether Vela would miscompile one of two layers that have identical weights.

        It reuses the cached weights even if the zero points differ. It also reuses the cached
        biases whenever the scales are equal, even if the biases differ.
        """
        return self.zero_point != other.zero_point or (
            bool(np.any(self.biases != other.biases))
            and np.allclose(self.scales, other.scales, rtol=_SCALE_TOLERANCE, atol=0)
        )


def cpu_operators(
    graph: Graph, accelerator: str, *, folds: bool = False, saves_ram: bool = False
) -> list[int]:
    """Return the indices of the operators that must run on the CPU, not on the Ethos-U NPU.

    `folds` says that our compiler folds constants. With `saves_ram`, what `may_cost_ram` stays too.
    """
    constant_tensors = computed_from_constants(graph)
    folded = constant_tensors if folds else set()
    cpu_indices = {
        operator.origin.index
        for operator in graph.operators
        if not folded.isdisjoint((*operator.inputs, *operator.outputs))
        or not _is_tested(operator)
        or (saves_ram and may_cost_ram(operator))
        or _may_become_table(operator, constant_tensors)
        or _is_inexact_mul_on_npu(operator)
        or _is_inexact_resize(operator, u85="u85" in accelerator)
        or ("u85" not in accelerator and _resizes_batch(operator))
        or ("u85" in accelerator and _shifts_transposed_convolution(graph, operator))
        or _pads_an_output_for_a_layer(graph, operator)
        or _must_stay_on_cpu(operator, u85="u85" in accelerator)
    }
    npu_operators = (
        operator for operator in graph.operators if operator.origin.index not in cpu_indices
    )
    return sorted(
        cpu_indices.union(operator.origin.index for operator in _cache_collisions(npu_operators))
    )


def may_cost_ram(operator: Operator) -> bool:
    """Return whether the NPU may need more RAM for `operator` than our kernel does.

    It can keep copies of its input or its result, or of parts of them.
    """
    return operator.name == "RESIZE_BILINEAR" or _is_grouped(operator)


def _is_grouped(operator: Operator) -> bool:
    if operator.name != "CONV_2D":
        return False
    source, weights, *_ = operator.inputs
    return source.shape[-1] != weights.shape[-1]


def _cache_collisions(operators: Iterable[Operator]) -> Iterator[Operator]:
    """Yield the layers that must run on the CPU because of a bug in Vela's weight cache.

    Vela, Arm's compiler for the NPU, looks up encoded weights by their bytes. Two layers with
    identical weights can therefore both get the zero point or the biases of one of them. Of such
    layers, the first in `operators` stays on the NPU and the later ones are yielded.
    """
    on_npu: dict[tuple[bytes, int], list[_CacheEntry]] = {}
    for layer in (
        operator for operator in operators if operator.name in _OPERATORS_WITH_CACHED_WEIGHTS
    ):
        (source, weights, bias, *_) = (*layer.inputs, ABSENT)
        result = layer.outputs[0]
        if weights.data is None or not (source.affine and weights.affine and result.affine):
            continue
        entry = _CacheEntry(
            weights.affine.zero_point,
            np.zeros(1) if bias.data is None else bias.data.ravel(),
            weights.affine.scales.astype(np.float64) * source.affine.scale / result.affine.scale,
        )
        channels = weights.shape[-1 if layer.name == "DEPTHWISE_CONV_2D" else 0]
        earlier = on_npu.setdefault((weights.data.tobytes(), channels), [])
        if any(map(entry.collides_with, earlier)):
            yield layer
        else:
            earlier.append(entry)


def computed_from_constants(graph: Graph) -> set[Tensor]:
    """Return the tensors that our compiler may turn into constants, which the NPU cannot reach."""
    foldable_tensors = set[Tensor]()
    for operator in graph.operators:
        read = [x for x in operator.inputs if x is not ABSENT]
        if read and all(x in foldable_tensors or x.data is not None for x in read):
            foldable_tensors.update(operator.outputs)
    return foldable_tensors


def _must_stay_on_cpu(operator: Operator, *, u85: bool) -> bool:
    """Return whether this form of a tested operator is wrong on the NPU, or cannot be verified."""
    name = operator.name
    inputs = [x for x in operator.inputs if x is not ABSENT]
    types = {tensor.element_type for tensor in inputs}
    if (DType.INT16 in types and name in _CPU_ONLY_AS_INT16) or (u85 and name in _CPU_ONLY_ON_U85):
        return True
    if name in WEIGHTED and inputs[1].data is None:
        return True  # a U85 takes computed weights, but the interpreter does not
    if name in ("CONV_2D", "FULLY_CONNECTED"):
        depth = inputs[1].shape[-1]
        # Vela pads a grouped convolution on one side only.
        return has_narrow_sums(operator) or _is_grouped(operator) or depth > _MAX_DEPTH
    if name == "PRELU":  # wrong where the input is broadcast
        return inputs[0].shape != operator.outputs[0].shape
    if name == "BATCH_MATMUL":
        # With three batch axes, it is wrong where they are broadcast or the first is longer than 1.
        first_batch, other = (tensor.shape[:-2] for tensor in inputs)
        return max(len(first_batch), len(other)) > 2 and (
            first_batch != other or first_batch[0] > 1
        )
    # How a U55 divides at the edge is not documented.
    return name == "AVERAGE_POOL_2D" and not u85 and _is_padded(operator)


def has_narrow_sums(layer: Operator) -> bool:
    """Return whether `layer` computes int16 with sums of 32 bits, which keeps it on the CPU.

    TFLite's sums then wrap; for a U85 Vela also cuts the scales short.
    """
    types = {x.element_type for x in layer.inputs}
    return DType.INT16 in types and DType.INT64 not in types


def _shifts_transposed_convolution(graph: Graph, operator: Operator) -> bool:
    """Return whether `operator` puts a strided transposed convolution's result at other pixels.

    For a U85, Vela lets that layer write into the larger tensor, and forgets the offset.
    """
    if operator.name not in ("CONCATENATION", "PACK", "PAD", "PADV2"):
        return False
    if operator.inputs[0].shape[:-1] == operator.outputs[0].shape[:-1]:
        return False  # an offset in the channels is right
    for part in operator.inputs:
        writer = graph.writers.get(part)
        while writer and writer.name in ("EXPAND_DIMS", "RESHAPE", "SQUEEZE"):
            writer = graph.writers.get(writer.inputs[0])
        if writer is None or writer.name != "TRANSPOSE_CONV":
            continue
        if writer.option("stride_h") > 1 or writer.option("stride_w") > 1:
            return True
    return False


def _pads_an_output_for_a_layer(graph: Graph, operator: Operator) -> bool:
    """Return whether `operator` is a padding that gives both an output and a layer's input.

    Vela merges it into that layer, and nothing then writes the output.
    """
    return (
        operator.name in ("PAD", "PADV2")
        and operator.outputs[0] in graph.outputs
        and any(operator.outputs[0] in reader.inputs for reader in graph.operators)
    )


def _resizes_batch(operator: Operator) -> bool:
    """Return whether `operator` resizes several pictures, which Vela refuses for a U55 or U65."""
    return operator.name.startswith("RESIZE_") and operator.inputs[0].shape[0] > 1


def _is_inexact_resize(operator: Operator, *, u85: bool) -> bool:
    """Return whether `operator` is a resize whose results on the NPU can differ from TFLM's.

    A U85 finds positions as fractions, and TFLM as floats or with ten fraction bits. They agree if
    the picture grows by a power of two. The only exact bilinear resize of a U55 or U65 is a
    doubling with half-pixel centres.
    """
    is_nearest = operator.name == "RESIZE_NEAREST_NEIGHBOR"
    if not (operator.name == "RESIZE_BILINEAR" or (u85 and is_nearest)):
        return False
    is_aligned = bool(operator.option("align_corners"))
    is_centred = bool(operator.option("half_pixel_centers"))
    sides = list(zip(operator.inputs[0].shape[1:3], operator.outputs[0].shape[1:3], strict=True))
    if not u85:
        return not (is_centred and all(new == 2 * old and old > 1 for old, new in sides))
    factors = {(new - is_aligned) / max(old - is_aligned, 1) for old, new in sides}
    return (is_aligned and is_centred) or not factors.issubset(_RESIZE_FACTORS)


def _may_become_table(operator: Operator, constant_tensors: set[Tensor]) -> bool:
    """Return whether Vela could make a lookup table of `operator`, or fold it into one of ours.

    These are int8 products with one number. `tables` has replaced all but odd ones, such as those
    whose number is computed from constants.
    """
    if operator.name not in ("MUL", "PRELU") or operator.outputs[0].element_type is not DType.INT8:
        return False
    if operator.name == "MUL":
        numbers = (x for x in operator.inputs if x.nbytes == 1)
        return any(x.data is not None or x in constant_tensors for x in numbers)
    slopes = operator.inputs[1].data
    return slopes is not None and len(np.unique(slopes)) == 1


def _is_inexact_mul_on_npu(operator: Operator) -> bool:
    """Return whether `operator` is a MUL with a result that would be a step off on the NPU.

    Vela computes the multiplier in float32 (its `ElementwiseMulScale`), and TFLM in float64. That
    moves about one int16 result in 2,000. For int8 it seldom matters, so all products are tried.
    """
    if operator.name != "MUL":
        return False
    first, second, result = (tensor.affine for tensor in (*operator.inputs, *operator.outputs))
    if not (first and second and result):
        return False
    float32_ratio = np.float32(first.scale) * np.float32(second.scale) / np.float32(result.scale)
    try:
        vela, tflm = map(
            quantize_multiplier, (float(float32_ratio), ratio(first, result, second.scale))
        )
    except UnusableScale:
        return True  # our compiler then says what is wrong
    if operator.outputs[0].element_type is not DType.INT8:
        return vela != tflm
    int8_values = np.arange(-128, 128, dtype=np.int64)
    products = np.outer(int8_values - first.zero_point, int8_values - second.zero_point)
    on_npu, on_core = (requantize(products, *factor) + result.zero_point for factor in (vela, tflm))
    return not np.array_equal(on_npu.clip(-128, 127), on_core.clip(-128, 127))


def _is_tested(operator: Operator) -> bool:
    """Return whether Vela's handling of such an operator has been compared with the reference.

    Vela rewrites even the operators that it leaves on the core, so it must not see any others.
    """
    name = operator.name
    types = (x.element_type for x in operator.inputs if x.data is None)
    dtype = next(filter(None, types), DType.INT8)
    # `masking` disguises booleans, and the empty shape of a reshape to a scalar.
    if any(
        x.element_type is DType.BOOL or 0 in x.shape for x in (*operator.inputs, *operator.outputs)
    ):
        return False
    if dtype is DType.UINT8 and name in ("CONCATENATION", "RESHAPE"):
        # TensorFlow 1 lets these change the scale, which Vela refuses or rounds differently.
        return all(x.affine.equals(operator.outputs[0].affine) for x in operator.inputs if x.affine)
    if dtype is DType.UINT8 and name in _TESTED_AS_UINT8:
        return True
    return name in _TESTED_OPERATORS and name in COMMON_OPERATORS.get(dtype, ())


def _is_padded(pool: Operator) -> bool:
    input_shape = pool.inputs[0].shape
    output_shape = pool.outputs[0].shape
    return bool(
        (output_shape[1] - 1) * pool.option("stride_h") + pool.option("filter_height")
        > input_shape[1]
        or (output_shape[2] - 1) * pool.option("stride_w") + pool.option("filter_width")
        > input_shape[2]
    )
