"""Makes any kernel read its constants from scratch, into which they are unpacked first.

In flash they are packed in a Huffman code. The scratch begins with the unpacked constants. Behind
them is the kernel's own scratch, which until the kernel runs holds the decoder's lookup table. To
save RAM, a layer can be unpacked and computed in *slices* of a few output channels.

With `in_far_flash`, the packed constants stay in an AVR's flash, where an array has at most
`MAX_OBJECT_BYTES`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from math import prod

import numpy as np

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, body_of
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.convolution.small_cores import MAX_OBJECT_BYTES
from tinymlaas.compiler.kernels.packing.prefix_code import READ_AHEAD, Bytes, PrefixCode
from tinymlaas.compiler.layers import ConvLayer, DenseLayer, TransposeConvLayer

LIBRARY = "nn_unpack.h"
Divisible = ConvLayer | DenseLayer | TransposeConvLayer
Writer = Callable[[Divisible, str], KernelCode]
"""Returns the kernel of a layer as a function with this name."""


@dataclass(frozen=True, eq=False)
class UnpackingKernel:
    """A `kernel` whose constants are decoded into scratch, each at a multiple of
    `alignment` bytes.
    """

    kernel: KernelCode
    alignment: int

    @cached_property
    def movable(self) -> list[Constant]:
        """The kernel's constants that can move to scratch, since no helper or static names them."""
        body = self.kernel.body
        lines = body.statements.splitlines()
        pinning_source = body.helpers + "".join(line for line in lines if "static " in line)
        return [c for c in self.kernel.constants if c.name not in pinning_source]

    @cached_property
    def data(self) -> Bytes:
        """The decoded bytes of the kernel's constants, as they lie at the start of its scratch."""
        arrays = (c.data.astype(c.data.dtype.newbyteorder("<")).tobytes() for c in self.movable)
        padded = (array + bytes(-len(array) % self.alignment) for array in arrays)
        return np.frombuffer(b"".join(padded), np.uint8)

    def scratch_bytes(self, code: PrefixCode, extra_bytes: int = 0) -> int:
        """Return the scratch size for the decoded constants, the kernel's own use and
        `extra_bytes`.
        """
        return len(self.data) + max(code.table_bytes, self.own_scratch + extra_bytes)

    @property
    def own_scratch(self) -> int:
        """The aligned scratch bytes that the kernel needs apart from its decoded constants."""
        return round_up(self.kernel.scratch_bytes, self.alignment)

    def reading_from_scratch(self, first: str = "") -> KernelCode:
        """Return the kernel rewritten to read its constants from scratch, after the statement
        `first`.
        """
        lines = [first] if first else []
        offset = 0
        for c in self.movable:
            lines.append(f"const {c.ctype} *const {c.name} = (const void *)(scratch + {offset}u);")
            offset += round_up(c.data.nbytes, self.alignment)
        lines.append(f"scratch += {offset}u;")
        statements = "".join(f"  {line}\n" for line in lines) + self.kernel.body.statements
        return replace(
            self.kernel,
            body=replace(self.kernel.body, statements=statements),
            constants=tuple(c for c in self.kernel.constants if c not in self.movable),
        )

    def write_decode_call(self, function: str, source: str) -> str:
        """Return the C call that decodes `source` into scratch, with the Huffman code of
        `function`.
        """
        end = f"scratch + {len(self.data)}u"
        return f"nn_unpack({function}_code, {source}, scratch, {end}, {end})"


def unpack_all_kernel(
    unpacked: UnpackingKernel, code: PrefixCode, *, in_far_flash: bool
) -> KernelCode:
    """Return a kernel that decodes all its Huffman-packed constants into scratch before it runs."""
    name = unpacked.kernel.function
    kernel = unpacked.reading_from_scratch(f"{unpacked.write_decode_call(name, f'{name}_packed')};")
    stored = (
        Constant(f"{name}_code", code.to_bytes(), in_far_flash),
        _as_stream(f"{name}_packed", [code.pack(unpacked.data)], in_far_flash=in_far_flash),
    )
    return replace(
        kernel, constants=(*kernel.constants, *stored), scratch_bytes=unpacked.scratch_bytes(code)
    )


def output_channels_per_group(layer: Divisible) -> int:
    """Return the number of output channels in each of the layer's groups."""
    return len(layer.weights) // _count_channel_groups(layer)


def count_output_pixels(layer: Divisible) -> int:
    """Return the number of output pixels of a layer, times its number of channel groups."""
    pixels = layer.batch if isinstance(layer, DenseLayer) else prod(layer.output_shape[:3])
    return pixels * _count_channel_groups(layer)


def _count_channel_groups(layer: Divisible) -> int:
    return layer.input_shape[3] // layer.weights.shape[3] if isinstance(layer, ConvLayer) else 1


