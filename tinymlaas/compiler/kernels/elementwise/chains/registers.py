"""Gives vector registers to straight-line assembly that was written with any number of them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from tinymlaas.compiler.kernels.elementwise.chains.formula import UnsuitedChain


@dataclass(frozen=True)
class Operation:
    """An instruction whose `text` has ``{0}``, ``{1}`` … for the registers `writes` + `reads`.

    Attributes:
        unit: The unit of the core that executes it, for scheduling.
        delay: The cycles that the next instruction would wait for its result.
        early: Whether it must not write a register that it reads.

    An instruction that changes a register lists it among those that it reads.
    """

    text: str
    writes: tuple[int, ...] = ()
    reads: tuple[int, ...] = ()
    unit: str = ""
    delay: int = 0
    early: bool = False

    def __str__(self) -> str:
        """Return the line of assembly."""
        return self.text.format(*(f"q{number}" for number in (*self.writes, *self.reads)))


def allocate_registers(operations: Sequence[Operation], registers: range) -> list[Operation]:
    """Return `operations` with the numbers of real `registers`, by a linear scan.

    Raises:
        UnsuitedChain: they are too few.
    """
    last_use = {n: index for index, x in enumerate(operations) for n in (*x.writes, *x.reads)}
    free = list(registers)
    register_of: dict[int, int] = {}

    def release(numbers: Sequence[int], index: int) -> None:
        ended = (n for n in dict.fromkeys(numbers) if last_use[n] == index and n in register_of)
        free.extend([register_of.pop(number) for number in ended])

    allocated = []
    for index, operation in enumerate(operations):
        reads = tuple(register_of[number] for number in operation.reads)
        if not operation.early:
            release([n for n in operation.reads if n not in operation.writes], index)
        for number in operation.writes:
            if number not in register_of and not free:
                raise UnsuitedChain("it needs too many vector registers")
            register_of[number] = register_of[number] if number in register_of else free.pop()
        writes = tuple(register_of[number] for number in operation.writes)
        allocated.append(replace(operation, writes=writes, reads=reads))
        release((*operation.reads, *operation.writes), index)
    return allocated
