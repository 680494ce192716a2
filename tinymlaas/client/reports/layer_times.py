"""Makes the times of a module's layers add up to the time that its result states.

Layers are traced on one test input. A result states the mean of many samples if the time depends on
the input, as with trees or without an FPU, or what a real board has measured.
"""

from __future__ import annotations

from itertools import accumulate, pairwise

from tinymlaas.contract.module.timing import LayerProfile, ModuleProfile
from tinymlaas.contract.results.report import CandidateReport

# The calls between layers take less than this share of the time, and are spread over the layers.
_MIN_OTHER_SHARE = 0.005


def scale_to_stated_time(profile: ModuleProfile, winner: CandidateReport) -> ModuleProfile:
    """Return `profile` with the time of `winner`, divided among the layers in the traced shares."""
    if not (profile.layers and profile.cycles):
        return profile
    total = winner.cycles or profile.cycles
    layers = (*profile.layers, *_list_other_work(profile))
    traced = max(sum(layer.cycles for layer in layers), 1)
    # Rounding the running sum, and not each layer, keeps the total exact.
    ends = (round(total * end / traced) for end in accumulate(layer.cycles for layer in layers))
    cycles = (end - start for start, end in pairwise((0, *ends)))
    scaled_fields: dict[str, object] = {
        "cycles": total,
        "wait_cycles": round(profile.wait_cycles * total / profile.cycles),
        "layers": tuple(map(_with_cycles, layers, cycles)),
    }
    if winner.cycles:
        scaled_fields["milliseconds"] = winner.milliseconds
        scaled_fields["microjoules"] = winner.microjoules
    return profile.model_copy(update=scaled_fields)


def describe_scaling(profile: ModuleProfile, winner: CandidateReport) -> str:
    """Return what `scale_to_stated_time` does to `profile`; empty if the totals are equal."""
    if not profile.layers or winner.cycles in (None, profile.cycles):
        return ""
    time_basis = "the stated time"
    if winner.on_board is not None:
        time_basis = "the time that was measured on the board"
    elif winner.worst_case is not None:
        time_basis = f"the mean time of {winner.worst_case.samples:,} inputs"
    return (
        f"The layers' shares are those of one test input ({profile.cycles:,} cycles), "
        f"scaled to {time_basis}."
    )


def _list_other_work(profile: ModuleProfile) -> list[LayerProfile]:
    """Return a row for the cycles that belong to no layer, if they are worth one."""
    cycles = profile.cycles - sum(layer.cycles for layer in profile.layers)
    if cycles < _MIN_OTHER_SHARE * profile.cycles:
        return []
    other = LayerProfile(
        operator="outside the layers",
        name="other work",
        cycles=cycles,
        instructions=None,
        macs=0,
        macs_per_cycle=0,
        flash_bytes=0,
        ram_bytes=0,
    )
    return [other]


def _with_cycles(layer: LayerProfile, cycles: int) -> LayerProfile:
    macs_per_cycle = round(layer.macs / max(cycles, 1), 3)
    return layer.model_copy(update={"cycles": cycles, "macs_per_cycle": macs_per_cycle})
