import pytest

from tests.support.scheduler.candidate_reports import BUILT, REJECTED, VERIFIED, report
from tests.support.scheduler.facts import BOARD, compiler
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import Estimate
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.results.fit import Verdict
from tinymlaas.contract.results.report import CandidateReport, CompileResult, ResultStatus
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.scheduler.rules.fitting import (
    CandidateEstimate,
    fit,
    sort_board_fits,
    update_fit_from_result,
)

PROFILE = DeviceProfile(
    name="board",
    title="t",
    vendor="v",
    mcu="m",
    datasheet="https://x",
    core=BOARD.core,
    memory=BOARD.memory,
)
LARGE = PROFILE.model_copy(
    update={"memory": tuple(x.model_copy(update={"length": 100_000}) for x in BOARD.memory)}
)


def said(flash: int, ram: int, name: str = "cc") -> CandidateEstimate:
    estimate = Estimate(
        flash_bytes=flash,
        ram_bytes=ram,
        flash_at_least=flash // 2,
        ram_at_least=ram // 2,
    )
    return CandidateEstimate(Candidate(compiler(name), "generated", {"o": name}), estimate)


@pytest.mark.parametrize(
    ("flash", "ram", "verdict"),
    [
        (85_000 - 12_288, 1, Verdict.FITS),
        (1, 85_000 - 512, Verdict.FITS),
        (85_001 - 12_288, 1, Verdict.TIGHT),
        (1, 85_001 - 512, Verdict.TIGHT),
        (100_000, 1, Verdict.TIGHT),
        (115_000, 115_000, Verdict.TIGHT),
        (115_001, 1, Verdict.UNLIKELY),
        (1, 115_000 + 512, Verdict.TIGHT),
        (1, 115_001 + 512, Verdict.UNLIKELY),
        (1, 200_001, Verdict.UNLIKELY),
        (200_002, 1, Verdict.NO),
        (1, 200_002, Verdict.NO),
    ],
)
def test_fit_verdict_allows_for_estimation_error(flash: int, ram: int, verdict: Verdict) -> None:
    found = fit(LARGE, [said(flash, ram)])
    assert (found.verdict, found.level) == (verdict, Level.ESTIMATED)
    assert (found.flash_capacity, found.ram_capacity) == (100_000, 100_000)
    assert len(found.reasons) == (flash > 100_000) + (ram > 100_000)


@pytest.mark.parametrize(
    ("weights", "code", "arena", "stack", "verdict"),
    [
        (428, 40, 488, 99, Verdict.FITS),
        (428, 42, 488, 99, Verdict.TIGHT),
        (0, 800, 1, 99, Verdict.TIGHT),
        (0, 1600, 1, 99, Verdict.TIGHT),
        (0, 1, 489, 99, Verdict.TIGHT),
        (0, 1, 200, 500, Verdict.FITS),
        (0, 1, 201, 500, Verdict.TIGHT),
        (0, 1, 1000, 99, Verdict.TIGHT),
        (0, 1, 1001, 99, Verdict.NO),
        (1001, 1, 1, 99, Verdict.NO),
    ],
)
def test_of_a_planned_module_only_code_and_stack_are_uncertain(
    weights: int, code: int, arena: int, stack: int, verdict: Verdict
) -> None:
    planner = compiler().model_copy(update={"abilities": Abilities(ram_limit=True)})
    estimate = Estimate(
        flash_bytes=weights + code,
        ram_bytes=arena + stack,
        flash_at_least=weights,
        ram_at_least=arena,
    )
    answer = CandidateEstimate(Candidate(planner, "generated"), estimate)
    assert fit(PROFILE, [answer]).verdict is verdict


def test_uncertain_oversize_estimate_is_unlikely_not_impossible() -> None:
    guess = Estimate(flash_bytes=9000, ram_bytes=9000, ram_at_least=1000)
    found = fit(PROFILE, [CandidateEstimate(Candidate(compiler(), "generated"), guess)])
    assert found.verdict is Verdict.UNLIKELY


def test_board_is_ruled_out_only_if_no_candidate_can_fit() -> None:
    small_and_sure = Estimate(flash_bytes=1010, ram_bytes=1, flash_at_least=1001)
    larger_but_not_sure = Estimate(flash_bytes=1020, ram_bytes=1, flash_at_least=900)
    both = [
        CandidateEstimate(Candidate(compiler(name), "generated"), said)
        for name, said in (("a", small_and_sure), ("b", larger_but_not_sure))
    ]
    assert fit(PROFILE, both[:1]).verdict is Verdict.NO
    assert (fit(PROFILE, both).verdict, fit(PROFILE, both).compiler) == (Verdict.TIGHT, "b")
    silent = CandidateEstimate(Candidate(compiler("y"), "generated"))
    assert fit(PROFILE, [both[0], silent]).verdict is Verdict.TIGHT


def test_smallest_candidate_is_reported_when_none_fits() -> None:
    unsure = CandidateEstimate(
        Candidate(compiler("tvm"), "generated"), Estimate(flash_bytes=9000, ram_bytes=3000)
    )
    silent = CandidateEstimate(Candidate(compiler("y"), "generated"))

    def sure(ram: int) -> CandidateEstimate:
        said = Estimate(flash_bytes=10, ram_bytes=ram, ram_at_least=ram)
        return CandidateEstimate(Candidate(compiler("cc"), "generated"), said)

    for others in ([unsure], [silent], [unsure, silent]):
        near, far = (fit(PROFILE, [sure(ram), *others]) for ram in (1100, 1200))
        assert (near.verdict, near.compiler, near.ram_bytes) == (Verdict.TIGHT, "cc", 1100)
        assert (far.verdict, far.compiler, far.ram_bytes) == (Verdict.NO, "cc", 1200)
    assert fit(PROFILE, [unsure, sure(9500)]).verdict is Verdict.UNLIKELY


