"""Finds the steps of a layer normalisation, and replaces them by one layer that goes row by row.

Formats have no such operator for int8, and our reader decomposes that of floats. The int8 layer
keeps each of their roundings. Its gain and offset stay layers of their own, whose kernels hold a
column's numbers in registers and so are faster. In the form that TensorFlow's converter writes for
Keras they are mixed with the other steps, and so belong to the layer.

For each row x, the pattern is (x − mean(x)) / √(mean((x − mean(x))²) + ε) × gain + offset.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from math import inf, prod

import numpy as np

from tinymlaas.compiler.layers import (
    AddLayer,
    ElementwiseLayer,
    Layer,
    LutLayer,
    MoveLayer,
    ReduceLayer,
    ReshapeLayer,
)
from tinymlaas.compiler.layers.constant_evaluation import as_elementwise_layer, evaluate_pair
from tinymlaas.compiler.layers.float32 import (
    UNBOUNDED,
    ActivationF32Layer,
    BinaryF32Layer,
    ReduceF32Layer,
)
from tinymlaas.compiler.layers.lookup_tables import EVERY_INT8
from tinymlaas.compiler.layers.normalisation import (
    KerasLayerNormLayer,
    LayerNormF32Layer,
    LayerNormLayer,
)
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.strides import merge
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

_Binary = ElementwiseLayer | BinaryF32Layer
# How an operand is broadcast: it has a number for each element, each row, or each column.
_ALL = "all"
_ROW = "row"
_COLUMN = "column"
_Found = tuple[Layer, int]
"""A layer normalisation, and the tensor that it reads."""


class _NoMatch(Exception):
    """The steps are no layer normalisation."""


def fuse_layer_norms(program: Program, is_faster: Callable[[Layer], bool]) -> Program:
    """Return `program` with one step for each layer normalisation whose new layer `is_faster`."""
    writers = {number: step for step in program.steps for number in step.outputs}
    reads = Counter(number for step in program.steps for number in step.inputs)
    reads.update(program.outputs)
    # Maps a step to the fused step that replaces it, or to None if it is dropped.
    replaced = dict[Step, Step | None]()
    for step in reversed(program.steps):  # so that a match takes its gain and offset along
        if step in replaced or not isinstance(step.layer, _Binary | AddLayer):
            continue
        matcher = _Matcher(program, writers)
        try:
            layer, source = matcher.match(step)
        except _NoMatch:
            continue
        reads_in_match = Counter(number for member in matcher.steps for number in member.inputs)
        intermediates = [member.outputs[0] for member in matcher.steps if member is not step]
        # The intermediate tensors vanish, so nothing outside the match may read them.
        if all(reads_in_match[number] == reads[number] for number in intermediates) and is_faster(
            layer
        ):
            first = min(matcher.steps, key=program.steps.index)
            has_same_origin = first.origin == step.origin
            origin = step.origin if has_same_origin else f"{first.origin} to {step.origin}"
            replaced |= dict.fromkeys(matcher.steps)
            replaced[step] = replace(step, layer=layer, inputs=(source,), origin=origin)
    steps = (replaced.get(step, step) for step in program.steps)
    return replace(program, steps=tuple(filter(None, steps))) if replaced else program


class _Matcher:
    """Follows a layer normalisation from its last step back to its input, and collects its `steps`.

    Its methods raise `_NoMatch` where a step is not the expected one.
    """

    def __init__(self, program: Program, writers: dict[int, Step]) -> None:
        self.steps = set[Step]()
        self._values = program.values
        self._writers = writers
        # The number of rows, and the elements of each; 0 until a step has shown them.
        self._rows = 0
        self._size = 0

    def match(self, last: Step) -> _Found:
        """Return the layer normalisation that ends in the step `last`."""
        self.steps.add(last)
        if isinstance(last.layer, BinaryF32Layer):
            layer, source = self._match_floats(last)
        elif _name_kind(last) == "mul":
            layer, source = self._match_int8(last)
        else:
            layer, source = self._match_keras_int8(last)
        numbers = [source, *(step.outputs[0] for step in self.steps)]
        if any(self._values[number].persistent for number in numbers):
            raise _NoMatch
        return layer, source

    def _match_int8(self, product: Step) -> _Found:
        """Match (x − mean) × factor, where the factor is a table of the row's variance."""
        centred, factor = self._split_by_rows(product, "mul")
        difference = self._find_writer(centred)
        x, mean = self._split_by_rows(difference, "sub")
        variance, factors = self._tabulate(factor)
        mean_step = self._find_row_sum(mean)
        variance_step = self._find_row_sum(variance)
        squared, squares = self._tabulate(variance_step.inputs[0], source_number=centred)
        if (mean_step.inputs[0], squared) != (x, centred):
            raise _NoMatch
        match mean_step.layer, difference.layer, variance_step.layer, product.layer:
            case (
                ReduceLayer(dtype=DType.INT8) as averaging,
                ElementwiseLayer() as centring,
                ReduceLayer(dtype=DType.INT8) as spreading,
                ElementwiseLayer() as scaling,
            ):
                if product.inputs[0] != centred:
                    scaling = replace(scaling, input_zero_points=scaling.input_zero_points[::-1])
                layer = LayerNormLayer(
                    rows=self._rows,
                    size=self._size,
                    mean=averaging,
                    difference=centring,
                    squares=squares,
                    variance=spreading,
                    factors=factors,
                    product=scaling,
                )
                return layer, x
        raise _NoMatch

    def _match_keras_int8(self, last: Step) -> _Found:
        """Match Keras' form: x × factor + (offset − mean × factor).

        Here factor = gain / √(variance + ε). The offset may be missing, and the minus sign may be
        part of a table of the mean.
        """
        if _name_kind(last) not in ("add", "sub"):
            raise _NoMatch
        scaled, shifted = last.inputs
        product = self._find_writer(scaled)
        if _name_kind(product) != "mul":
            raise _NoMatch
        x, factor = product.inputs
        outer_product = self._find_writer(factor)
        inverse, gains = self._split_constant(outer_product, "mul")
        self._rows = prod(self._values[inverse].shape)
        self._size = gains.size
        factor_layer = self._order_operands(outer_product, inverse, "mul", spans=(_ROW, _COLUMN))
        # The second term is mean × factor, perhaps with a step that brings in the offsets.
        mean_product = self._find_writer(shifted)
        shifting = offsets = None
        if _name_kind(mean_product) != "mul":
            step = mean_product
            constants = [n for n in step.inputs if self._values[n].data is not None]
            if len(constants) != 1:
                raise _NoMatch
            shifting = self._order_operands(step, constants[0], "add", "sub", spans=(_COLUMN, _ALL))
            offsets = np.ravel(np.asarray(self._values[constants[0]].data))
            # The comparison, as an index, selects the other one of the two inputs.
            mean_product = self._find_writer(step.inputs[step.inputs[0] == constants[0]])
        if factor not in mean_product.inputs:
            raise _NoMatch
        signed_mean = mean_product.inputs[mean_product.inputs[0] == factor]
        mean, signed_means = self._tabulate(signed_mean)
        # The variance must be the mean of the squared differences between x and its mean.
        variance, inverses = self._tabulate(inverse)
        mean_step = self._find_row_sum(mean)
        variance_step = self._find_row_sum(variance)
        squares = self._find_writer(variance_step.inputs[0])
        if mean_step.inputs[0] != x or self._split_by_rows(squares, "squared_difference") != (
            x,
            mean,
        ):
            raise _NoMatch
        match mean_step.layer, squares.layer, variance_step.layer:
            case (
                ReduceLayer(dtype=DType.INT8) as averaging,
                ElementwiseLayer() as squaring,
                ReduceLayer(dtype=DType.INT8) as spreading,
            ):
                layer = KerasLayerNormLayer(
                    rows=self._rows,
                    size=self._size,
                    mean=averaging,
                    squares=squaring,
                    variance=spreading,
                    inverses=inverses,
                    factor=factor_layer,
                    gains=gains,
                    product=self._order_operands(product, x, "mul"),
                    signed_means=signed_means,
                    mean_product=self._order_operands(
                        mean_product, signed_mean, "mul", spans=(_ROW, _ALL)
                    ),
                    shifting=shifting,
                    offsets=offsets,
                    total=self._order_operands(last, scaled, "add", "sub"),
                )
                return layer, x
        raise _NoMatch

    def _order_operands(
        self, step: Step, first: int, *kinds: str, spans: tuple[str, str] = (_ALL, _ALL)
    ) -> ElementwiseLayer:
        """Return the layer of an int8 `step` of one of the `kinds`, with `first` as first operand.

        `spans` say whether the operands have a number for each row, column or element.
        """
        if _name_kind(step) not in kinds or not isinstance(step.layer, AddLayer | ElementwiseLayer):
            raise _NoMatch
        layer = as_elementwise_layer(step.layer)
        if step.inputs[0] != first:
            if layer.kind == "sub":
                raise _NoMatch
            # A product has one factor. A sum has one for each input, and one for the output.
            order = (0,) if layer.kind == "mul" else (1, 0, 2)
            layer = replace(
                layer,
                strides=layer.strides[::-1],
                input_zero_points=layer.input_zero_points[::-1],
                multipliers=tuple(layer.multipliers[n] for n in order),
                shifts=tuple(layer.shifts[n] for n in order),
            )
        strides = {_ALL: (self._size, 1), _ROW: (1, 0), _COLUMN: (0, 1)}
        loops = merge((self._rows, self._size), *(strides[span] for span in spans))
        if set(layer.dtypes) != {DType.INT8} or merge(layer.shape, *layer.strides) != loops:
            raise _NoMatch
        return layer

    def _tabulate(self, number: int, source_number: int | None = None) -> tuple[int, Array]:
        """Return the int8 tensor of which `number` is a function, and that function as a table.

        The walk back through element-wise steps stops at tensor `source_number` at the latest.
        """
        table: Array = EVERY_INT8.astype(np.int8)
        while number != source_number and (step := self._writers.get(number)):
            computed = {n for n in step.inputs if self._values[n].data is None}
            if len(computed) != 1 or (step_table := self._tabulate_step(step)) is None:
                break
            self.steps.add(step)
            # The walk goes backwards, so this step's table is applied before those found so far.
            table = table[step_table.astype(np.int64) + 128]
            (number,) = computed
        return number, table

    def _tabulate_step(self, step: Step) -> Array | None:
        """Return the result of `step` for each int8 input; None if no table can express it."""
        layer = step.layer
        if any(self._values[n].dtype is not DType.INT8 for n in (*step.inputs, *step.outputs)):
            return None
        if isinstance(layer, LutLayer):
            return layer.table
        if isinstance(layer, ReshapeLayer):
            return EVERY_INT8
        operands = (self._values[number].data for number in step.inputs)
        arrays = [EVERY_INT8 if data is None else data.ravel() for data in operands]
        sizes = {self._values[n].nbytes for n in step.inputs if self._values[n].data is not None}
        if isinstance(layer, AddLayer | ElementwiseLayer) and sizes <= {1}:
            return evaluate_pair(layer, *arrays)
        return None

    def _match_floats(self, last: Step) -> _Found:
        """Match the module's formula in floats, from the outside in; gain and offset may lack."""
        step, offsets = self._take_columns(last, "add")
        step, gains = self._take_columns(step, "mul")
        divides = isinstance(step.layer, BinaryF32Layer) and step.layer.kind == "div"
        centred, factor = self._split_by_rows(step, "div" if divides else "mul")
        x, mean = self._split_by_rows(self._find_writer(centred), "sub")
        shifted = self._undo(factor, "sqrt") if divides else self._undo_inverse_root(factor)
        variance, epsilon = self._split_constant(self._find_writer(shifted), "add")
        squares = self._find_writer(self._find_row_sum(variance).inputs[0])
        if set(squares.inputs) != {centred} or _name_kind(squares) not in ("mul", "square"):
            raise _NoMatch
        self._check_float_mean(mean, x)
        if epsilon.size != 1 or not 0 < epsilon.item() < inf:
            raise _NoMatch
        if any(
            constant is not None and constant.size != self._size for constant in (gains, offsets)
        ):
            raise _NoMatch
        return LayerNormF32Layer(self._rows, self._size, epsilon.item(), gains, offsets), x

    def _take_columns(self, step: Step, kind: str) -> tuple[Step, Array | None]:
        """Return the step before `step` and its constant, if it has one number for each column."""
        constants = [
            position for position, n in enumerate(step.inputs) if self._values[n].data is not None
        ]
        if _name_kind(step) != kind or not constants:
            return step, None
        assert isinstance(step.layer, BinaryF32Layer)  # noqa: S101 - for the type checker
        _, strides = merge(step.layer.shape, *step.layer.strides)
        if strides[constants[0]] not in ((0, 1), (1,)) or not all(strides[1 - constants[0]]):
            raise _NoMatch
        computed, data = self._split_constant(step, kind)
        return self._find_writer(computed), data

    def _undo_inverse_root(self, number: int) -> int:
        """Return the tensor v if tensor `number` is rsqrt(v) or 1 / sqrt(v)."""
        step = self._find_writer(number)
        if _name_kind(step) == "rsqrt":
            return step.inputs[0]
        dividend = self._values[step.inputs[0]].data
        if _name_kind(step) != "div" or dividend is None or dividend.ravel().tolist() != [1]:
            raise _NoMatch
        return self._undo(step.inputs[1], "sqrt")

    def _check_float_mean(self, mean: int, x: int) -> None:
        """Accept a row's mean, or its first element plus the mean of the differences from that."""
        step = self._find_writer(mean)
        if _name_kind(step) != "add":
            if self._find_row_sum(mean).inputs[0] != x:
                raise _NoMatch
            return
        first, rest = step.inputs
        differences = self._find_writer(self._find_row_sum(rest).inputs[0])
        picking = self._find_writer(first)
        if self._split_by_rows(differences, "sub") != (x, first) or picking.inputs != (x,):
            raise _NoMatch
        if not isinstance(picking.layer, MoveLayer) or picking.layer.size != self._rows:
            raise _NoMatch
        region = picking.layer.regions[0]
        loops = merge(region.counts, region.source_strides, region.target_strides)
        if region.source_offset or loops != merge([self._rows], [self._size], [1]):
            raise _NoMatch

    def _undo(self, number: int, kind: str) -> int:
        """Return the tensor from which a step of this `kind` computes tensor `number`."""
        step = self._find_writer(number)
        if _name_kind(step) != kind:
            raise _NoMatch
        return step.inputs[0]

    def _split_constant(self, step: Step, kind: str) -> tuple[int, Array]:
        """Return the computed operand of a step of this `kind`, and its constant one, flattened."""
        if _name_kind(step) == kind:
            for computed, other in _both_orders(step.inputs):
                if (data := self._values[other].data) is not None:
                    return computed, data.ravel()
        raise _NoMatch

    def _split_by_rows(self, step: Step, kind: str) -> tuple[int, int]:
        """Return the whole operand of a step, and that with one number for each row."""
        if _name_kind(step) != kind or not isinstance(layer := step.layer, _Binary):
            raise _NoMatch
        for full, per_row in _both_orders((0, 1)) if kind == "mul" else [(0, 1)]:
            rows = prod(self._values[step.inputs[per_row]].shape)
            size = prod(layer.shape) // max(rows, 1)
            loops = merge(layer.shape, layer.strides[full], layer.strides[per_row])
            has_same_rows = (self._rows, self._size) in ((0, 0), (rows, size))
            if size > 1 and has_same_rows and loops == merge((rows, size), (size, 1), (1, 0)):
                self._rows = rows
                self._size = size
                return step.inputs[full], step.inputs[per_row]
        raise _NoMatch

    def _find_row_sum(self, number: int) -> Step:
        """Return the step that writes tensor `number`, which must reduce each row to one number."""
        step = self._find_writer(number)
        if not isinstance(layer := step.layer, ReduceLayer | ReduceF32Layer):
            raise _NoMatch
        if isinstance(layer, ReduceF32Layer) and (layer.in_order or not layer.mean):
            raise _NoMatch
        expected = ((layer.kept, self._rows, self._size), (layer.reduced, self._size, 1))
        for axes, count, stride in expected:
            if merge([n for n, _ in axes], [step for _, step in axes]) != merge([count], [stride]):
                raise _NoMatch
        return step

    def _find_writer(self, number: int) -> Step:
        """Return the step that writes tensor `number`, and add it to the match."""
        if (step := self._writers.get(number)) is None:
            raise _NoMatch
        self.steps.add(step)
        return step


def _name_kind(step: Step) -> str:
    """Return what an element-wise step computes; nothing if it is another, or bounds its floats."""
    layer = step.layer
    if isinstance(layer, BinaryF32Layer | ActivationF32Layer):
        return layer.kind if layer.bounds == UNBOUNDED else ""
    return layer.kind if isinstance(layer, AddLayer | ElementwiseLayer) else ""


def _both_orders(pair: tuple[int, ...]) -> Iterator[tuple[int, int]]:
    yield pair[0], pair[1]
    yield pair[1], pair[0]
