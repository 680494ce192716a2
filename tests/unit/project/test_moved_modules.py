"""Modules that have moved still import, and unpickle, under their former names."""

from __future__ import annotations

import ast
import importlib
import importlib.util
import pickle
import subprocess
import sys

import pytest

from tests.support.farms.versions.released import released
from tinymlaas import Options, RolloutPlan, UnknownJob
from tinymlaas.former_names import moved
from tinymlaas.samples.readers.labels import class_labels

pytestmark = pytest.mark.filterwarnings("error::DeprecationWarning")

BEFORE_THE_MOVES = "504001e4"
PICKLE = """
import pickle, sys, tinymlaas as t
report = t.CandidateReport(compiler="native", kernels="", status="verified")
things = [t.Options(max_ram="64k"), t.RolloutPlan(), t.UnknownJob("none")]
things.append(t.CompileResult(status="done", candidates=[report]))
sys.stdout.buffer.write(pickle.dumps(things))
"""


def test_every_former_name_leads_to_a_module_that_exists() -> None:
    found = map(moved.find_present_names, moved._PRESENT_NAMES)
    present = [name for names in found for name in names]
    assert len(present) >= len(moved._PRESENT_NAMES)
    assert [name for name in present if importlib.util.find_spec(name) is None] == []


@pytest.mark.parametrize(
    ("former", "package"), [("messages", "contract.job"), ("fleet", "contract.fleets")]
)
def test_a_split_module_has_all_its_released_classes(former: str, package: str) -> None:
    with released(BEFORE_THE_MOVES) as tree:
        source = (tree / f"tinymlaas/contract/{former}.py").read_text(encoding="utf-8")
    classes = {node.name for node in ast.parse(source).body if isinstance(node, ast.ClassDef)}
    assert len(classes) > 10
    for name in (f"tinymlaas.contract.{former}", f"tinymlaas.{package}.{former}"):
        assert classes - set(vars(importlib.import_module(name))) == set()


def test_a_module_of_a_moved_package_has_the_same_objects() -> None:
    former = importlib.import_module("tinymlaas.models.samples.labels")
    assert former.accuracy is class_labels.accuracy


@pytest.mark.parametrize("package", ["tools", "client"])
@pytest.mark.parametrize(
    ("former", "present", "name"),
    [
        ("modules", "running.modules", "run_samples"),
        ("audit.evidence", "checks.audit.evidence", "Evidence"),
        ("outputs.exporting", "outputs.exporting", "Export"),
        ("model_tools.quantisation", "model_preparation.quantisation", "quantise_file"),
        ("module_tools.images", "devices.images", "link_image"),
    ],
)
def test_a_module_that_moved_twice_imports_under_both_former_names(
    package: str, former: str, present: str, name: str
) -> None:
    former_module = importlib.import_module(f"tinymlaas.{package}.{former}")
    present_module = importlib.import_module(f"tinymlaas.{present}")
    assert getattr(former_module, name) is getattr(present_module, name)


def test_a_name_that_never_existed_is_not_found() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"tinymlaas\.models\.samples\.nothing"):
        importlib.import_module("tinymlaas.models.samples.nothing")


def test_what_a_release_has_pickled_opens() -> None:
    with released(BEFORE_THE_MOVES) as tree:
        command = [sys.executable, "-c", PICKLE]
        data = subprocess.run(command, cwd=tree, capture_output=True, check=True).stdout
    assert b"tinymlaas.contract.report" in data
    options, plan, error, result = pickle.loads(data)
    assert (options, plan) == (Options(max_ram="64k"), RolloutPlan())
    assert isinstance(error, UnknownJob)
    assert result.candidates[0].verdict == "near"