def test_variant_matching_the_objective_represents_its_compiler() -> None:
    def variant(objective: str, flash: int, name: str = "cc") -> CandidateEstimate:
        options = {"objective": objective}
        estimate = Estimate(flash_bytes=flash, ram_bytes=1)
        return CandidateEstimate(Candidate(compiler(name), "generated", options), estimate)

    fast, small = variant("latency", 60_000), variant("flash", 50_000)
    other = variant("latency", 55_000, "other")
    assert fit(LARGE, [other, fast, small]).flash_bytes == 60_000
    assert fit(LARGE, [other, variant("latency", 90_000), small]).flash_bytes == 50_000


def test_model_that_fits_only_across_two_ram_regions_is_tight() -> None:
    (flash, ram) = LARGE.memory
    half = ram.model_copy(update={"length": ram.length // 2})
    other = half.model_copy(update={"name": "ram2", "origin": ram.origin + half.length})
    split = LARGE.model_copy(update={"memory": (flash, half, other)})
    assert fit(LARGE, [said(1, 60_000)]).verdict is Verdict.FITS
    found = fit(split, [said(1, 60_000)])
    assert (found.verdict, found.ram_capacity) == (Verdict.TIGHT, ram.length)
    assert fit(split, [said(1, 40_000)]).verdict is Verdict.FITS


def test_candidate_with_most_headroom_represents_the_board() -> None:
    refused = CandidateEstimate(Candidate(compiler("z"), "generated"), reasons=("no Foo",))
    found = fit(PROFILE, [said(900, 10, "a"), refused, said(500, 600, "b"), said(10, 700, "c")])
    assert (found.compiler, found.options) == ("b", {"o": "b"})
    assert (found.flash_bytes, found.ram_bytes) == (500, 600)
    nobody = fit(PROFILE, [refused, refused])
    assert (nobody.verdict, nobody.reasons, nobody.level) == (Verdict.NO, ("z: no Foo",), None)
    silent = CandidateEstimate(
        Candidate(compiler("y"), "generated")
    )  # it may work, but gives no estimate
    assert fit(PROFILE, [refused, silent]).verdict is Verdict.TIGHT


def test_the_smallest_board_that_fits_comes_first() -> None:
    def board(name: str, flash: int, verdict: Verdict):
        found = fit(PROFILE, [said(1, 1)])
        return found.model_copy(update={"board": name, "flash_capacity": flash, "verdict": verdict})

    boards = [
        board("large", 900, Verdict.FITS),
        board("none", 1, Verdict.NO),
        board("tight", 10, Verdict.TIGHT),
        board("small", 90, Verdict.FITS),
    ]
    assert [b.board for b in sort_board_fits(boards)] == ["small", "large", "tight", "none"]


def ended(status: ResultStatus, *candidates: CandidateReport, chosen: int | None = None):
    return CompileResult(status=status, reasons=("why",), candidates=candidates, chosen=chosen)


def test_build_result_updates_the_fit_estimate() -> None:
    estimated = fit(PROFILE, [said(1000, 1)])
    linked = report(VERIFIED, 7, 90, 80, "other").model_copy(
        update={"level": Level.SIMULATED, "size_level": Level.LINKED, "module_digest": "a" * 64}
    )
    proven = update_fit_from_result(estimated, ended(ResultStatus.DONE, linked, chosen=0))
    assert (proven.verdict, proven.level, proven.compiler) == (
        Verdict.FITS,
        Level.SIMULATED,
        "other",
    )
    assert (proven.flash_bytes, proven.ram_bytes, proven.instructions) == (90, 80, 7)
    unlinked = report(BUILT, None, 9, 9, reasons=("no gcc",)).model_copy(
        update={"size_level": Level.ESTIMATED}
    )
    standing = update_fit_from_result(estimated, ended(ResultStatus.DONE, unlinked, chosen=0))
    assert (standing.verdict, standing.flash_bytes) == (Verdict.TIGHT, 1000)
    assert standing.reasons == ("no gcc",)


def test_fit_is_marked_linked_only_after_a_real_link() -> None:
    estimated = fit(PROFILE, [said(1000, 1)])
    refused = report(REJECTED, None, None, None)
    by_estimate = update_fit_from_result(estimated, ended(ResultStatus.REJECTED, refused))
    assert (by_estimate.verdict, by_estimate.level) == (Verdict.NO, Level.ESTIMATED)
    assert (by_estimate.reasons, by_estimate.flash_bytes) == (("why",), 1000)
    too_large = [
        report(REJECTED, None, 1200, 20, name).model_copy(update={"size_level": Level.LINKED})
        for name in ("a", "b")
    ]
    nearer = too_large[1].model_copy(update={"flash_bytes": 1100, "level": Level.LINKED})
    by_link = update_fit_from_result(
        estimated, ended(ResultStatus.REJECTED, too_large[0], refused, nearer)
    )
    assert (by_link.verdict, by_link.level) == (Verdict.NO, Level.LINKED)
    assert (by_link.compiler, by_link.flash_bytes, by_link.ram_bytes) == ("b", 1100, 20)
    broken = update_fit_from_result(estimated, ended(ResultStatus.FAILED, refused))
    assert (broken.verdict, broken.level, broken.flash_bytes) == (
        Verdict.TIGHT,
        Level.ESTIMATED,
        1000,
    )
    assert broken.reasons[-1] == "why"
