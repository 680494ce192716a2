"""Neither another project's release nor an untested one of ours reaches users."""

import re
import tomllib
from itertools import chain

import yaml
from packaging.requirements import Requirement

from tests.support.project.project import ROOT
from tinymlaas.models.tflite import tflm_host


def test_packages_whose_private_names_we_use_have_an_upper_bound() -> None:
    page = (ROOT / "docs/design/tests-and-releases.md").read_text()
    section = page.split("### Private names")[1].split("\n#")[0]
    cells = re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)
    listed = set(re.findall(r"`(.*?)`", " ".join(cells)))
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    required = [*map(Requirement, chain(*project["optional-dependencies"].values()))]
    assert {"pika", "boto3", "skl2onnx"} <= listed <= {each.name for each in required}
    for each in required:
        if each.name in listed:
            assert {"<", "=="} & {bound.operator for bound in each.specifier}, each


def test_only_the_tflm_whose_bits_we_have_can_be_installed() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    requirements = map(Requirement, chain(*project["optional-dependencies"].values()))
    bounds = [str(wheel.specifier) for wheel in requirements if wheel.name == "tflite-micro"]
    assert bounds == [f"=={tflm_host.EXACT_VERSION}"]


def test_the_tests_of_a_release_get_its_source_trees() -> None:
    jobs = yaml.safe_load((ROOT / ".github/workflows/test-all.yml").read_text())["jobs"]
    script = "\n".join(step.get("run", "") for step in jobs["part"]["steps"])
    variables = set(re.findall(r'echo "(\w+)=\$RUNNER_TEMP/trees/', script))
    (kept_by_sudo,) = re.findall(r"--preserve-env=(\S+)", script)
    assert variables == {"TINYMLAAS_TEST_CMSIS_NN", "TINYMLAAS_TEST_TFLM"}
    assert variables <= set(kept_by_sudo.split(","))
    assert script.index("unpack-trees.sh") < script.index("make test-all")


def test_the_product_does_not_import_unittest() -> None:
    folders = ("tinymlaas", "broker", "scheduler", "storage", "workers")
    files = [file for folder in folders for file in (ROOT / folder).rglob("*.py")]
    assert files
    assert [file for file in files if re.search(r"(from|import) unittest", file.read_text())] == []


def test_a_release_waits_for_all_tests_and_tries_its_wheel_before_it_pushes() -> None:
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]
    needed = [ROOT / jobs[name]["uses"] for name in jobs["release"]["needs"]]
    assert [each.name for each in needed] == ["test.yml", "test-all.yml"]
    assert all("workflow_call:" in each.read_text() for each in needed)
    script = "\n".join(step.get("run", "") for step in jobs["release"]["steps"])
    assert script.index("hatchling build") < script.index("try-wheel.sh") < script.index("--push")
