"""The vector units of the ESP32-S3 and the ESP32-P4, for the generators that serve both.

Those write the S3's assembly, which `p4` translates.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto

from tinymlaas.compiler.kernels.common.code import Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.pie import assembly, p4


class Unit(Enum):
    """A chip's vector unit. That of the P4 loads only aligned vectors."""

    S3 = auto()
    P4 = auto()

    @staticmethod
    def of(context: KernelContext) -> Unit:
        """Return the unit of the target."""
        return Unit.P4 if context.isa.p4_pie else Unit.S3

    def base_snippets(self, *, shifts: bool = False) -> tuple[Snippet, ...]:
        """Return the C that all its kernels need, and that for the `shifts` of 16-bit lanes."""
        if self is Unit.S3:
            return assembly.base_snippets()
        return (*p4.base_snippets(), *[p4.masks_snippet()] * shifts)

    def copy_snippet(self) -> Snippet:
        """Return the C of ``tk_pie_copy``, which copies runs of bytes into whole vectors."""
        return assembly.copy_snippet() if self is Unit.S3 else p4.copy_snippet()

    def write_statement(self, lines: Sequence[str], **registers: object) -> str:
        """Return the C that runs `lines`; see `assembly.write_statement`."""
        write = assembly.write_statement if self is Unit.S3 else p4.write_statement
        return write(lines, **registers)

    def repeat(self, count: str, body: Sequence[str], spare: str | None = None) -> list[str]:
        """Return an assembly loop around `body`; see `assembly.repeat`."""
        return assembly.repeat(count, body, spare) if self is Unit.S3 else p4.repeat(count, body)
