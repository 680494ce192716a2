"""Defines the work of one GPU kernel. Tensors are known by their numbers."""

from __future__ import annotations

from dataclasses import dataclass, field

from tinymlaas.compiler.layers.steps import Step
from tinymlaas.workers.compilers.gpu.regions import IndexMap


@dataclass(frozen=True)
class Copy:
    """Puts elements of the tensor `source` into the tensor `target`."""

    source: int
    target: int
    index_map: IndexMap


@dataclass(eq=False)
class Group:
    """The work of one kernel.

    Attributes:
        size: The elements of each of its `results`.
        leader: Its first step, unless that is element-wise.
        followers: Its element-wise steps.
        copies: What it writes besides its steps' own outputs.
    """

    size: int
    leader: Step | None = None
    followers: list[Step] = field(default_factory=list)
    copies: list[Copy] = field(default_factory=list)

    @property
    def steps(self) -> list[Step]:
        """The leader, if there is one, and the followers."""
        return [self.leader, *self.followers] if self.leader else self.followers

    @property
    def results(self) -> list[int]:
        """The tensors of which a thread holds the same element; none of a leader with several."""
        return [step.outputs[0] for step in self.steps if len(step.outputs) == 1]

    @property
    def inputs(self) -> set[int]:
        """The tensors that the kernel reads from the memory or the constants."""
        return {number for step in self.steps for number in step.inputs} - set(self.results)

    @property
    def outputs(self) -> list[int]:
        """The tensors that the kernel computes or copies to, whether they are stored or not."""
        numbers = [number for step in self.steps for number in step.outputs]
        return [*numbers, *(copy.target for copy in self.copies)]
