"""The stated time of a model whose time depends on its input."""

from __future__ import annotations

import re

import numpy as np
import pytest
from onnx import TensorProto, helper

from tinymlaas.client.workflows.fit.estimates import _verify_best_boards
from tinymlaas.client.workflows.fit.times import add_times
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.fit import BoardFit, Verdict
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.scheduler.rules.fitting import fit_from_result
from tinymlaas.targets import catalog

DEPTH = 60


def ladder() -> bytes:
    """One tree, in which the input n passes n + 1 branches."""
    ids = range(2 * DEPTH + 1)
    branch = [n % 2 == 0 and n < 2 * DEPTH for n in ids]
    leaves = [n for n in ids if not branch[n]]
    node = helper.make_node(
        "TreeEnsembleRegressor",
        ["x"],
        ["y"],
        domain="ai.onnx.ml",
        n_targets=1,
        nodes_nodeids=list(ids),
        nodes_modes=["BRANCH_LEQ" if each else "LEAF" for each in branch],
        nodes_values=[n / 2 + 0.5 for n in ids],
        nodes_truenodeids=[(n + 1) * branch[n] for n in ids],
        nodes_falsenodeids=[(n + 2) * branch[n] for n in ids],
        **dict.fromkeys(("nodes_treeids", "nodes_featureids"), [0] * len(ids)),
        **dict.fromkeys(("target_treeids", "target_ids"), [0] * len(leaves)),
        target_nodeids=leaves,
        target_weights=[float(n) for n in leaves],
    )
    ends = ([helper.make_tensor_value_info(name, TensorProto.FLOAT, (1, 1))] for name in "xy")
    opsets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 3)]
    graph = helper.make_graph([node], "ladder", *ends)
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()


@pytest.mark.wide("mps2-an386")
@pytest.mark.parametrize("board", ["mps2-an386", "arduino-uno"])
def test_result_states_the_mean_and_the_slowest_of_the_users_samples(board, cli):
    (cli.home / "ladder.onnx").write_bytes(ladder())

    def compile_with(steps, *more):
        np.savez(cli.home / "data.npz", x=np.array(steps, np.float32).reshape(-1, 1, 1))
        order = ("compile", "ladder.onnx", "--board", board, "--data", "data.npz")
        return cli(*order, "--compiler", "native", "--option", "objective=latency", *more)

    (mixed,) = compile_with([0, 0, 0, DEPTH] * 4, "--json").json["candidates"]
    worst = mixed["worst_case"]
    assert (worst["samples"], worst["given"]) == (16, True)
    # A quarter of the samples take the long path, beside which the short one is a small part.
    assert 0.25 * worst["cycles"] < mixed["cycles"] < 0.5 * worst["cycles"]
    assert worst["cycles"] > 3 * DEPTH
    limit = f"{1e3 * (mixed['milliseconds'] + worst['milliseconds']) / 2:.1f}us"
    refused = compile_with([0, 0, 0, DEPTH] * 4, "--max-time", limit)
    assert refused.status == 2
    assert "ms in the worst case" in " ".join((refused.out + refused.err).split())
    accepted = compile_with([0, 1, 2], "--max-time", limit)
    assert "the slowest of 3 of your samples" in " ".join(accepted.out.split())


@pytest.mark.slow
def test_mean_of_the_samples_includes_the_waits_for_a_slow_arena(cli):
    (cli.home / "ladder.onnx").write_bytes(ladder())
    np.savez(cli.home / "data.npz", x=np.zeros((4, 1, 1), np.float32))
    profile = cli("boards", "show", "nucleo-h743zi", "--toml").out
    profile = re.sub(r"(?m)^data_cache_bytes = .*", "data_cache_bytes = 0", profile)
    (cli.home / "slow.toml").write_text(re.sub(r"(ram_wait_states =) \d+", r"\1 200", profile))
    order = ("compile", "ladder.onnx", "--board", "slow.toml", "--compiler", "native", "--json")
    options = [f"--option={each}" for each in ("objective=latency", "memories=two", "fast-ram=0")]
    (given,) = cli(*order, *options, "--data", "data.npz").json["candidates"]
    assert given["cycles"] > 200  # without the waits, one branch takes about 50


