"""Asks CMSIS-NN's own size functions, compiled and run on this machine, how large buffers are."""

from __future__ import annotations

import re
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.device import CapabilityClass, Mve
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.workers.compilers.source_trees.arm_tree import CmsisNnTree

_TIMEOUT = 120.0  # seconds, for gcc and for the program


@dataclass(frozen=True)
class ScratchBuffer:
    """A CMSIS-NN scratch buffer's `size` as a C expression, and the `structs` that it uses."""

    size: str
    structs: Sequence[str] = ()

    @property
    def needed_structs(self) -> list[str]:
        """The declarations of only those `structs` that `size` names."""
        words = set(re.findall(r"\w+", self.size))
        # A struct's name is the last word before its "=".
        return [struct for struct in self.structs if struct.partition(" =")[0].split()[-1] in words]


def size_function_suffix(target: CapabilityClass) -> str:
    """Return the suffix (``_mve``, ``_dsp`` or none) of CMSIS-NN's buffer size functions."""
    return "_mve" if target.mve is not Mve.NONE else "_dsp" if target.dsp else ""


def pad_for_helium(size: str) -> str:
    """Round the C expression for ``arm_convolve_s8``'s buffer size up to what Helium needs.

    The buffer is four rows of one input window each. Arm's function rounds a row to 4 bytes, but
    with Helium, Arm's vector extension, it needs 16. So the total is rounded to 4 × 16.
    """
    return f"({size} + 63) / 64 * 64"


def compute_sizes(buffers: Sequence[ScratchBuffer], tree: CmsisNnTree) -> list[int]:
    """Compute CMSIS-NN buffer sizes in bytes, by compiling and running Arm's size functions.

    Raises:
        ToolchainError: the tree's size functions do not compile or run here.
    """
    if not buffers:
        return []
    # One C block for each buffer defines its structs and prints its size.
    blocks = "".join(
        f'{{{"".join(buffer.structs)}printf("%ld\\n", (long)({buffer.size}));}}\n'
        for buffer in buffers
    )
    head = '#include <stdio.h>\n#include "arm_nnfunctions.h"\n'
    with tempfile.TemporaryDirectory(prefix="tinymlaas-sizes-") as folder:
        source = Path(folder, "sizes.c")
        program = Path(folder, "sizes")
        source.write_text(f"{head}int main(void) {{\n{blocks}return 0;\n}}\n", newline="\n")
        paths = [str(tree.root / path) for path in tree.required_sources(tree.functions_in(blocks))]
        flags = ["-w", "-ffunction-sections", "-Wl,--gc-sections", f"-I{tree.root / 'Include'}"]
        flags += ["-include", "stdint.h"]  # the headers of 4.1 lack it
        _run(["gcc", *flags, str(source), *paths, "-o", str(program)])
        return [int(line) for line in _run([str(program)]).split()]


def _run(command: list[str]) -> str:
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=_TIMEOUT, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ToolchainError(
            f"asking CMSIS-NN for its buffer sizes failed: {error}. Run 'tinymlaas doctor' to "
            "check the tools"
        ) from None
    if done.returncode:
        lines = done.stderr.strip().splitlines() or ["it printed nothing"]
        reason = next((line for line in lines if "error" in line or "undefined" in line), lines[0])
        raise ToolchainError(
            f"asking CMSIS-NN for its buffer sizes failed: {reason}. Run 'tinymlaas doctor' to "
            "check the tools"
        )
    return done.stdout
