"""Who races: spares, compilers that sit out, and compilers that the order names."""

import pytest

from tests.support.scheduler import world as simulated
from tests.support.scheduler.facts import compiler, inspection, summary_of
from tests.support.scheduler.races import REAL, described, farm, notes, raced
from tests.support.scheduler.world import World, request
from tests.support.workers.compilers.tflm import fake_tree
from tinymlaas.contract.device import Core, Fpu, Mve
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import SitsOut
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.contract.tensors import DType
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.cmsis_nn import plugin as cmsis_nn
from tinymlaas.workers.compilers.tflm import plugin as real_tflm
from tinymlaas.workers.compilers.tflm import source_tree
from tinymlaas.workers.compilers.tvm import plugin as tvm


def refuse_all(world: World, **facts) -> None:
    refusal = CandidateReport(compiler="native", kernels="portable", status="rejected", **facts)
    world.outcomes = dict.fromkeys(world.outcomes, Outcome(report=refusal))


@pytest.mark.parametrize(
    ("facts", "then"), [({}, "native/tvm"), ({"flash_bytes": 1 << 30}, "native/portable")]
)
def test_tvm_kernels_are_tried_after_a_refusal_unless_it_is_for_size(facts, then):
    world = farm(pools=("native",))
    assert raced(world) == ["native/portable"]
    refuse_all(world, **facts)
    assert raced(world, "second") == raced(world, "third") == [then]
    assert world.records["t", "third"].data.result.candidates[0].cached


def test_a_crash_of_tvm_does_not_hide_why_our_kernels_refused():
    world = farm(pools=("native",))
    raced(world)
    refuse_all(world, reasons=("ours",))
    refusals = dict(world.outcomes)
    raced(world, "second")
    crash = CandidateReport(compiler="native", kernels="tvm", status="failed", reasons=("crash",))
    world.outcomes = dict.fromkeys(world.outcomes, Outcome(report=crash)) | refusals
    raced(world, "third")
    assert world.records["t", "third"].data.result.candidates[0].reasons == ("ours", "crash")


@pytest.mark.parametrize(
    ("format", "dtype", "macs", "objective", "races"),
    [
        ("tflite", "int8", 2_700_000, "flash", True),
        ("tflite", "int8", 2_700_000, "ram", True),
        ("tflite", "int8", 1_000, "latency", False),
        ("tflite", "int8", 7_500_000, "flash", False),
        ("tflite", "int16", 1_000, "flash", False),
        ("tflite", "uint8", 1_000, "flash", False),
        ("onnx", "int8", 1_000, "flash", False),
        ("onnx", "float32", 1_000, "latency", True),
        ("onnx", "float32", 2_700_000, "flash", False),
    ],
)
def test_tvm_races_only_where_it_may_win(format, dtype, macs, objective, races):
    summary = summary_of(format=ModelFormat(format), dtype=DType(dtype), macs=macs)
    assert (tvm.describe().cannot_win(summary, [objective]) is None) == races


def test_a_refusal_says_if_tvm_is_missing():
    world = farm({"native": {"unavailable": {"tvm": "no TVM"}}}, pools=("native",))
    assert raced(world) == ["native/portable"]
    refuse_all(world)
    raced(world, "second")
    assert world.records["t", "second"].data.result.reasons == ("no TVM",)


@pytest.mark.parametrize(
    ("rule", "order", "races"),
    [
        ({}, {}, False),
        ({}, {"compiler": "all"}, True),
        ({}, {"compiler": "tvm/alone"}, True),
        ({"least_macs": 1 << 50}, {}, True),
        ({"dtypes": ["float32"], "formats": ["onnx"]}, {}, False),
        ({"dtypes": ["int8"]}, {}, True),
        ({"formats": ["tflite"]}, {}, True),
        ({"objectives": ["latency"]}, {}, False),
        ({"objectives": ["latency"]}, {"objective": "flash"}, True),
    ],
)
def test_compiler_is_skipped_by_its_own_rules(rule, order, races):
    world = farm({"tvm": {"sits_out": (SitsOut(why="too slow", **rule),)}})
    assert ("tvm/alone" in raced(world, **order)) == races
    assert any(task.pool == "tvm" for _, _, task in world.started) == races
    line = "did not race: tvm (too slow); to try every installed compiler, use --compiler all"
    assert notes(world) == [line] * (not races)


@pytest.mark.parametrize("ours", [{"operators": ()}, {"cores": ()}, {}])
def test_skip_rule_never_leaves_a_model_without_a_module(ours):
    world = farm(
        {"tvm": {"sits_out": (SitsOut(why="too slow"),)}, "native": ours},
        deadly=lambda task: task.pool == "native",
    )
    assert raced(world)[-1] == "tvm/alone"
    assert world.records["t", "j"].data.state == "done"
    assert not [note for note in notes(world) if note.startswith("did not race")]


