"""A variant waits for its compiler's first build, and is built unless it cannot win."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from tests.support.scheduler.facts import summary
from tests.support.scheduler.races import notes, raced
from tests.support.scheduler.world import request
from tests.unit.scheduler.variants_farm import SAME, SLOWER, farm
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import ReasonCode
from tinymlaas.contract.job.jobs import VariantEstimate
from tinymlaas.contract.module.manifest import RegionUse
from tinymlaas.contract.module.timing import Work
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules.waiting_variants import _skip_reason

# Half of the extra cycles, less 5,000, must exceed 2% of the first build's.
TRACED = {"cycles": 1_000_000, "work": Work(cycles=900_000)}


@pytest.mark.parametrize(
    ("estimate", "why"),
    [(SAME, "the same code as acme"), (SLOWER, "at least 1,021 cycles, against 1,000")],
)
def test_a_needless_variant_is_not_built_and_a_note_says_why(monkeypatch, estimate, why):
    world = farm(monkeypatch, estimate)
    for job in ("cold", "stored"):
        assert len(raced(world, job)) == len(world.outcomes) == 1
        assert notes(world, job) == [
            f"did not race: acme specialise=off ({why}); to try every installed compiler, use "
            "--compiler all"
        ]


@pytest.mark.parametrize(
    ("estimate", "first", "order"),
    [
        (None, {}, {}),
        ({"cycles_at_least": 1020}, {}, {}),  # within 2%, the smaller wins
        (SAME, {}, {"compiler": "all"}),
        (SAME, {}, {"race": Race(limits=Limits(ram_bytes=4))}),
        (SLOWER, {}, {"objective": Objective.FLASH}),
        (SLOWER, {}, {"race": Race(weights={Objective.LATENCY: 9, Objective.RAM: 1})}),
        (SLOWER, {"flash_bytes": 6}, {"race": Race(limits=Limits(flash_bytes=5))}),
        (SLOWER, {"bit_exact": False}, {}),
        (SLOWER, {"cycles": None}, {}),
        (SLOWER, {"status": CandidateStatus.BUILT}, {}),
        (SLOWER, {"status": CandidateStatus.FAILED}, {}),
    ],
)
def test_a_variant_that_might_win_is_built(monkeypatch, estimate, first, order):
    world = farm(monkeypatch, estimate, **first)
    for job in ("cold", "stored"):
        assert len(raced(world, job, **order)) == len(world.outcomes) == 2
        assert not [note for note in notes(world, job) if note.startswith("did not race")]
    assert not world.recompiled


@pytest.mark.parametrize(
    ("extra", "smaller", "why"),
    [
        (50_000, False, None),
        (50_002, False, "5%"),
        (250_000, True, None),  # it might save all the waits
        (250_002, True, "25%"),
    ],
)
def test_a_variant_is_skipped_if_estimated_slower_by_the_margin(monkeypatch, extra, smaller, why):
    world = farm(monkeypatch, {"extra_cycles": extra, "may_wait_less": smaller}, **TRACED)
    for job in ("cold", "stored"):
        assert len(raced(world, job)) == len(world.outcomes) == (1 if why else 2)
        told = f"acme specialise=off (estimated to take roughly {why} more cycles)"
        assert (told in "".join(notes(world, job))) == bool(why)


@pytest.mark.parametrize(("extra", "builds"), [(2040, 2), (2042, 1)])
def test_a_tiny_models_variant_is_skipped_if_three_times_as_slow(monkeypatch, extra, builds):
    world = farm(monkeypatch, {"extra_cycles": extra}, work=Work(cycles=1000))
    assert len(raced(world)) == builds


def half_of(memory: str, used: int) -> dict[str, object]:
    """Return a report's figures if it takes `used` of the 1,000 bytes of `memory`."""
    region = RegionUse(region=memory, used=used, length=1000, free=0, free_percent=0)
    return {f"{memory}_bytes": used, "regions": (region,)}


@pytest.mark.parametrize(
    ("first", "order", "builds"),
    [
        (half_of("flash", 500), {}, 1),
        (half_of("flash", 501), {}, 2),  # a note is to name a smaller module
        (half_of("ram", 501), {}, 2),
        ({}, {"compiler": "all"}, 2),
        ({}, {"objective": Objective.FLASH}, 2),
        ({}, {"race": Race(weights={Objective.LATENCY: 9, Objective.RAM: 1})}, 2),
        ({"flash_bytes": 6}, {"race": Race(limits=Limits(flash_bytes=5))}, 2),
        ({"ram_bytes": 6}, {"race": Race(limits=Limits(ram_bytes=5))}, 2),
        ({"work": None}, {}, 2),
        ({"bit_exact": False}, {}, 2),
        ({"status": CandidateStatus.REJECTED}, {}, 2),
        ({"status": CandidateStatus.FAILED}, {}, 2),
    ],
)
def test_a_slower_variant_is_built_if_the_first_may_not_do(monkeypatch, first, order, builds):
    world = farm(monkeypatch, {"extra_cycles": 9_000_000}, **(TRACED | first))
    assert len(raced(world, **order)) == len(world.outcomes) == builds