def slice_output_channels(layer: Divisible, first: int, count: int) -> Divisible:
    """Return a layer that computes only `count` output channels of each group, from `first` on.

    If there are fewer, the last channel is repeated.
    """
    channels = output_channels_per_group(layer)
    within = np.minimum(np.arange(first, first + count), channels - 1)
    rows = (np.arange(0, len(layer.weights), channels)[:, None] + within).ravel()
    q = layer.quant
    multipliers, shifts = (a[rows] if len(a) > 1 else a for a in (q.multipliers, q.shifts))
    quant = replace(q, multipliers=multipliers, shifts=shifts)
    part = replace(layer, weights=layer.weights[rows], bias=layer.bias[rows], quant=quant)
    if isinstance(part, DenseLayer):
        return part
    return replace(part, output_shape=(*part.output_shape[:3], len(rows)))


def unpack_in_slices_kernel(
    layer: Divisible,
    name: str,
    count: int,
    write: Writer,
    code: PrefixCode,
    alignment: int,
    *,
    in_far_flash: bool,
) -> KernelCode | None:
    """Return a kernel that decodes packed weights and computes `count` output channels at a time.

    None if the kernel of a part has constants that cannot be moved.

    `write` generates the kernel of one slice, `name` is the layer's C function, and each constant
    is decoded to a multiple of `alignment` bytes.
    """
    channels = output_channels_per_group(layer)
    pixels = count_output_pixels(layer)
    kernels_by_source: dict[
        str, UnpackingKernel
    ] = {}  # by their C: parts seldom differ in more than constants
    # Consecutive slices that share a kernel, each with its packed constants. A group becomes one C
    # array, whose size is limited if it is `in_far_flash`.
    groups: list[tuple[UnpackingKernel, list[Bytes]]] = []
    for first in range(0, channels, count):
        part = slice_output_channels(layer, first, count)
        unpacked = UnpackingKernel(write(part, f"{name}_part0"), alignment)
        if len(unpacked.movable) < len(unpacked.kernel.constants):
            return None
        text = unpacked.reading_from_scratch().source()
        packed = code.pack(unpacked.data)
        if text not in kernels_by_source:
            kernels_by_source[text] = UnpackingKernel(
                write(part, f"{name}_part{len(kernels_by_source)}"), alignment
            )
        continues_group = groups and groups[-1][0] is kernels_by_source[text]
        if not continues_group or (
            # The 4 leaves room for the bytes that the decoder reads ahead.
            in_far_flash and sum(map(len, (*groups[-1][1], packed))) > MAX_OBJECT_BYTES - 4
        ):
            groups.append((kernels_by_source[text], []))
        groups[-1][1].append(packed)
    kernels = [kind.reading_from_scratch() for kind in kernels_by_source.values()]
    body = body_of([*_write_slice_loops(name, groups, channels, pixels, count)])
    streams = (
        _as_stream(f"{name}_packed{n}", slices, in_far_flash=in_far_flash)
        for n, (_, slices) in enumerate(groups)
    )
    return KernelCode(
        name,
        replace(body, helpers="".join(f"{k.source('NN_SHARED')}\n" for k in kernels)),
        (Constant(f"{name}_code", code.to_bytes(), in_far_flash), *streams),
        scratch_bytes=max(
            # A slice's results are collected in scratch too.
            kind.scratch_bytes(code, pixels * count)
            for kind in kernels_by_source.values()
        ),
        includes=tuple(dict.fromkeys(header for k in kernels for header in k.includes)),
        snippets=tuple(snippet for k in kernels for snippet in k.snippets),
        alignment=max(k.alignment for k in kernels),
        library=tuple(dict.fromkeys(file_name for k in kernels for file_name in k.library)),
        tier=kernels[0].tier,
    )


def _write_slice_loops(
    name: str,
    groups: Sequence[tuple[UnpackingKernel, list[Bytes]]],
    channels: int,
    pixels: int,
    count: int,
) -> Iterator[str]:
    """Yield the C loops that compute each slice of channels in scratch and copy it to
    the output.
    """
    last_slice_case = (
        f"first + {count} > {channels} ? {channels % count}u : " if channels % count else ""
    )
    end = 0
    yield "const NN_FLASH uint8_t *from;"
    for number, (unpacked, streams) in enumerate(groups):
        start, end = end, end + count * len(streams)
        yield f"from = {name}_packed{number};"
        yield f"for (unsigned first = {start}; first < {end}u; first += {count}) {{"
        part_offset = len(unpacked.data) + unpacked.own_scratch
        yield f"  int8_t *const part = (int8_t *)scratch + {part_offset}u;"
        yield f"  from = {unpacked.write_decode_call(name, 'from')};"
        yield f"  {unpacked.kernel.function}(in, part, scratch);"
        yield f"  for (unsigned pixel = 0; pixel < {pixels}u; pixel++) {{"
        yield f"    memcpy(out + pixel * {channels}u + first, part + pixel * {count}u, {last_slice_case}{count}u);"  # noqa: E501
        yield "  }"
        yield "}"


def _as_stream(name: str, parts: Sequence[Bytes], *, in_far_flash: bool) -> Constant:
    """Join packed `parts` into one C array, with zeros for the decoder to read ahead into."""
    return Constant(name, np.concatenate([*parts, np.zeros(READ_AHEAD, np.uint8)]), in_far_flash)