def set_floats(monkeypatch, macs=2000, **core):
    """Give the simulated model `macs`, and the simulated board a Cortex-M0+ or this `core`."""
    board = simulated.board("board").model_copy(update={"core": Core.CORTEX_M0PLUS, **core})
    summary = simulated.MODEL.summary.model_copy(update={"macs": macs})
    monkeypatch.setattr(simulated, "board", lambda name: board)
    monkeypatch.setattr(simulated, "MODEL", inspection(summary))


@pytest.mark.parametrize(
    ("facts", "order", "races"),
    [
        ({}, {}, False),
        ({"core": Core.RV32IMC}, {}, False),
        ({"core": Core.CORTEX_M3}, {}, True),
        ({"core": Core.CORTEX_M55, "fpu": Fpu.SINGLE, "mve": Mve.FLOAT}, {}, True),
        ({}, {"race": Race(limits=Limits(flash_bytes=5))}, False),
        ({}, {"race": Race(limits=Limits(flash_bytes=4))}, True),
        ({"core": Core.CORTEX_M4, "fpu": Fpu.SINGLE}, {}, True),
        ({"macs": 99}, {}, True),
        ({}, {"objective": "flash"}, True),
        ({}, {"compiler": "all"}, True),
    ],
)
def test_tvm_builds_floats_only_where_it_may_win(monkeypatch, facts, order, races):
    set_floats(monkeypatch, **facts)
    world = farm()
    for job in ("cold", "stored"):
        assert raced(world, job, **order) == ["native/portable", *["tvm/alone"] * races]
        assert ("several times slower" in "".join(notes(world, job))) != races
    assert sum(task.pool == "tvm" for _, _, task in world.started) == races


def test_tvm_builds_slow_floats_if_native_fails(monkeypatch):
    set_floats(monkeypatch)
    world = farm(deadly=lambda task: task.pool == "native")
    assert raced(world).count("tvm/alone") == 1
    assert world.records["t", "j"].data.state == "done"


def unused_options(world: World, job: str = "j") -> list[str]:
    return [note.split()[1] for note in notes(world, job) if "has no effect" in note]


@pytest.mark.parametrize("first", [False, True])
def test_stored_module_of_a_compiler_that_lacks_an_option_does_not_win(first):
    world = farm()
    assert raced(world, "earlier", compiler="tvm/alone") == ["tvm/alone"]
    assert raced(world, options={"weights": "ram"}, first=first) == ["native/portable"]
    (line,) = notes(world)
    assert line.startswith("did not race: tvm (it has no option weights)")


@pytest.mark.parametrize("options", [{"fma": "off"}, {"weights": "flash"}])
def test_shared_option_or_a_default_value_leaves_the_race_as_it_is(options):
    assert raced(farm(), options=options) == ["native/portable", "tvm/alone"]


def test_note_names_the_option_if_only_a_compiler_without_it_makes_a_module():
    world = farm(deadly=lambda task: task.pool == "native")
    assert raced(world, options={"weights": "ram", "fma": "off"})[-1] == "tvm/alone"
    assert world.records["t", "j"].data.state == "done"
    assert unused_options(world) == ["weights=ram"]


def test_note_names_the_option_if_a_compiler_without_it_wins_among_all():
    world = farm()
    raced(world, "earlier", compiler="tvm/alone")
    raced(world, compiler="all", options={"weights": "ram"}, first=True)
    assert unused_options(world) == ["weights=ram"]


def test_option_for_the_processor_leaves_an_accelerator_in_the_race():
    device = catalog.get("corstone-300-u55-128")
    cores = {"cores": (device.core,)}
    world = farm({"native": cores, "tvm": cores | {"accelerators": (device.accelerator,)}})
    raced(world, board=None, device=device, options={"weights": "ram"})
    assert {"native", "tvm"} <= {task.pool for _, _, task in world.started}


def test_a_job_with_a_module_names_only_installed_compilers_that_did_not_race():
    changes = {
        "tvm": {"sits_out": (SitsOut(why="too slow"),)},
        "cmsis-nn": {"unavailable": {"arm": "no tree"}},
    }
    world = farm(changes, pools=REAL)
    assert raced(world) == ["native/portable"]
    (line,) = notes(world)
    assert line.startswith("did not race: tvm (too slow); ")


def rejection(world: World, **order) -> str:
    world.submit(request("t", "j", **order))
    world.beats(2000)
    world.run()
    end = world.records["t", "j"].data
    assert end.state == "rejected"
    return " ".join(end.reasons)


