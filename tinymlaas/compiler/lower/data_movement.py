"""Operators that only move data: RESHAPE, SLICE, SPLIT, PAD, TRANSPOSE, CONCATENATION and so on.

Most become a `MoveLayer` of strided copies. Each copy is a `Region(input, counts, source strides,
target strides, source offset, target offset)`, counted in elements.
"""

from __future__ import annotations

from math import prod
from operator import mul

from tinymlaas.compiler.layers import MoveLayer, Region, ReshapeLayer
from tinymlaas.compiler.lower.context import Context, OperatorOptions
from tinymlaas.compiler.lower.tensor_checks import (
    CannotLower,
    normalise_axis,
    require_affine,
    require_type,
)
from tinymlaas.compiler.strides import Shape, contiguous, permute_axes, slice_layout
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Tensor

_QUANTISED_TYPES = (DType.INT8, DType.UINT8, DType.INT16)


def common_itemsize(first: Tensor, *other_tensors: Tensor) -> int:
    """Return the element size of tensors that must be of one type and quantisation."""
    for tensor in (first, *other_tensors):
        if tensor.element_type is None or tensor.element_type != first.element_type:
            raise CannotLower(
                f"its tensors are {first.type_name} and {tensor.type_name}, not of one type"
            )
        quantised = tensor.element_type in _QUANTISED_TYPES and tensor.affine is not None
        if quantised and not require_affine(first, tensor.element_type).equals(
            require_affine(tensor, tensor.element_type)
        ):
            raise CannotLower("its tensors must have the same quantisation")
    return require_type(first, *DType).itemsize


def reshape(context: Context) -> None:
    """Lower RESHAPE, SQUEEZE and EXPAND_DIMS: only the output's static shape matters."""
    context.check_arity((1, 2))
    source = context.input()
    target = context.output()
    context.check_shapes(prod(source.shape) == prod(target.shape))
    context.add(ReshapeLayer(prod(source.shape) * common_itemsize(source, target)))


def add_copy(
    context: Context, counts: Shape, strides: Shape, start: int = 0, data: int = 0, output: int = 0
) -> None:
    """Add a step that copies a strided part of an input of the operator to an output.

    `data` and `output` are their positions. Loops of `counts` and `strides` read the part from
    element `start` on.
    """
    operator = context.operator
    target = context.output(output)
    itemsize = common_itemsize(context.input(data), target)
    if prod(counts) != prod(target.shape):
        raise CannotLower(f"a part of shape {counts} does not match output shape {target.shape}")
    region = Region(0, counts, strides, contiguous(counts), start)
    layer = MoveLayer(prod(counts), itemsize, (region,))
    context.add(layer, [operator.inputs[data]], [operator.outputs[output]])


def slice_(context: Context) -> None:
    """Lower SLICE with constant begin and size."""
    context.check_arity(3)
    shape = context.input().shape
    begin = context.const_ints(1, "begin")
    size = context.const_ints(2, "size")
    if len(begin) != len(shape) or len(size) != len(shape):
        raise CannotLower(f"begin {begin} and size {size} do not match {len(shape)} dimensions")
    counts = tuple(n - b if s == -1 else s for n, b, s in zip(shape, begin, size, strict=True))
    if any(b < 0 or c < 0 or b + c > n for n, b, c in zip(shape, begin, counts, strict=True)):
        raise CannotLower(f"begin {begin} and size {size} reach beyond shape {shape}")
    add_copy(
        context, *slice_layout(shape, [range(b, b + c) for b, c in zip(begin, counts, strict=True)])
    )


def strided_slice(context: Context) -> None:
    """Lower STRIDED_SLICE with constant bounds, without ellipsis and new axes."""
    context.check_arity(4)
    options = context.options
    if options.ellipsis_mask or options.new_axis_mask:
        raise CannotLower("an ellipsis or a new axis is not supported")
    shape = context.input().shape
    bounds = [context.const_ints(i, role) for i, role in ((1, "begin"), (2, "end"), (3, "strides"))]
    if any(len(bound) != len(shape) for bound in bounds):
        raise CannotLower(f"its bounds have {len(bounds[0])} dimensions, its input {len(shape)}")
    ranges = [
        _slice_range(options, n, *size_and_bounds)
        for n, size_and_bounds in enumerate(zip(shape, *bounds, strict=True))
    ]
    add_copy(context, *slice_layout(shape, ranges))


