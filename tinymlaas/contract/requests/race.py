"""Defines how candidates are compared: the weight of each objective, and limits for the winner.

A *candidate* is one build of a job's model, with one compiler and one set of options. Their
comparison is called the *race*.
"""

from __future__ import annotations

from typing import Annotated, Protocol

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.models.evaluation import MetricLimits
from tinymlaas.contract.requests.objective import Objective

NEAR = 0.02
"""Candidates within this share of the best are as good as it; the smaller one is taken."""

_FIGURE_BY_OBJECTIVE = {
    Objective.LATENCY: "instructions",
    Objective.FLASH: "flash_bytes",
    Objective.RAM: "ram_bytes",
}


class CandidateFigures(Protocol):
    """The speed and size of a candidate build; each is None if it is unknown."""

    @property
    def instructions(self) -> int | None:
        """The number of instructions that one inference executes."""
        ...

    @property
    def flash_bytes(self) -> int | None:
        """The bytes of flash that the module's code and constants take."""
        ...

    @property
    def ram_bytes(self) -> int | None:
        """The bytes of RAM that the module's arena, static data and stack take."""
        ...


def objective_value(candidate: CandidateFigures, objective: Objective) -> int | None:
    """Return the figure of a candidate that `objective` minimises: instructions, flash or RAM."""
    number: int | None = getattr(candidate, _FIGURE_BY_OBJECTIVE[objective])
    return number


Weight = Annotated[float, Field(gt=0, le=1000, allow_inf_nan=False)]
Bytes = Annotated[int, Field(ge=0, le=1 << 40)]
Share = Annotated[float, Field(ge=0, le=1, allow_inf_nan=False)]


class Limits(Model):
    """The limits for a module; None is no limit.

    `error` is the largest difference from the given model, as a share of the output's range,
    including that of quantisation. `accuracy` is the least share of labelled samples that must be
    classified correctly. An unknown number fails its limit.

    `loss` is the most accuracy that may be lost against the given model, as a share. With it the
    model is compressed if no other module meets the limits.

    `metrics` limit single figures of the evaluation, such as the recall of one class. Without
    `loss` or `accept_loss`, a candidate that quantising has damaged cannot win.

    `seconds` is the longest time of an inference on the board.
    """

    # The most flash.
    flash_bytes: Bytes | None = None
    # The most RAM.
    ram_bytes: Bytes | None = None
    # The most instructions of one inference.
    instructions: Annotated[int, Field(ge=0, le=1 << 60)] | None = None
    # The largest difference from the given model, as a share of the output's range.
    error: Annotated[float, Field(ge=0, allow_inf_nan=False)] | None = None
    # The least share of labelled samples that are classified correctly.
    accuracy: Share | None = None
    # The most accuracy that compressing may lose, as a share.
    loss: Share | None = omittable(None)
    # Limits on single figures, such as the recall of one class.
    metrics: MetricLimits | None = omittable(None)
    # Whether a candidate that quantising has damaged may win.
    accept_loss: bool = omittable(False)
    # The longest time of an inference on the board.
    seconds: Annotated[float, Field(gt=0, le=4e9, allow_inf_nan=False)] | None = omittable(None)


class Race(Model):
    """The rules for choosing among a job's candidate builds: objective weights and limits.

    The cost of a candidate is the weighted geometric mean of its figures, each divided by the
    minimum over all eligible candidates. Without `weights`, only the job's objective counts.
    """

    weights: Annotated[dict[Objective, Weight], Field(max_length=3)] = {}
    limits: Limits = Limits()

    def __hash__(self) -> int:
        # pydantic copies a default without a hash, which costs a scheduler 1 kB for each order.
        return hash(frozenset(self.weights.items()))

    def of(self, objective: Objective) -> dict[Objective, float]:
        """Return the objectives' weights normalised to sum to 1; by default only `objective`."""
        weights = self.weights or {objective: 1.0}
        total = sum(weights.values())
        return {aim: weights[aim] / total for aim in Objective if aim in weights}
