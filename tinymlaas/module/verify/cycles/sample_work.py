"""Finds the mean and the worst work of a module whose time depends on its input.

*Work* is what a trace counts: cycles, instructions and reads that miss a cache (see `Work`). A
board's time is later estimated from it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from statistics import fmean

from tinymlaas.contract.module.timing import InputCosts, ModuleWork, SampleWork, Work
from tinymlaas.module.verify.harness_streams import Sample

_STEADY = 0.05  # a time that varies by less than this share is stated as one number
_CALL_INSTRUCTIONS = 16  # by which a trace and the harness's count may differ
_MAX_TRACED_CALLS = 256
_MAX_TRACED_INSTRUCTIONS = 8_000_000

Tracer = Callable[[Sequence[Sample]], SampleWork | None]
"""Traces a module on samples in a row."""


def choose_traced_samples(samples: int, instructions: int) -> list[int]:
    """Return evenly spread indices of as many calls of `instructions` as can be traced quickly."""
    count = min(samples, _MAX_TRACED_CALLS, _MAX_TRACED_INSTRUCTIONS // max(instructions, 1))
    return [number * samples // count for number in range(count)]


def measure_sample_work(
    first: Work | None,
    samples: Sequence[Sample],
    costs: Sequence[int],
    tracer: Tracer | None,
    *,
    is_user_data: bool,
) -> SampleWork | None:
    """Return the work of `samples`, or None if each takes about as long as the traced call `first`.

    `costs` are the instructions of each sample, or its cycles if the simulator counts those.
    Usually they only scale `first`. A `tracer` is for trees, whose samples also differ in what they
    read from flash; it gets as many samples as can be traced quickly.
    """
    if first is None or first.accelerator_cycles or not costs:
        return None
    first_cost = first.instructions or first.cycles
    mean_cost = fmean(costs)
    max_cost = max(costs)
    sample_fields: dict[str, object] = {"samples": len(costs), "given": is_user_data}
    if tracer and first.flash and len(samples) > 1:
        sample_numbers = choose_traced_samples(len(samples), max_cost)
        if len(sample_numbers) > 1 and (
            traced := tracer([samples[number] for number in sample_numbers])
        ):
            # The factors scale the traced calls to all samples. The first traced call is never
            # among the slowest, since it alone finds the caches empty.
            sample_fields["mean_factor"] = mean_cost / sum(
                costs[number] for number in sample_numbers
            )
            sample_fields["worst_factor"] = max_cost / max(
                costs[number] for number in sample_numbers[1:]
            )
            return traced.model_copy(update=sample_fields)
    if (
        max(max_cost, first_cost) - min(*costs, first_cost)
        <= _STEADY * mean_cost + _CALL_INSTRUCTIONS
    ):
        return None
    factors = {
        "mean_factor": mean_cost / max(first_cost, 1),
        "worst_factor": max_cost / max(first_cost, 1),
    }
    return SampleWork(total=first, slowest=(first,)).model_copy(update=sample_fields | factors)


def summarise_costs(
    first: ModuleWork | None, costs: Sequence[int], work: SampleWork | None
) -> InputCosts | None:
    """Return what a module records of its generated inputs' `costs`; None if they give no time."""
    if first is None or first.total.accelerator_cycles or not costs:
        return None
    return InputCosts(
        inputs=len(costs), first=costs[0], fastest=min(costs), slowest=max(costs), work=work
    )
