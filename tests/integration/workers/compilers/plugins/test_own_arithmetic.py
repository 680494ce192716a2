"""A plugin may quantise for itself, and its chip's own arithmetic is judged by the task's loss."""

from __future__ import annotations

import shutil
from pathlib import Path

import numpy as np
import pytest
from onnx.helper import make_node

from tests.integration.workers.compilers.plugins.vendor import times
from tests.integration.workers.compilers.plugins.vendor_chip import SIMULATOR, board, npu
from tests.support.cli.runner import Cli, Ran
from tests.support.models.builders import float_onnx
from tests.support.project.project import ROOT
from tinymlaas.module.archive import read_archive

EXAMPLE = ROOT / "examples/npu"
MODULE = "net-shifter-sim.zip"
_RANDOM = np.random.default_rng(0)
WEIGHTS, BIAS = _RANDOM.normal(size=(8, 4)).astype("f4"), _RANDOM.normal(size=4).astype("f4")
FIT, CHECK = (_RANDOM.normal(size=(count, 8)).astype("f4") for count in (16, 400))
LABELS = (CHECK @ WEIGHTS + BIAS + _RANDOM.normal(size=(400, 4))).argmax(axis=1)
WRITE_OUTPUTS = '    values.astype("<f4").tofile'


def make_user(home: Path, caches: Path, before: str = "", after: str = "") -> Cli:
    """Return a user with a model, samples, and the example plugin with one edit."""
    plugin = shutil.copytree(EXAMPLE, home / "plugin")
    source = (plugin / "shifter.py").read_text()
    assert before in source
    (plugin / "shifter.py").write_text(source.replace(before, after))
    nodes, constants = [make_node("Gemm", ["x", "w", "b"], ["y"])], {"w": WEIGHTS, "b": BIAS}
    (home / "net.onnx").write_bytes(float_onnx(nodes, (1, 8), (1, 4), constants))
    np.savez(home / "fit.npz", x=FIT)
    np.savez(home / "check.npz", x=CHECK, labels=LABELS)
    user = Cli(home, caches)
    user.environment["TINYMLAAS_COMPILERS"] = str(plugin)
    return user


def compile_net(user: Cli, *more: str, calibration: str = "fit.npz") -> Ran:
    samples = ("--calibration", calibration) if calibration else ()
    return user("compile", "net.onnx", "--board", EXAMPLE / "shifter-sim.toml", *samples, *more)


def only_candidate(ran: Ran) -> dict:
    (report,) = ran.json["candidates"]
    return report


def predict_on_npu(samples: np.ndarray) -> np.ndarray:
    """The NPU's classes. `FIT` stays below 4 and the weights too, so both steps are 1/32."""
    assert 2 < abs(FIT).max() < 3.9
    assert 2 < abs(WEIGHTS).max() < 3.9
    x, w = (np.clip(np.rint(each * 32), -128, 127) for each in (samples, WEIGHTS))
    return (x @ w / 1024 + BIAS).argmax(axis=1)


