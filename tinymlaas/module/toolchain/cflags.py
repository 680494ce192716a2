"""Defines the C compiler flags for all sources, and the extra flags that plugins may add."""

from __future__ import annotations

import re
from collections.abc import Sequence

from tinymlaas.contract.compiler_names import ALIGNED_ONLY_FLAG
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.targets.cores import record_of

# Multiply and add may become one fused instruction if the core has it, which is faster and rounds
# once less. -std=c11 alone would forbid it.
BASE = (
    "-O2",
    "-g0",
    "-ffp-contract=fast",
    "-fno-math-errno",
    "-ffunction-sections",
    "-fdata-sections",
    "-fno-common",
    "-fno-unwind-tables",
    "-fno-asynchronous-unwind-tables",
    "-fno-stack-protector",
    # gcc 12's loop optimiser may address an array as 0 + offset. Later passes take that for a null
    # pointer, overlook the stores behind it, and drop the calls of the function.
    "-fno-delete-null-pointer-checks",
)
# For position-independent code.
INDEPENDENT = ("-fpie", "-fvisibility=hidden")
# For functions of our own in the place of a C library's.
OWN_LIBC = ("-fno-builtin", "-fno-tree-loop-distribute-patterns")
# For math functions whose roundings must not depend on a module's own flags.
EXACT_FLOATS = (
    *("-O2", "-fno-fast-math", "-fno-math-errno", "-ffp-contract=off"),
    *("-ffunction-sections", "-fdata-sections"),
)
LANGUAGE = {
    ".c": ("-std=c11",),
    ".S": (),
    ".cc": ("-std=c++17", "-fno-exceptions", "-fno-rtti", "-fno-threadsafe-statics"),
    ".cpp": ("-std=c++17", "-fno-exceptions", "-fno-rtti", "-fno-threadsafe-statics"),
}

_ALLOWED_FLAGS = (
    r"-O[0123s]",
    r"-D[A-Za-z_][A-Za-z0-9_]*(=[A-Za-z0-9_.+-]*)?",
    r"-W(no-)?[a-z-]+",
    r"-f(no-)?(strict-aliasing|math-errno|unroll-loops|wrapv|fast-math|finite-math-only|tree-vectorize"
    r"|tree-loop-distribute-patterns|asm|builtin|inline|signed-char|unsigned-char|ivopts|gcse"
    r"|schedule-insns2?|move-loop-invariants|associative-math|signed-zeros|trapping-math"
    r"|reciprocal-math)",
    r"-ffp-contract=(off|on|fast)",
    ALIGNED_ONLY_FLAG,
    r"--param=[a-z-]+=[0-9]+",
)
_ALLOWED_FLAG = re.compile("|".join(_ALLOWED_FLAGS))


def check_extra_flags(flags: Sequence[str]) -> tuple[str, ...]:
    """Validate the extra C flags that a model compiler requests against an allow-list.

    Raises:
        CompilerCrashed: a flag could reach outside the compiler's own sources.
    """
    wrong = [flag for flag in flags if not _ALLOWED_FLAG.fullmatch(flag)]
    if wrong:
        raise CompilerCrashed(f"compiled.json asks for forbidden compiler flags: {' '.join(wrong)}")
    return tuple(flags)


def machine_flags(target: CapabilityClass) -> tuple[str, ...]:
    """Return the flags that select the core of `target`; see `CoreRecord.machine_flags`."""
    return record_of(target.core).machine_flags(target)
