"""`tinymlaas check` in a real repository, by itself and as CI runners call it."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import numpy as np
import pytest
import yaml

from tests.support.ci_gate.git_history import commit, git
from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.project.project import ROOT
from tests.support.stub_compiler import model

CONFIG = """
[[model]]
file = "m.onnx"
boards = ["nucleo-l4r5zi"]
compiler = "native"
options = { objective = "flash" }
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A repository whose second commit makes its model larger."""
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "tinymlaas.toml").write_text(CONFIG)
    for size in (16, 256):
        (folder / "m.onnx").write_bytes(model(size))
        commit(folder)
    return folder


def test_check_fails_a_regressed_model_until_it_is_allowed(cli: Cli, project: Path) -> None:
    worse = cli("check", "--json", cwd=project)
    (row,) = worse.json["rows"]
    assert (worse.status, worse.json["base"]) == (1, git(project, "rev-parse", "HEAD~1")[:12])
    assert row["now"]["ram_bytes"] - row["before"]["ram_bytes"] >= 4 * (256 - 16)
    assert {"RAM", "time"} <= {fault.split()[0] for fault in row["faults"]}
    assert git(project, "status", "--porcelain") == ""

    config = project / "tinymlaas.toml"
    config.write_text(CONFIG + '[allow]\nflash = "1k"\nram = "4k"\ntime = "5000%"')
    allowed = cli("check", config, "--base", "HEAD~1")
    assert (allowed.status, allowed.out[:26]) == (0, "**tinymlaas check passed**")

    config.write_text(CONFIG + "max_ram = 900")
    (project / "before.json").write_text(worse.out)
    (limited,) = cli("check", "--baseline", "before.json", "--json", cwd=project).json["rows"]
    assert limited["before"] == row["now"]
    assert "900" in " ".join(limited["faults"])


def test_check_reports_a_per_class_limit_as_violated_or_uncertain(cli: Cli) -> None:
    net = Net(1, 3)
    (cli.home / "m.onnx").write_bytes(net.model(net("Relu", "x")))
    answers = np.array([0] * 20 + [1] * 9 + [2])  # one fault of ten is missed
    np.savez(cli.home / "x.npz", x=np.eye(3, dtype="f4")[answers], labels=[0] * 20 + [1] * 10)
    asked = 'data = "x.npz"\nlabels = ["ok", "fault", "off"]\nmeaning = "logits"\n'
    for least, status, said in (
        (95, 1, "the recall of class 'fault' is 90%, and must be at least 95%"),
        (85, 0, "cannot tell whether the recall of class 'fault' is at least 85%"),
    ):
        limits = f'limits = {{ "recall:fault" = "{least}%" }}'
        (cli.home / "tinymlaas.toml").write_text(CONFIG + asked + limits)
        ran = cli("check")
        assert (ran.status, said in ran.out) == (status, True), ran.out + ran.err


@pytest.mark.slow
def test_check_reports_an_untracked_model_as_not_compared(cli: Cli, project: Path) -> None:
    git(project, "rm", "-q", "--cached", "m.onnx")
    (project / ".gitignore").write_text("m.onnx")
    ran = cli("check", "--base", commit(project), cwd=project)
    assert (ran.status, "--baseline" in ran.out) == (0, True)
    shutil.rmtree(project / ".git")
    assert "by limits alone" in cli("check", project).out
    (project / "m.onnx").unlink()
    assert cli("check", project).status == 2


@pytest.mark.slow
@pytest.mark.parametrize("system", ["github", "gitlab"])
def test_ci_steps_fail_in_a_shallow_clone(system: str, cli: Cli, project: Path) -> None:
    base, clone = git(project, "rev-parse", "HEAD~1"), cli.home / "clone"
    git(cli.home, "clone", "-q", "--depth=1", project.as_uri(), str(clone))
    if system == "github":
        action = yaml.safe_load((ROOT / "ci/github/action.yml").read_text())
        step = action["runs"]["steps"][-1]
        script, given = step["run"], {"CONFIG": action["inputs"]["config"]["default"], "BASE": base}
        assert given.keys() <= step["env"].keys()
        given |= {"GITHUB_ACTION_PATH": f"{ROOT}/ci/github", "GITHUB_STEP_SUMMARY": "tinymlaas.md"}
    else:
        (job,) = yaml.safe_load((ROOT / "ci/gitlab.yml").read_text()).values()
        script = "\n".join(job["script"])
        given = job["variables"] | {"tool": str(ROOT), "CI_COMMIT_BEFORE_SHA": "0" * 40}
    shell = ["bash", "-eo", "pipefail", "-c", script]
    assert subprocess.call(shell, cwd=clone, env=given | cli.environment, timeout=600) == 1
    summary = (clone / "tinymlaas.md").read_text()
    assert f"failed**, compared with {base[:12]}" in summary
    assert "RAM grew" in summary
