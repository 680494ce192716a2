"""The kernel library ``arm``: the same calls as the portable one, but with Arm's own sources.

The scratch that a call needs comes from Arm's own size functions, in the variant for the target's
kind of core. They are compiled and run on this machine.
"""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from tinymlaas.compiler.kernels.common.cmsis_call import CmsisCall
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.tables.generic import CMSIS_CALLS
from tinymlaas.compiler.kernels.tables.specialised import specialise
from tinymlaas.compiler.layers import ConvLayer, Convolution, DenseLayer, Layer
from tinymlaas.contract.device import CapabilityClass, Mve
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.workers.compilers.cmsis_nn.arm_source_tree import ArmTree

_HEADER = '"arm_nnfunctions.h"'
_TIMEOUT = 120.0


# For each Arm kernel that may need scratch memory: the C expression for its size, using the structs
# that the call declares. `{}` is replaced by the suffix for the kind of core.
_OF_WINDOWS = "_get_buffer_size{}(&params, &input, &filter, &output)"
_SIZES = {
    "arm_avgpool_s8": "arm_avgpool_s8_get_buffer_size{}(output.w, output.c)",
    "arm_convolve_wrapper_s8": f"arm_convolve_wrapper_s8{_OF_WINDOWS}",
    "arm_depthwise_conv_wrapper_s8": f"arm_depthwise_conv_wrapper_s8{_OF_WINDOWS}",
    "arm_fully_connected_s8": "arm_fully_connected_s8_get_buffer_size{}(&filter)",
    "arm_fully_connected_per_channel_s8": "arm_fully_connected_s8_get_buffer_size{}(&filter)",
}


def from_tree(
    layers: Sequence[Layer], codes: Sequence[KernelCode], target: CapabilityClass, tree: ArmTree
) -> list[KernelCode]:
    """Return the `codes` of `layers` with Arm's kernels, and the scratch that these need.

    Raises:
        ToolchainError: the tree's size functions do not compile or run here.
        UsageError: the tree does not define a function that is needed.
    """
    suffix = "_mve" if target.mve is not Mve.NONE else "_dsp" if target.dsp else ""
    found = [_with_header(code) for code in codes]
    for number, layer in enumerate(layers):
        if isinstance(layer, Convolution) and not _takes_padding(layer, target):
            # We have no kernel for groups, but those go to Arm's general one, which takes any.
            found[number] = next(specialise(layer, target, codes[number].function), found[number])
    calls = {
        number: CMSIS_CALLS[type(layers[number])](layers[number], code.function)
        for number, code in enumerate(found)
        if _SIZES.keys() & code.external
    }
    for number, size in zip(calls, _sizes([*calls.values()], suffix, tree), strict=True):
        if size:
            found[number] = _with_header(_with_buffer(layers[number], calls[number], size, tree))
    return found


def _takes_padding(layer: Convolution, target: CapabilityClass) -> bool:
    """Return whether Arm's kernels are right for a padding, which may be ONNX's or a fused PAD's.

    Their wrappers choose shortcuts that rely on TFLite's: at most half a window on each side. With
    vectors, arm_convolve_1_x_n_s8.c (99f736a) is only sure for a row without padding that is read
    to its end, or for SAME with a stride of 1.
    """
    reach = [(layer.weights.shape[1 + axis] - 1) * layer.dilation[axis] + 1 for axis in (0, 1)]
    if any(pad > reach[side % 2] // 2 for side, pad in enumerate(layer.padding)):
        return False
    total = (layer.output_shape[2] - 1) * layer.stride[1] + reach[1] - layer.input_shape[2]
    row = isinstance(layer, ConvLayer) and layer.input_shape[1] == reach[0] == 1 < reach[1]
    usual = total == 0 or (layer.stride[1] == 1 and total == reach[1] - 1)
    return not row or target.mve is Mve.NONE or (usual and layer.padding[1] == total // 2)


def _with_header(code: KernelCode) -> KernelCode:
    """Return `code` with Arm's header in place of our own file of the same function."""
    called = tuple(Path(name).stem for name in code.library if name.startswith("arm_"))
    return replace(code, library=(), includes=(_HEADER,), external=called) if called else code


def _with_buffer(layer: Layer, call: CmsisCall, size: int, tree: ArmTree) -> KernelCode:
    """Return the call with `size` bytes of scratch, or with constant sums in its place.

    On cores with vectors a dense layer takes the sum of each row of weights: plain before
    CMSIS-NN 7, since then times the input's offset and with the bias.
    """
    if not isinstance(layer, DenseLayer):
        return replace(call.code(size=size), scratch_bytes=size)
    rows = layer.weights.sum(axis=1, dtype="int32")
    if tree.sums_include_bias:
        rows = layer.bias - layer.quant.input_zero_point * rows
    call = replace(call, arrays=call.arrays | {"sums": rows})
    return call.code(f"(void *){call.function}_sums", size)


def _sizes(calls: Sequence[CmsisCall], suffix: str, tree: ArmTree) -> list[int]:
    """Return each call's bytes of scratch, by a program with only its structs."""
    if not calls:
        return []
    expressions = [_SIZES[call.kernel].format(suffix) for call in calls]
    blocks = [
        f'{{{call.params}{"".join(call.dims)}printf("%ld\\n", (long){size});}}\n'
        for call, size in zip(calls, expressions, strict=True)
    ]
    head = f"#include <stdint.h>\n#include <stdio.h>\n#include {_HEADER}\n"  # 4.1 lacks the first
    text = f"{head}int main(void) {{\n{''.join(blocks)}return 0;\n}}\n"
    names = tuple(dict.fromkeys(expression.partition("(")[0] for expression in expressions))
    with tempfile.TemporaryDirectory(prefix="tinymlaas-sizes-") as folder:
        source, program = Path(folder, "sizes.c"), Path(folder, "sizes")
        source.write_text(text)
        paths = [str(tree.root / path) for path in tree.sources(names)]
        flags = ["-w", "-ffunction-sections", "-Wl,--gc-sections", f"-I{tree.root / 'Include'}"]
        _run(["gcc", *flags, str(source), *paths, "-o", str(program)])
        return [int(line) for line in _run([str(program)]).split()]


def _run(command: list[str]) -> str:
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=_TIMEOUT, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ToolchainError(f"asking CMSIS-NN for its buffer sizes failed: {error}") from None
    if done.returncode:
        lines = done.stderr.strip().splitlines() or ["it printed nothing"]
        why = next((line for line in lines if "error" in line or "undefined" in line), lines[0])
        raise ToolchainError(f"asking CMSIS-NN for its buffer sizes failed: {why}")
    return done.stdout


def copy_tree(tree: ArmTree, names: Sequence[str], out: Path) -> tuple[str, ...]:
    """Copy the sources of functions `names` and all headers to `out`; return the sources' paths."""
    sources = tree.sources(names)
    for path in (*sources, *tree.headers()):
        target = out / "cmsis_nn" / path
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes((tree.root / path).read_bytes())
    return tuple(f"cmsis_nn/{path}" for path in sources)
