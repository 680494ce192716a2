"""Builds a substitute for CMSIS-NN from our own kernels, on which a module's calls can run.

It tests the calls' parameters and the memory plan, and none of Arm's code. No module contains it.
"""

from __future__ import annotations

import re
from pathlib import Path

from tinymlaas.compiler.kernels.common.library import inline_library_files
from tinymlaas.workers.compilers.cmsis_nn.source.users_library import COMMON_KERNELS

_FOLDER = "stand_ins"
_DIMS = "const cmsis_nn_dims *"
_CONVOLUTION_DIMS = f"{_DIMS}input, {_DIMS}filter, {_DIMS}output"
# The C parameters of each kernel's `_get_buffer_size` function.
_SIZE_PARAMETERS = {
    "arm_avgpool_s8": "const int width, const int channels",
    "arm_convolve_wrapper_s8": f"const cmsis_nn_conv_params *params, {_CONVOLUTION_DIMS}",
    "arm_depthwise_conv_wrapper_s8": f"const cmsis_nn_dw_conv_params *params, {_CONVOLUTION_DIMS}",
    "arm_fully_connected_s8": f"{_DIMS}filter",
}
# The first pattern finds a kernel's `static`, which is removed so that a module can link to it.
# The second finds a kernel's signature, from which the header's declaration is made.
_STATIC_KERNEL = re.compile(r"^static (\w+ arm_\w+\()", re.MULTILINE)
_KERNEL_HEAD = re.compile(r"^(\w+ arm_\w+\([^)]*\)) \{", re.MULTILINE)
# Our kernels need no scratch. They overwrite it as Arm's may, so that an overlap spoils a result.
_IGNORE_SCRATCH = "(void)ctx;"
_SPOIL_SCRATCH = "memset(ctx->buf, 0x5A, (size_t)ctx->size);"


def write_stand_ins(out: Path) -> tuple[str, ...]:
    """Write the substitute, with its ``arm_nnfunctions.h``, below `out`; return its sources."""
    kernels, system_headers = inline_library_files(f"{name}.c" for name in COMMON_KERNELS)
    kernels = _STATIC_KERNEL.sub(r"\1", kernels).replace(_IGNORE_SCRATCH, _SPOIL_SCRATCH)
    includes = "".join(f"#include {header}\n" for header in ("<string.h>", *system_headers))
    size_functions = "".join(
        f"int32_t {kernel}_get_buffer_size({parameters}) {{\n  return 0;\n}}\n"
        for kernel, parameters in _SIZE_PARAMETERS.items()
    )
    source = includes + kernels + size_functions
    types, _ = inline_library_files(["arm_nn_types.h"])
    declarations = "".join(f"{head};\n" for head in _KERNEL_HEAD.findall(source))
    folder = out / _FOLDER
    folder.mkdir()
    (folder / "arm_nnfunctions.h").write_text(f"#include <stdint.h>\n{types}{declarations}")
    (folder / "kernels.c").write_text(source)
    return (f"{_FOLDER}/kernels.c",)
