"""The scheduler goes by what a compiler declares, whatever it is called."""

from __future__ import annotations

import ast

import pytest

from tests.support.project.project import ROOT
from tests.support.scheduler import world as simulated
from tests.support.scheduler.facts import compiler, inspection, summary
from tests.support.scheduler.races import raced
from tests.support.scheduler.world import World, request
from tinymlaas.contract.front_ends.stream import Stream, StreamRequest, Window
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import CompilerDescription, ConditionalVariant
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules.order_builds import make_build_work_items
from tinymlaas.scheduler.rules.race_rules import rank
from tinymlaas.scheduler.work_items import WorkItem, candidate_of
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.built_in_table import BUILT_IN, FOR_ACCELERATORS

FLOAT = summary(Relu=DType.FLOAT32)
HOP = Window(inputs=(0,), axis=1, length=8, hop=2)
STREAM = FLOAT.streamed(Stream(asked=StreamRequest(hop=2), inputs=(), outputs=(), window=HOP))
STATE = FLOAT.streamed(Stream(asked=StreamRequest(state={}), inputs=(), outputs=()))


def able(name: str, **abilities: object) -> CompilerDescription:
    return compiler(name, abilities=Abilities(**abilities))


def needs(facts, described, **order) -> list[WorkItem | CandidateReport]:
    asked = request("t", "j", **order).data
    return make_build_work_items(
        asked, inspection(facts), described, catalog.get("nucleo-l4r5zi"), str
    )


def farm(*described: CompilerDescription, **more) -> World:
    by_name = {each.name: each for each in described}
    return World(pools=dict.fromkeys(by_name, 1), described=by_name.__getitem__, **more)


def winner(world: World, job: str = "j", **order) -> CandidateReport:
    raced(world, job, **order)
    result = world.records["t", job].data.result
    return result.candidates[result.chosen]


@pytest.mark.parametrize(("facts", "pools"), [(STREAM, ["slides"]), (STATE, ["keeps"])])
def test_only_compilers_that_declare_support_build_streams_or_state(facts, pools):
    described = [able("slides", streams=True), able("keeps", state=True), able("native")]
    assert [need.pool for need in needs(facts, described)] == pools


def test_wrapped_compiler_gets_streams_through_the_wrapper():
    wrapped = able("acme", wrapped=True, state=True)
    assert [need.pool for need in needs(STREAM, [wrapped, able("plain")])] == ["acme"]
    assert [wrapped.can.needs_wrapper(each) for each in (STREAM, STATE, FLOAT)] == [
        True,
        False,
        False,
    ]


def test_a_float_model_is_not_sent_to_a_compiler_of_integers():
    (refusal,) = needs(FLOAT, [able("acme", integers_only=True)])
    assert "--calibration" in refusal.reasons[0]


def test_refusal_names_the_capable_compilers():
    described = [able("a", streams=True), able("b", streams=True), compiler("old")]
    (refusal,) = needs(STREAM, described, compiler="old")
    assert refusal.reasons == ("makes no streams: --stream needs --compiler a or b",)


def test_any_compiler_may_take_a_limit_on_ram():
    limited = Race(limits=Limits(ram_bytes=4000))
    found = needs(FLOAT, [able("acme", ram_limit=True), able("native")], race=limited)
    options = [(need.pool, candidate_of(need).task.options) for need in found]
    assert options == [("acme", {}), ("native", {}), ("acme", {"max-ram": "4000"})]


def test_any_compiler_may_declare_fallback_kernels():
    acme = able("acme", spare_kernels={"slow": "fast"})
    world = farm(acme.model_copy(update={"kernels": ("fast", "slow")}))
    assert raced(world) == ["acme/fast"]
    refusal = CandidateReport(compiler="acme", kernels="fast", status="rejected")
    world.outcomes = dict.fromkeys(world.outcomes, Outcome(report=refusal))
    assert raced(world, "second") == ["acme/slow"]


