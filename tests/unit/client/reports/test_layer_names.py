"""Layers are shown with the user's names, and otherwise by their kind."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.reports.released_modules import MODULES
from tests.support.web.status.facts import report
from tinymlaas.client.inference.profiles import profile_of
from tinymlaas.client.reports.layer_names import rename_layers
from tinymlaas.contract.results.report import CompileResult, ResultStatus
from tinymlaas.module.archive import read_archive
from tinymlaas.targets import catalog


def list_names(
    module: str, own: dict[str, str] | None = None, first: Any = None, **candidate: Any
) -> list[str]:
    """Return the names that are shown for a stored module; `first` changes its first layer."""
    archive = read_archive((MODULES / f"{module}-m4.zip").read_bytes())
    profile = profile_of(archive, catalog.get("nucleo-l4r5zi"))
    layers = (profile.layers[0].model_copy(update=first), *profile.layers[1:])
    profile = profile.model_copy(update={"layers": layers})
    chosen = report("native", **candidate)
    result = CompileResult(status=ResultStatus.DONE, chosen=0, candidates=(chosen,))
    return [x.name for x in rename_layers(profile, result, own or {}, archive.manifest).layers]


@pytest.mark.parametrize("name", ["converted_3", "tinymlaas_written_1", "trees1_2"])
def test_a_generated_name_is_replaced_by_the_kind_of_layer(name: str) -> None:
    assert list_names("trees", first={"name": name}) == ["decision trees"]


def test_the_quantisers_numbers_are_replaced_and_equal_kinds_stay_separate_rows() -> None:
    kinds = ["convolution", "max pool", "convolution", "add", "mean", "convolution"]
    assert list_names("int16", quantised=True)[:6] == kinds
    twice = list_names("int16", first={"operator": "MAX_POOL_2D 0"}, quantised=True)
    assert twice[:2] == ["max pool", "max pool"]


def test_the_users_names_stay_even_if_they_look_generated() -> None:
    assert list_names("trees", {"": "step_1"}) == ["step_1"]
    assert list_names("float", first={"name": "t1"})[:2] == ["t1", "Relu3_0"]


@pytest.mark.parametrize(
    ("name", "shown"),
    [("tinymlaas_1 to tinymlaas_2", "convolution to average pool"), ("a to tinymlaas_2", "a")],
)
def test_layers_that_run_as_one_show_no_generated_name(name: str, shown: str) -> None:
    first = {"operator": "Conv 0 to AveragePool 2", "name": name}
    assert list_names("float", first=first)[0] == shown