def _slice_range(
    options: OperatorOptions, axis: int, size: int, begin: int, end: int, step: int
) -> range:
    """Return the indices that STRIDED_SLICE selects along one axis, with Python's slice rules."""
    bit = 1 << axis
    if step == 0:
        raise CannotLower("a stride is 0, but a slice must advance along each axis")
    first = None if options.begin_mask & bit else begin
    start = range(size)[first::step].start
    if options.shrink_axis_mask & bit:
        if not 0 <= start < size or step < 0:
            raise CannotLower(f"index {begin} with stride {step} selects no element of {size}")
        return range(start, start + 1)
    # With the option `offset`, the end is counted from the start.
    end += start if options.offset else 0
    return range(size)[first : None if options.end_mask & bit else end : step]


def transpose(context: Context) -> None:
    """Lower TRANSPOSE with a constant permutation."""
    context.check_arity(2)
    shape = context.input().shape
    order = tuple(normalise_axis(axis, len(shape)) for axis in context.const_ints(1, "permutation"))
    if sorted(order) != list(range(len(shape))):
        raise CannotLower(f"permutation {order} of {len(shape)} dimensions is invalid")
    context.check_shapes(permute_axes(shape, order) == context.output().shape)
    add_copy(context, permute_axes(shape, order), permute_axes(contiguous(shape), order))


def reverse(context: Context) -> None:
    """Lower REVERSE_V2 with constant axes."""
    context.check_arity(2)
    shape = context.input().shape
    axes = {normalise_axis(axis, len(shape)) for axis in context.const_ints(1, "axes")}
    ranges = [range(n)[:: -1 if axis in axes else 1] for axis, n in enumerate(shape)]
    add_copy(context, *slice_layout(shape, ranges))


def tile(context: Context) -> None:
    """Lower TILE with constant multiples: an axis is read as often as it is repeated."""
    context.check_arity(2)
    shape = context.input().shape
    pairs = list(zip(context.const_ints(1, "multiples"), shape, strict=True))
    context.check_shapes(tuple(map(prod, pairs)) == context.output().shape)
    counts = tuple(count for pair in pairs for count in pair)
    add_copy(
        context,
        counts,
        tuple(loop_stride for stride in contiguous(shape) for loop_stride in (0, stride)),
    )


def pad(context: Context) -> None:
    """Lower PAD (with the zero point) and PADV2 (with a constant)."""
    context.check_arity(3 if context.operator.name == "PADV2" else 2)
    itemsize = common_itemsize(context.input(), context.output())
    input_shape = context.input().shape
    output_shape = context.output().shape
    paddings = context.const_ints(1, "paddings")
    # The paddings alternate: before and after, for each axis.
    if len(paddings) != 2 * len(input_shape) or min(paddings, default=0) < 0:
        raise CannotLower(
            f"paddings {list(paddings)} for {len(input_shape)} dimensions are invalid"
        )
    context.check_shapes(
        tuple(map(sum, zip(paddings[::2], input_shape, paddings[1::2], strict=True)))
        == output_shape
    )
    offset = sum(map(mul, contiguous(output_shape), paddings[::2]))
    region = Region(0, input_shape, contiguous(input_shape), contiguous(output_shape), 0, offset)
    fill = _pad_value(context, itemsize) if any(paddings) else None
    context.add(MoveLayer(prod(output_shape), itemsize, (region,), fill))


def _pad_value(context: Context, itemsize: int) -> int:
    """Return the padding element as an unsigned number of `itemsize` bytes."""
    target = context.output()
    if context.operator.name == "PADV2":
        data = context.constant(2, "padding value")
        if data.size != 1 or context.input(2).element_type != target.element_type:
            raise CannotLower("its padding value must be one element of the output's type")
        return int.from_bytes(data.tobytes(), "little")
    value = (
        target.affine.zero_point if target.affine and target.element_type in _QUANTISED_TYPES else 0
    )
    return value % (1 << (8 * itemsize))


