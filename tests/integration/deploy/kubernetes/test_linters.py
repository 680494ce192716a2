"""What other people's checkers say of the manifests, the build and the release workflow."""

import json
import shutil

import pytest
import yaml

from deploy.check import render
from scripts.image_locks import IMAGES
from tests.integration.deploy.kubernetes.programs import output, run
from tests.support.project.project import ROOT

pytestmark = pytest.mark.slow


def test_checkov_reports_no_unjustified_findings(tmp_path):
    for folder in render.overlays():
        (tmp_path / f"{folder.name}.yaml").write_text(yaml.safe_dump_all(render.objects(folder)))
    shutil.copy(ROOT / "deploy" / "images" / "Dockerfile", tmp_path)
    shutil.copytree(ROOT / ".github", tmp_path / ".github")
    frameworks = ["dockerfile", "github_actions", "kubernetes"]
    ran = run(
        *("checkov", "--skip-download", "--skip-results-upload", "-o", "json", "-d", tmp_path),
        *("--framework", *frameworks),
        CKV_SKIP_PACKAGE_UPDATE_CHECK="true",
    )
    reports = json.loads(ran.stdout)
    assert sorted(each["check_type"] for each in reports) == frameworks
    for report in reports:
        print(report["check_type"], report["summary"])
        failed = report["results"]["failed_checks"]
        assert [(each["file_path"], each["resource"], each["check_id"]) for each in failed] == []
        assert report["summary"]["passed"]
        assert not report["summary"]["parsing_errors"]


def test_workflow_scripts_and_chart_pass_their_linters(chart):
    assert output("actionlint", *(ROOT / ".github" / "workflows").iterdir()) == ""
    assert output("shellcheck", *(ROOT / "deploy").rglob("*.sh")) == ""
    assert "0 chart(s) failed" in output("helm", "lint", "--strict", chart)


def test_buildx_reads_the_bake_file():
    given = {"SOURCE_DATE_EPOCH": "1790000000", "SCHEDULER_PLATFORMS": "linux/amd64,linux/arm64"}
    command = ("docker-buildx", "bake", "-f", "deploy/images/docker-bake.hcl", "--print")
    targets = json.loads(output(*command, **given, VERSION="1.0"))["target"]
    assert sorted(targets) == sorted(IMAGES)
    trees = {"worker-cmsis-nn": ("cmsis-nn",), "worker-tflm": ("cmsis-nn", "tflm")}
    for name, target in targets.items():
        assert target["args"]["IMAGE"] == name
        assert target["args"]["SOURCE_DATE_EPOCH"] == "1790000000"
        assert target["tags"] == [f"tinymlaas/{name}:1.0"]
        assert ("linux/arm64" in target["platforms"]) == (name in ("scheduler", "private-farm"))
        assert set(target["contexts"]) == {"wheel", *trees.get(name, ())}
