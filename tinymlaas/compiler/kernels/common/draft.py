"""Builds the parts that all kernels of layers with weights share: constants and requantisation.

A *folded* layer has its input's zero point added into the bias. It is *narrow* if its sums and
shifts allow the short requantisation. It *saturates* if its activation's bounds are those of int8.

`self.folded` is a `StandIn` in an updatable module: a placeholder that hides the trained values.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from tinymlaas.compiler.kernels.common.any_weights import (
    StandIn,
    add_general_fallback,
    fold_layer,
    pack_int8_constants,
)
from tinymlaas.compiler.kernels.common.code import Body, KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.geometry import Geometry
from tinymlaas.compiler.kernels.common.isa import Family, Isa
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.layers import Convolution, DenseLayer
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8_plain import pack_compact


@dataclass(frozen=True, eq=False)
class KernelBuilder:
    """A builder for the C `function` of an int8 layer with weights, for one
    instruction `family`.
    """

    function: str
    isa: Isa
    folded: FoldedLayer
    family: Family = Family.PLAIN
    gains_from_relu: bool = False  # see `requant.gains_from_relu`

    @staticmethod
    def from_layer(
        layer: Convolution | DenseLayer,
        function: str,
        context: KernelContext,
        g: Geometry | None = None,
    ) -> KernelBuilder:
        """Return a builder for `layer`. `g` is the geometry to compute, if not the layer's own."""
        folded = fold_layer(layer, context, g)
        gains_from_relu = requant.gains_from_relu(folded, context)
        return KernelBuilder(function, context.isa, folded, gains_from_relu=gains_from_relu)

    @property
    def updatable(self) -> bool:
        """Whether the kernel is for an updatable module."""
        return isinstance(self.folded, StandIn)

    def kernel(self, template: str, name: str, /, **values: object) -> Snippet:
        """Return a shared kernel that requantises as the layer needs it.

        Its template gets `int8`, which writes that expression, and the C parameters `bounds`.
        """
        folded = self.folded
        vectors = self.family is Family.MVE
        if not folded.narrow:
            name += "_wide"
        if not (folded.saturates or vectors):
            name += "_clamped"
        write_requantisation = partial(
            requant.vector_expression if vectors else requant.expression, folded
        )
        bounds = "" if folded.saturates else ", int32_t low, int32_t high"
        return render_shared(
            template, name, int8=write_requantisation, bounds=bounds, narrow=folded.narrow, **values
        )

    def operands(self, *, uniform: bool = False) -> str:
        """Return the C arguments that pass a layer's weights and requantisation parameters.

        If `uniform`, they include the one multiplier and shift that all channels share.
        """
        # A row of `params()` has a channel's bias, multiplier and shift.
        scale = ", {}, {}".format(*self.folded.params()[0, 1:]) if uniform else ""
        return f"{self.function}_weights, {self.function}_params{scale}"

    def ending(self, *output: str) -> str:
        """Return a kernel's last arguments: its `output`, the zero point and the bounds."""
        folded = self.folded
        if self.family is Family.MVE:
            return ", ".join((*output, f"{folded.output_zero}, {folded.low}, {folded.high}"))
        # Scalar kernels take the zero point first, and in a narrow layer as 2z + 1.
        return ", ".join((str(folded.zero), *output)) + (
            "" if folded.saturates else f", {folded.low}, {folded.high}"
        )

    def code(
        self, body: Body, kernels: Sequence[Snippet], layout: Mapping[str, object], **fields: Any
    ) -> KernelCode:
        """Return the layer's finished kernel; `layout` has the parameters of `pack_compact`."""
        name = self.function
        narrow = self.folded.narrow
        constants = pack_int8_constants(name, pack_compact, self.folded, **layout)
        if self.family is Family.MVE:
            helpers = requant.vector_snippets(narrow)
            fields["includes"] = requant.HELIUM
        else:
            dsp_helpers = dsp_snippets() if self.family is Family.DSP else ()
            helpers = (*dsp_helpers, *requant.snippets(narrow, self.isa))
        code = KernelCode(name, body, constants, snippets=(*helpers, *kernels), **fields)
        return add_general_fallback(code, self.folded)


def partial_vector_suffix(taps: int) -> str:
    """Return the kernel name suffix for `taps` weights that do not fill whole 16-byte vectors."""
    return "_short" if taps < 16 else "_ragged" if taps % 16 else ""