@pytest.mark.parametrize("first", [False, True])
@pytest.mark.parametrize(("name", "racer"), [("tvm", "tvm/alone"), ("cmsis-nn", "cmsis-nn/arm")])
def test_a_compilers_name_races_only_that_compiler(name, racer, first):
    assert raced(farm(pools=REAL), compiler=name, first=first) == [racer]


@pytest.mark.parametrize("name", ["tvm", "cmsis-nn", "tflm"])
def test_order_for_a_vendors_pool_that_the_farm_lacks_names_native(name):
    reason = rejection(farm(pools=("native",)), compiler=name)
    assert reason.endswith(f"start the pool {name}, or use --compiler native")


@pytest.mark.parametrize("choice", ["auto", "all", "cmsis-nn", "cmsis-nn/source"])
def test_cmsis_nn_source_races_only_where_it_is_named(choice):
    named_kernels = cmsis_nn.describe().can.named_kernels
    changes = {
        "native": {"operators": ()},  # not even as the last resort
        "cmsis-nn": {
            "abilities": Abilities(named_kernels=named_kernels),
            "unavailable": {"arm": "no tree"},
        },
    }
    world = farm(changes, pools=("native", "cmsis-nn"))
    if choice == "cmsis-nn":
        reason = rejection(world, compiler=choice)
        assert reason == "cmsis-nn: no tree, or use --compiler native or cmsis-nn/source"
    elif choice == "cmsis-nn/source":
        assert raced(world, compiler=choice) == [choice]
    else:
        assert "cmsis-nn/source" not in raced(world, compiler=choice)


def with_tflm(*kernels: str, **more) -> World:
    lacking = {name: "no tree" for name in ("cmsis-nn", "reference") if name not in kernels}
    facts = {"kernels": kernels, "unavailable": lacking, "variants": ({},), "options": {}}
    tflm = compiler("tflm").model_copy(update=facts | more)
    pools = {"native": 1, "tflm": 1}
    return World(pools=pools, described=lambda name: tflm if name == "tflm" else described(name))


@pytest.mark.parametrize(
    ("choice", "without", "with_tree"),
    [
        ("auto", "native/portable", "native/portable tflm/reference"),
        ("all", "native/portable", "native/portable tflm/reference"),
        ("tflm/source", "tflm/source", "tflm/reference"),
    ],
)
def test_tflm_without_a_source_tree_is_built_only_on_request(choice, without, with_tree):
    world = with_tflm("source")
    assert set(raced(world, compiler=choice)) == {without}
    assert notes(world) == []
    assert set(raced(with_tflm("reference"), compiler=choice)) == set(with_tree.split())


@pytest.mark.parametrize("choice", ["tflm", "tflm/reference"])
def test_order_for_tflm_needs_its_source_tree(choice):
    reason = rejection(with_tflm("source"), compiler=choice)
    assert reason == f"{choice}: no tree, or use --compiler native or tflm/source"
    assert raced(with_tflm("reference"), compiler=choice) == ["tflm/reference"]


def test_tflm_with_a_source_tree_is_built_on_request_or_as_last_resort(tmp_path, monkeypatch):
    monkeypatch.setenv(source_tree.VARIABLE, str(fake_tree.make(tmp_path / "tree")))
    world = with_tflm("reference", sits_out=real_tflm.describe().sits_out)
    assert raced(world) == ["native/portable"]
    assert notes(world)[0].endswith(
        "to build); to try every installed compiler, use --compiler all"
    )
    refuse_all(world)
    raced(world, "spare")
    refuse_all(world)
    assert raced(world, "last")[-1] == "tflm/reference"
    for choice in ("all", "tflm"):
        world = with_tflm("reference", sits_out=real_tflm.describe().sits_out)
        assert "tflm/reference" in raced(world, compiler=choice)


@pytest.mark.parametrize("first", [False, True])
def test_tflm_source_is_generated_for_a_model_that_native_refuses(first):
    world = with_tflm("source")
    for kernels in ("portable", "tvm"):
        assert raced(world, kernels, first=first) == [f"native/{kernels}"]
        refuse_all(world)
    assert raced(world, "last", first=first)[-1] == "tflm/source"


@pytest.mark.parametrize(("facts", "is_named"), [({}, True), ({"flash_bytes": 1 << 30}, False)])
def test_compilers_that_are_not_installed_are_named_only_where_they_may_help(facts, is_named):
    world = farm(pools=("native",))
    world.core.known.not_installed = ("tvm",)
    raced(world)
    assert notes(world) == []
    for job_id in ("second", "third"):  # the spare kernels are tried in between
        refuse_all(world, **facts)
        raced(world, job_id)
    note = "did not race: tvm (not installed: see 'tinymlaas doctor')"
    assert (note in notes(world, "third")) == is_named
