"""A compiler for an accelerator races on its boards, and changes nothing for others."""

from dataclasses import replace

import pytest

from tests.support.scheduler.facts import compiler, inspection, summary
from tests.support.scheduler.races import CORES, PLAIN, race
from tinymlaas.client.reports.report_text import unused_accelerator
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import Stream, StreamRequest
from tinymlaas.contract.job.order import CompileOrder, Payload
from tinymlaas.contract.module.timing import Work
from tinymlaas.contract.results.report import CandidateReport, CompileResult
from tinymlaas.scheduler.rules.order_builds import make_build_work_items
from tinymlaas.scheduler.work_items import candidate_of
from tinymlaas.targets import catalog, speed
from tinymlaas.targets.check import check_file
from tinymlaas.workers.compilers import registry

NPU = compiler("ethos-u", cores=CORES, accelerators=("ethos-u55-256",))


def test_accelerator_compiler_does_not_affect_other_boards() -> None:
    assert race("alif-ensemble-e7", PLAIN, NPU) == race("alif-ensemble-e7", PLAIN)
    (report,) = race("alif-ensemble-e7", PLAIN, NPU, asked="ethos-u")
    assert "the board has no accelerator for ethos-u" in report.reasons[0]


def test_only_the_accelerator_compiler_receives_the_npu() -> None:
    plain, npu = (candidate_of(need).task.target for need in race("ek-ra8p1-u55", PLAIN, NPU))
    assert "accelerator" not in plain.model_dump()
    assert npu.accelerator == "ethos-u55-256"


def test_missing_accelerator_compiler_falls_back_to_the_cpu_with_a_hint() -> None:
    report, need = race("ek-ra8p1-u55", PLAIN)
    assert (report.compiler, report.status, need.pool) == ("ethos-u", "rejected", "cc")
    with pytest.raises(UsageError, match=report.reasons[0]):
        race("ek-ra8p1-u55", PLAIN, asked="ethos-u")


@pytest.mark.parametrize(
    ("board", "own", "kind"), [("ek-ra8p1-u55", "ethos-u", "NPU"), ("icebreaker", "fpga", "FPGA")]
)
def test_unused_accelerator_gets_a_note(board: str, own: str, kind: str) -> None:
    absent, *_ = race(board, PLAIN)
    for winner, said in (("cc", [(kind, f"not used; {own}: {absent.reasons[0]}")]), (own, [])):
        won = CandidateReport(compiler=winner, kernels="", status="verified")
        result = CompileResult(status="done", chosen=1, candidates=(absent, won))
        assert list(unused_accelerator(result)) == said


def test_gpu_target_does_not_fall_back_to_the_cpu() -> None:
    gpu = compiler("gpu", cores=CORES, accelerators=("gpu",))
    assert [need.pool for need in race("gpu", PLAIN, NPU, gpu)] == ["gpu"]
    (report,) = race("gpu", PLAIN, NPU)
    assert "on a farm the pool gpu" in report.reasons[0]


def test_missing_ethos_u_compiler_is_reported_only_on_request(monkeypatch) -> None:
    assert "ethos-u" not in registry.list_compiler_names()
    absent = replace(registry.FOR_ACCELERATORS["ethos-u"], requires="no_such_library")
    monkeypatch.setitem(registry.FOR_ACCELERATORS, "ethos-u", absent)
    assert "ethos-u" not in registry.discover().unavailable
    with pytest.raises(UsageError, match=r"pip install .*\[ethos-u\]"):
        registry.discover().get("ethos-u")


def test_npu_cycles_are_scaled_to_the_core_clock() -> None:
    work = Work(cycles=10, accelerator_cycles=1000)
    boards = ("corstone-300-u55-128", "ek-ra8p1-u55", "imx93-evk-u65")
    assert [speed.estimate_cycles(work, catalog.get(name)) for name in boards] == [1010, 2010, 260]


@pytest.mark.parametrize(
    ("name", "said"), [("ethos-u55", "known: ethos-u55-32"), ("ethos-u55-32", "needs a Cortex-M")]
)
def test_profile_with_an_impossible_accelerator_is_refused(name: str, said: str, tmp_path) -> None:
    path = tmp_path / "arduino-uno.toml"
    path.write_text(f'accelerator = "{name}"\n' + (catalog.PROFILES / path.name).read_text())
    (mistake,) = check_file(path)
    assert (mistake.line, said in mistake.message) == (1, True)


def test_a_stream_says_why_the_accelerator_and_its_options_are_not_used() -> None:
    fpga = NPU.model_copy(
        update={"name": "fpga", "accelerators": ("fpga",), "options": {"multipliers": ("8",)}}
    )
    plain = summary()
    stream = Stream(asked=StreamRequest(state={}), inputs=plain.inputs, outputs=plain.outputs)
    found, described = inspection(plain.streamed(stream)), [compiler("native"), fpga]

    def needs(**options: str) -> list:
        model = Payload.of(b"model", "t")
        order = CompileOrder(tenant="t", model=model, board="icebreaker", options=options)
        return make_build_work_items(order, found, described, catalog.get("icebreaker"), str)

    assert needs()[0].reasons == ("keeps no state: --state needs --compiler native",)
    with pytest.raises(UsageError, match=r"multipliers is for fpga, which does not take"):
        needs(multipliers="8")