@pytest.mark.parametrize(
    ("status", "estimate", "builds", "rows"),
    [
        (CandidateStatus.VERIFIED, {}, 1, 2),
        (CandidateStatus.BUILT, {}, 2, 2),  # the fallback may fit a simulator
        (CandidateStatus.BUILT, {"too_large_to_run": True}, 1, 1),
        (CandidateStatus.REJECTED, {"too_large_to_run": True}, 2, 2),
    ],
)
def test_a_race_for_the_first_module_starts_a_fallback_only_if_needed(
    monkeypatch, status, estimate, builds, rows
):
    world = farm(monkeypatch, estimate, status=status)
    for job in ("cold", "stored"):
        assert len(raced(world, job, first=True)) == rows
        assert len(world.outcomes) == builds


def test_a_race_for_the_first_module_uses_a_stored_fallback(monkeypatch):
    world = farm(monkeypatch, {})
    raced(world, "whole")
    raced(world, first=True)
    assert [each.cached for each in world.records["t", "j"].data.result.candidates] == [True, True]


@pytest.mark.parametrize(
    ("winner", "variant", "limits", "named"),
    [
        (151_000, 100_000, Limits(), True),
        (150_000, 100_000, Limits(), False),
        (15_000, 5_000, Limits(), False),
        (151_000, 100_000, Limits(ram_bytes=899), False),
    ],
)
def test_a_skipped_variant_with_much_less_flash_is_named(
    monkeypatch, winner, variant, limits, named
):
    estimate = {"extra_cycles": 400_000, "flash_bytes": variant, "ram_bytes": 900}
    world = farm(monkeypatch, estimate, flash_bytes=winner, **TRACED)
    assert len(raced(world, "job", race=Race(limits=limits))) == len(world.outcomes) == 1
    note = (
        "acme specialise=off takes 100,000 B of flash instead of 151,000, in 1.40 times the cycles "
        "(estimated). To get it, add --max-flash 125000"
    )
    assert [each for each in notes(world, "job") if "--max-flash" in each] == [note] * named


@pytest.mark.parametrize(
    ("cycles_lost_to_limit", "specialised"), [(0, ["on", "on"]), (8_990_000, ["on", "on", "off"])]
)
def test_a_variant_is_compared_with_the_build_for_the_limit_on_ram(
    monkeypatch, cycles_lost_to_limit, specialised
):
    stopped = {
        "status": CandidateStatus.REJECTED,
        "reason_code": ReasonCode.OVER_LIMIT,
        "comparable_cycles": 1,
    }
    limited = TRACED | {"comparable_cycles": 1 + cycles_lost_to_limit}
    world = farm(monkeypatch, {"extra_cycles": 9_000_000}, limited=limited, **stopped)
    raced(world, race=Race(limits=Limits(ram_bytes=5)))
    candidates = world.records["t", "j"].data.result.candidates
    assert [report.options["specialise"] for report in candidates] == specialised


@pytest.mark.parametrize(
    ("operator", "macs", "is_skipped"),
    [
        ("MatMul", 5_000_000_000, False),
        ("MatMul", 5_000_000_001, True),
        ("DynamicQuantizeLinear", 100_000_000, True),
    ],
)
def test_a_near_build_spares_a_scalar_variant_only_of_a_huge_or_dynamically_quantised_model(
    operator, macs, is_skipped
):
    model = summary(**{operator: DType.FLOAT32}).model_copy(update={"macs": macs})
    task = SimpleNamespace(summary=model, target=CapabilityClass(core=Core.HOST))
    near = CandidateReport(
        compiler="acme",
        kernels="generated",
        status=CandidateStatus.VERIFIED,
        action_digest="a" * 64,
        max_rel_error=0.01,
        comparable_cycles=macs // 4,
    )
    scalar = VariantEstimate(options={"objective": "flash"}, extra_cycles=macs - macs // 4)
    plan = SimpleNamespace(order=request("t", "j").data)
    reason = _skip_reason(plan, task, near, scalar, None, within_limits=True)
    assert reason == ("it has no vector kernels" if is_skipped else None)