@pytest.mark.slow
def test_fit_states_the_mean_and_holds_a_time_limit_against_the_worst_case(cli):
    (cli.home / "ladder.onnx").write_bytes(ladder())
    order = ("ladder.onnx", "--board", "nucleo-l4r5zi", "--compiler", "native", "--json")
    compiled = cli("compile", *order, "--first").json
    report = compiled["candidates"][compiled["chosen"]]
    mean, worst = report["milliseconds"], report["worst_case"]["milliseconds"]
    assert worst > 1.5 * mean
    profile = catalog.get("nucleo-l4r5zi")
    fits = fit_from_result(profile, CompileResult.model_validate(compiled))
    options = Options(compiler="native", max_time=f"{1200 * mean:.2f}us").checked()
    (board,) = add_times(
        cli.home / "ladder.onnx", options, [fits], {profile.name: profile}, Silent()
    )
    assert board.milliseconds == pytest.approx(mean, rel=0.02)
    assert board.verdict is Verdict.UNLIKELY
    assert "in the worst case" in board.reasons[0]


def test_fit_gives_each_board_of_a_core_the_time_error_of_its_own_memory(cli, monkeypatch):
    monkeypatch.setenv("TINYMLAAS_STORE", str(cli.home / "fit-store"))
    model = cli.home / "ladder.onnx"
    model.write_bytes(ladder())
    # The module is built for the second board, which has more memory.
    profiles = {name: catalog.get(name) for name in ("nucleo-l4r5zi", "mps2-an386")}
    fits = [
        BoardFit(
            board=name,
            mcu=profile.mcu,
            core=profile.core,
            verdict=Verdict.FITS,
            flash_capacity=profile.memory[0].length,
            ram_capacity=profile.memory[-1].length,
        )
        for name, profile in profiles.items()
    ]
    options = Options(compiler="native", max_time="1s").checked()
    with_waits, without_waits = add_times(model, options, fits, profiles, Silent())
    assert with_waits.time_error.compared
    assert without_waits.time_error.memory_left_out


def test_result_states_its_first_call_and_its_error_and_warns_of_a_narrow_limit(cli):
    (cli.home / "ladder.onnx").write_bytes(ladder())
    order = ("compile", "ladder.onnx", "--board", "nucleo-l4r5zi", "--compiler", "native")
    order += ("--option", "objective=latency", "--max-time")
    roomy = cli(*order, "1s", "--json")
    (report,) = roomy.json["candidates"]
    worst, first, error = report["worst_case"], report["first_call"], report["time_error"]
    assert first["cycles"] > worst["cycles"]
    assert "the limit of" not in roomy.out + roomy.err

    narrow = cli(*order, f"{1001 * worst['milliseconds']:.4f}us", "--report", "report.html")
    assert narrow.status == 0, narrow.err
    said = " ".join((narrow.out + narrow.err).split())
    assert f"{first['cycles']:,} cycles, with empty caches" in said
    assert "is met by 0.1%, but a real chip may take" in said
    for text in (said, (cli.home / "report.html").read_text()):
        assert f"{error['high']:+.0%} ({error['compared']} measurements on LPC4370" in text
        assert "first call takes" in text

    exported = cli("export", roomy.json["module"], "--as", "cmake", "-o", "exported")
    assert exported.status == 0, exported.err
    readme = next((cli.home / "exported").rglob("README.md")).read_text()
    found = re.search(r"takes ([\d,]+) cycles \(.*?\), with empty caches ([\d,]+) cycles", readme)
    warm, cold = (int(each.replace(",", "")) for each in found.groups())
    assert warm < cold <= first["cycles"]  # an export has the first test input, not the slowest


def test_fit_warns_of_a_float_models_unknown_error_also_after_verifying(cli, monkeypatch):
    """Only integers were compared on the Pico's core, with an error far below this margin."""
    monkeypatch.setenv("TINYMLAAS_STORE", str(cli.home / "fit-store"))
    model, profile = cli.home / "ladder.onnx", catalog.get("rpi-pico")
    model.write_bytes(ladder())
    order = ("ladder.onnx", "--board", profile.name, "--compiler", "native", "--first", "--json")
    result = CompileResult.model_validate(cli("compile", *order).json)
    report = result.candidates[result.chosen]
    assert report.time_error.compared == 0
    limit = f"{1500 * report.worst_milliseconds:.2f}us"
    options = Options(compiler="native", first=True, max_time=limit).checked()
    fits = [fit_from_result(profile, result)]
    (estimated,) = add_times(model, options, fits, {profile.name: profile}, Silent())
    (verified,) = _verify_best_boards(model, options, [estimated], 1, Silent())
    assert verified.time_level is not estimated.time_level
    for board in (estimated, verified):
        assert board.verdict is Verdict.FITS
        assert sum("never compared with a real chip" in each for each in board.reasons) == 1
