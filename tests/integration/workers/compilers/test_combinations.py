"""Compiles the cells of the manual's table of formats, targets and options."""

from __future__ import annotations

import functools
import itertools
from pathlib import Path

import pytest

from scripts import reference_combinations as table
from tests.integration.scheduler.services import service
from tests.integration.workers.compilers.model_files import (
    files,
)
from tests.support.optional import needs
from tests.support.workers.compilers.cmsis_nn.stand_in_tree import tree
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.archive import read_archive

__all__ = ["tree"]

ASKED = {
    table.PLAIN: {},
    table.FEATURES: {"features": table.FEATURE_KEYS},
    table.STREAM: {"stream": 1, "time_axis": 1},
    table.STATE: {"state": "auto"},
    table.MAX_LOSS: {"max_loss": "20%"},
}
ONE_VARIANT = {"fpga": "until=verilog"} | dict.fromkeys(
    ("native", "cmsis-nn", "ethos-u"), "objective=latency"
)


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """All cells share a store, so that a model is inspected and quantised only once."""
    return tmp_path_factory.mktemp("combinations")


def case(target: table.Target, kind: str, option: str):
    name = f"{target.compiler}-{kind.replace(' ', '-')}-{option.lstrip('-')}"
    return pytest.param(target, kind, option, id=name)


@pytest.mark.pairwise(each=2)
@pytest.mark.wide("emx-float-TFLite-stream", "emx-int8-TFLite-plain", "iree-int8-TFLite-state")
@pytest.mark.parametrize(
    ("target", "kind", "option"),
    [case(*each) for each in itertools.product(table.TARGETS, table.FORMATS, table.OPTIONS)],
)
def test_documented_format_target_option_combination_is_accurate(
    home: Path,
    cache: Path,
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    target: table.Target,
    kind: str,
    option: str,
) -> None:
    if target.compiler == "ethos-u":
        needs("ethosu", "ethos-u")
    promised = table.cell(target, kind, option)
    model, samples = files(home, kind, with_state=option == table.STATE)
    quantises = promised == table.QUANTISED or option == table.MAX_LOSS
    make_options = functools.partial(
        Options,
        compiler=f"{target.compiler}/{target.kernels}",
        options=ONE_VARIANT.get(target.compiler),
        calibration=samples if quantises else None,
        **ASKED[option],
    )
    if target.compiler == "cmsis-nn":
        monkeypatch.setenv("TINYMLAAS_CMSIS_NN_ROOT", str(request.getfixturevalue("tree")))
    result = service(home, cache).compile(model, target.board, make_options(), tmp_path).result
    if not isinstance(promised, str):
        assert result.status == "rejected", result.reasons
        return
    if promised == table.QUANTISED and "--accept-loss" in " ".join(result.reasons):
        assert result.quantisation.mixed
        asked = make_options(accept_loss=True)
        result = service(home, cache).compile(model, target.board, asked, tmp_path).result
    assert result.status == "done", result.reasons
    chosen = result.candidates[result.chosen]
    manifest = read_archive(Path(result.module).read_bytes()).manifest
    assert manifest.compiler.name == target.compiler
    assert manifest.verification is not None, chosen.reasons
    assert (manifest.front_end is not None) == (option == table.FEATURES)
    assert (manifest.stream is not None) == (option in (table.STREAM, table.STATE))
    assert (chosen.loss is not None) == (option == table.MAX_LOSS)
    if option != table.MAX_LOSS:  # which also races the model as int8
        assert chosen.quantised == (promised == table.QUANTISED)
        assert bool(chosen.emulated) == (promised == table.EMULATED)