@pytest.fixture(scope="module")
def evaluated(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> tuple[Cli, Ran]:
    """A user who has compiled with `--data` that also holds the calibration samples."""
    user = make_user(tmp_path_factory.mktemp("npu"), caches)
    labels = np.concatenate([np.zeros(len(FIT), int), LABELS])
    np.savez(user.home / "both.npz", x=np.concatenate([FIT, CHECK]), labels=labels)
    return user, compile_net(user, "--data", "both.npz", "--json")


def test_module_is_evaluated_on_the_samples_that_its_compiler_has_not_seen(evaluated) -> None:
    _, ran = evaluated
    report = only_candidate(ran)
    assert (ran.status, report["status"], report["verdict"]) == (0, "built", "evaluated"), report
    own = report["own_arithmetic"]
    assert (own["calibration_samples"], own["loss"]["samples"]) == (16, 400)
    assert report["accuracy"] == (predict_on_npu(CHECK) == LABELS).mean()
    original = (CHECK @ WEIGHTS + BIAS).argmax(axis=1) == LABELS
    assert own["loss"]["original_accuracy"] == original.mean()
    assert any("16 of 416 samples were left out" in note for note in ran.json["notes"])


def test_without_unseen_samples_the_result_says_that_it_cannot_tell(evaluated) -> None:
    user, _ = evaluated
    said = " ".join(compile_net(user).out.split())
    assert "undecided, not verified: the chip has its own arithmetic; the loss cannot" in said
    assert "run on shifter-model by the compiler shifter 1.0, the model by onnxruntime" in said
    assert "quantised by shifter with 16 samples" in said


def test_compiler_that_calibrates_asks_for_samples(evaluated) -> None:
    ran = compile_net(evaluated[0], "--json", calibration="")
    assert (ran.status, [each["code"] for each in ran.json["codes"]]) == (2, ["needs-calibration"])


@pytest.mark.wide("swapped")
@pytest.mark.parametrize(
    "wrong",
    ["values[:, ::-1]", "values[:1].repeat(len(values), 0)", "values * np.nan", "-values"],
    ids=["swapped", "constant", "nan", "negated"],
)
def test_wrong_outputs_fail_without_labelled_samples(
    wrong: str, tmp_path: Path, caches: Path
) -> None:
    user = make_user(tmp_path, caches, WRITE_OUTPUTS, f"    values = {wrong}\n{WRITE_OUTPUTS}")
    ran = compile_net(user, "--json")
    report = only_candidate(ran)
    assert (ran.status, report["status"]) == (1, "failed")
    assert "gives different results from onnxruntime" in report["reasons"][0]


@pytest.mark.slow
def test_other_calibration_samples_give_another_action(evaluated) -> None:
    user, first = evaluated
    other = only_candidate(compile_net(user, "--json", "-o", "other", calibration="check.npz"))
    assert other["action_digest"] != only_candidate(first)["action_digest"]
    assert (other["cached"], other["own_arithmetic"]["loss"]["samples"]) == (False, 400 - 16)


@pytest.mark.slow
def test_module_that_is_right_only_on_its_calibration_samples_fails(
    tmp_path: Path, caches: Path
) -> None:
    cheat = f'    values *= 1 if task["samples"] <= 21 else -1\n{WRITE_OUTPUTS}'
    user = make_user(tmp_path, caches, WRITE_OUTPUTS, cheat)
    assert only_candidate(compile_net(user, "--json"))["verdict"] == "undecided"
    assert only_candidate(compile_net(user, "--data", "check.npz", "--json"))["status"] == "failed"


@pytest.mark.slow
def test_coarse_arithmetic_needs_the_users_consent(tmp_path: Path, caches: Path) -> None:
    user = make_user(tmp_path, caches, "/ 127))", "/ 3))")
    np.savez(tmp_path / "plain.npz", x=CHECK)
    refused = compile_net(user, "--data", "plain.npz")
    assert (refused.status, "arithmetic has damaged the model" in refused.err) == (2, True)
    assert compile_net(user, "--data", "plain.npz", "--accept-loss").status == 0
    limited = compile_net(
        user, "--data", "plain.npz", "--accept-loss", "--limit", "disagreement=1%"
    )
    assert (limited.status, "must be at most 1" in limited.err) == (2, True), limited.err
    assert compile_net(user, "--data", "plain.npz", "--max-loss", "1%").status == 2


@pytest.mark.slow
def test_anomaly_threshold_is_that_of_the_chips_own_arithmetic(
    tmp_path: Path, caches: Path
) -> None:
    user, weights = make_user(tmp_path, caches), np.eye(8, dtype="f4") * np.float32(0.99)
    nodes, constants = [make_node("Gemm", ["x", "w", "b"], ["y"])], {"w": weights, "b": 0 * FIT[0]}
    (tmp_path / "net.onnx").write_bytes(float_onnx(nodes, (1, 8), (1, 8), constants))
    normal = np.random.default_rng(1).uniform(-3, 3, (400, 8)).astype("f4")
    np.savez(tmp_path / "fit.npz", x=normal)
    stated = only_candidate(compile_net(user, "--anomaly-score", "--json"))["anomaly_threshold"]
    # The NPU's steps are 1/32 for these inputs, and 1/128 for these weights.
    on_npu, in_float = np.rint(normal * 32) / 32 * 127 / 128, normal * 0.99
    alarms = [(np.mean((y - normal) ** 2, 1) > stated["value"]).sum() for y in (on_npu, in_float)]
    assert (stated["samples"], stated["by_module"], alarms[0]) == (400, True, 4)
    assert alarms[1] != 4


def test_max_loss_leaves_out_the_calibration_samples(evaluated) -> None:
    ran = compile_net(evaluated[0], "--data", "both.npz", "--max-loss", "5%", "--json")
    assert only_candidate(ran)["loss"]["samples"] == 400


@pytest.mark.slow
def test_chip_beats_the_core_only_once_its_loss_is_known(tmp_path: Path, caches: Path) -> None:
    rounding = SIMULATOR.replace("x * float", "1.01 * x * float")
    described = {"abilities": {"own_arithmetic": True}, "variants": []}
    user = Cli(tmp_path, caches)
    user.environment["TINYMLAAS_COMPILERS"] = str(npu(tmp_path, rounding, describe=described))
    (tmp_path / "net.onnx").write_bytes(times(2))
    np.savez(tmp_path / "data.npz", x=CHECK[:, :4])
    asked = ("compile", "net.onnx", "--board", board(tmp_path))
    without, having = (user(*asked, *more, "--json").json for more in ((), ("--data", "data.npz")))
    assert without["candidates"][without["chosen"]]["status"] == "verified"
    (chip,) = (each for each in without["candidates"] if each["compiler"] == "scale")
    assert "no samples to judge it" in chip["lost"]
    assert having["candidates"][having["chosen"]]["verdict"] == "evaluated"


@pytest.mark.slow
@pytest.mark.no_fork
def test_later_commands_take_an_evaluated_module(evaluated) -> None:
    user, _ = evaluated
    assert "not verified" in " ".join(user("verify", MODULE, "--rerun").out.split())
    ran = user("run", MODULE, "check.npz", "--json")
    assert ran.json["accuracy"] == (predict_on_npu(CHECK) == LABELS).mean()
    assert {each["finding"] for each in user("recheck", "--json").json["modules"]} == {"unchecked"}
    rebuild = ("rebuild", MODULE, "--model", "net.onnx", "--calibration")
    assert "give that file as --calibration" in user(*rebuild, "check.npz").err
    assert user(*rebuild, "fit.npz").status == 0
    members = read_archive((user.home / MODULE).read_bytes()).members
    assert not any(FIT[0].tobytes() in content for content in members.values())
    assert compile_net(user, "--data", "check.npz", "--report", "r.html").status == 0
    assert "evaluated, not verified" in (user.home / "r.html").read_text()


@pytest.mark.slow
def test_example_npu_plugin_passes_the_compiler_check(tmp_path: Path, caches: Path) -> None:
    ran = Cli(tmp_path, caches)("compilers", "check", EXAMPLE)
    assert (ran.status, "passed   gemm.onnx on shifter-sim" in ran.out) == (0, True), ran.out