WIDE = ConditionalVariant(
    options={"lanes": "16"}, cores=("cortex-m4",), operators=("Relu",), dtypes=(DType.FLOAT32,)
)
CHIP = compiler(
    "chip",
    options={"lanes": ("8", "16"), "until": ("end", "half")},
    conditional_variants=(WIDE,),
)


@pytest.mark.parametrize(
    ("options", "lanes"),
    [({}, ["8", "16"]), ({"until": "half"}, ["8", "16"]), ({"lanes": "8"}, ["8"])],
)
def test_a_named_compiler_races_its_variants_unless_one_is_picked(options, lanes):
    found = needs(FLOAT, [CHIP, compiler("other")], compiler="chip", options=options)
    assert [candidate_of(need).task.options["lanes"] for need in found] == lanes


def test_first_mode_waits_for_a_named_compilers_default_variant(monkeypatch):
    usual = simulated.built

    def built(task):
        outcome, options = usual(task), task.work.job.task.options
        report = outcome.report.model_copy(update={"options": options})
        return outcome.model_copy(update={"report": report})

    def seconds(task) -> float:
        return 9.0 if task.work.job.task.options["lanes"] == "8" else 1.0

    monkeypatch.setattr(simulated, "built", built)
    varied = CHIP.model_copy(update={"variants": ({"lanes": "8"}, {"lanes": "16"})})
    world = World(pools={"chip": 2}, described=lambda _: varied, seconds_of=seconds)
    assert winner(world, compiler="chip", first=True).options["lanes"] == "8"


def report(name: str, **facts: object) -> CandidateReport:
    sizes = {"instructions": 100, "flash_bytes": 100, "ram_bytes": 100}
    return CandidateReport(compiler=name, kernels="", status="verified", **sizes | facts)


@pytest.mark.parametrize("objective", Objective)
def test_an_emulation_loses_although_it_is_cheaper_and_equals_the_reference(objective):
    cheap = {"instructions": 1, "flash_bytes": 1, "ram_bytes": 1}
    emulation = report("floats", emulated=True, bit_exact=True, max_rel_error=0.0, **cheap)
    kernels = report("integers", bit_exact=False, max_rel_error=0.004)
    ranking = rank([emulation, kernels], objective)
    assert (ranking.chosen, ranking.lost[0]) == (
        1,
        "it computes the model's integer layers in float",
    )
    assert rank([emulation, kernels], objective, Race(limits=Limits(error=0.001))).chosen == 0


@pytest.fixture
def quantised_model(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the simulated model a quantised one, and report emulations as a worker does."""
    usual = simulated.built

    def built(task):
        outcome = usual(task)
        report = outcome.report.model_copy(update={"emulated": task.pool == "floats" or None})
        return outcome.model_copy(update={"report": report})

    monkeypatch.setattr(simulated, "built", built)
    monkeypatch.setattr(type(FLOAT), "quantised", True)


@pytest.mark.usefixtures("quantised_model")
@pytest.mark.parametrize("choice", ["auto", "all"])
@pytest.mark.parametrize(("dies", "chosen"), [("", "integers"), ("integers", "floats")])
def test_first_mode_takes_an_emulation_only_if_integer_kernels_fail(choice, dies, chosen):
    world = farm(
        able("floats", emulates_integers=True),
        able("integers"),
        seconds_of=lambda task: 1.0 if task.pool == "floats" else 9.0,
        deadly=lambda task: task.pool == dies,
    )
    assert winner(world, compiler=choice, first=True).compiler == chosen


def test_no_file_of_the_scheduler_hard_codes_a_compilers_name():
    constants = {"NATIVE", "PORTABLE", "WITH_TVM", "TFLM", "TFLM_SOURCE", "FPGA", "GPU"}
    names, found = {*BUILT_IN, *FOR_ACCELERATORS}, set()
    for path in (ROOT / "scheduler").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            imported = isinstance(node, ast.alias) and node.name in constants
            if imported or (isinstance(node, ast.Constant) and node.value in names):
                found.add(path.name)
    assert found == set()
