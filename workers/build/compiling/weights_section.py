"""Puts a module's weights into the linker section that ``--weights-section`` names."""

from __future__ import annotations

from tinymlaas.contract.compiler_names import WITH_CODE_MARK, WITH_CODE_SECTION
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of
from tinymlaas.workers.compilers.interface import CompilerOutput

_FAMILIES = (CoreFamily.CORTEX_M, CoreFamily.RV32, CoreFamily.XTENSA)
_HEADERS = ("_weights.h", "_npu_constants.h")  # how the names of the headers with weights end
_PLACED_DEFINITION = b"\nTINYMLAAS_WEIGHTS static const "
_PLACEMENT = """\
/* Have the linker put this section into memory that the processor can read directly.
   For a compiler without GNU attributes, define TINYMLAAS_WEIGHTS as its own placement. */
#ifndef TINYMLAAS_WEIGHTS
#if defined(__GNUC__) && defined(__ELF__)
#define TINYMLAAS_WEIGHTS __attribute__((section("{section}")))
#else
#define TINYMLAAS_WEIGHTS
#endif
#endif
"""
# By this section, the link for the board counts these arrays as the chip's own flash.
_WITH_CODE = f"""\
#if defined(__GNUC__) && defined(__ELF__)
#define TINYMLAAS_WITH_CODE __attribute__((section("{WITH_CODE_SECTION}")))
#else
#define TINYMLAAS_WITH_CODE
#endif
"""


def place_weights(output: CompilerOutput, task: CompileTask) -> CompilerOutput:
    """Return a compiler's `output` with the arrays of its weights' headers in the task's section.

    Raises:
        UnsupportedModel: the core has no such sections, or no such header defines the weights.
    """
    section = task.build_options().get("weights_section")
    compiled = output.compiled
    if section is None:
        return output
    if family_of(task.target.core) not in _FAMILIES:
        raise UnsupportedModel(
            "--weights-section is for Cortex-M, RV32 and Xtensa microcontrollers: leave it out"
        )
    head = _PLACEMENT.format(section=section).encode()
    placed = {
        path: (head + _keep_with_code(text)).replace(b"\nstatic const ", _PLACED_DEFINITION)
        for path, text in output.files.items()
        if path.endswith(_HEADERS)
    }
    moved = any(_PLACED_DEFINITION in text for text in placed.values())
    if not placed or (compiled.weight_bytes and not moved):
        raise UnsupportedModel(
            "this compiler cannot place its weights in a linker section: --weights-section needs "
            "another compiler"
        )
    notes = (*compiled.notes, f"have your linker put the section {section} into flash")
    return CompilerOutput(compiled.model_copy(update={"notes": notes}), {**output.files, **placed})


def _keep_with_code(header: bytes) -> bytes:
    """Give the arrays that the compiler has marked to stay with the code their own section.
    Their lines do not begin with ``static const``, so `place_weights` does not move them.
    """
    mark = WITH_CODE_MARK.encode()
    if mark not in header:
        return header
    return _WITH_CODE.encode() + header.replace(mark, b"TINYMLAAS_WITH_CODE ")