def concatenation(context: Context) -> None:
    """Lower CONCATENATION."""
    options = context.options
    if options.fused_activation_function:
        raise CannotLower("a fused activation is not supported")
    target = context.output()
    if not context.operator.inputs:
        raise CannotLower("it has no inputs")
    axis = normalise_axis(options.axis, len(target.shape))
    _concat(context, [context.input(i).shape for i in range(len(context.operator.inputs))], axis)


def pack(context: Context) -> None:
    """Lower PACK: a concatenation along a new axis."""
    target = context.output()
    options = context.options
    context.check_arity(options.values_count)
    axis = normalise_axis(options.axis, len(target.shape))
    shapes = [context.input(i).shape for i in range(len(context.operator.inputs))]
    if any((*s[:axis], len(shapes), *s[axis:]) != target.shape for s in shapes):
        raise CannotLower(f"input shapes {shapes} do not match output shape {target.shape}")
    _concat(context, [(*s[:axis], 1, *s[axis:]) for s in shapes], axis)


def _concat(context: Context, shapes: list[Shape], axis: int) -> None:
    target = context.output()
    itemsize = common_itemsize(target, *map(context.input, range(len(shapes))))
    context.add(concat_layer(shapes, axis, target.shape, itemsize), context.operator.inputs)


def concat_layer(shapes: list[Shape], axis: int, output_shape: Shape, itemsize: int) -> MoveLayer:
    """Return the layer that concatenates inputs of `shapes` along `axis` into `output_shape`."""
    strides = contiguous(output_shape)
    regions: list[Region] = []
    start = 0
    for number, shape in enumerate(shapes):
        other = (*shape[:axis], output_shape[axis], *shape[axis + 1 :])
        if len(shape) != len(output_shape) or other != output_shape:
            raise CannotLower(f"an input of shape {shape} does not fit into {output_shape}")
        regions.append(Region(number, shape, contiguous(shape), strides, 0, start * strides[axis]))
        start += shape[axis]
    if start != output_shape[axis]:
        raise CannotLower(
            f"its inputs fill {start} of {output_shape[axis]} elements along axis {axis}"
        )
    return MoveLayer(prod(output_shape), itemsize, tuple(regions))


def split(context: Context) -> None:
    """Lower SPLIT, whose first input is the axis, into copies of equal parts."""
    options = context.options
    context.check_arity(2, options.num_splits)
    tensor = context.input(1)
    axis = normalise_axis(context.constant_integer(0, "axis"), len(tensor.shape))
    size, rest = divmod(tensor.shape[axis], options.num_splits)
    if rest:
        raise CannotLower(
            f"{tensor.shape[axis]} elements do not make {options.num_splits} equal parts"
        )
    _add_split_copies(context, axis, [size] * options.num_splits, data=1)


def split_v(context: Context) -> None:
    """Lower SPLIT_V: parts of given sizes, one of which may be −1 for the rest."""
    tensor = context.input()
    sizes = list(context.const_ints(1, "sizes"))
    context.check_arity(3, len(sizes))
    axis = normalise_axis(context.constant_integer(2, "axis"), len(tensor.shape))
    if sizes.count(-1) == 1:
        # The sum includes the -1 itself, which the last term takes out again.
        sizes[sizes.index(-1)] = tensor.shape[axis] - sum(sizes) - 1
    if min(sizes) < 0 or sum(sizes) != tensor.shape[axis]:
        raise CannotLower(f"parts of {sizes} do not add up to {tensor.shape[axis]}")
    _add_split_copies(context, axis, sizes)


def unpack(context: Context) -> None:
    """Lower UNPACK: each index of one axis becomes a tensor."""
    tensor = context.input()
    options = context.options
    axis = normalise_axis(options.axis, len(tensor.shape))
    if options.num != tensor.shape[axis]:
        raise CannotLower(
            f"{tensor.shape[axis]} elements are not {options.num} tensors: the unpacked axis "
            "must have one element for each output"
        )
    context.check_arity(1, options.num)
    _add_split_copies(context, axis, [1] * tensor.shape[axis])


def _add_split_copies(context: Context, axis: int, sizes: list[int], data: int = 0) -> None:
    shape = context.input(data).shape
    strides = contiguous(shape)
    for number, size in enumerate(sizes):
        counts = (*shape[:axis], size, *shape[axis + 1 :])
        add_copy(context, counts, strides, sum(sizes[:number]) * strides[axis], data, number)
