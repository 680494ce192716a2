"""The sandbox in a container of a pod under Pod Security `restricted`."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.integration.deploy.pods import seccomp
from tests.integration.deploy.pods.container import Container, Mount, run
from tests.support.project.project import DIGITS, ROOT

_COPIED = ("tests", "examples", "pyproject.toml", "scripts")
CHECK = "from tinymlaas import sandbox; sandbox.check()"


def contained(*arguments: str, **changes: object) -> Container:
    """Return a worker's container with our tests in its image."""
    facts: dict[str, object] = {
        "arguments": arguments,
        "variables": {"HOME": "/tmp"},
        "mounts": [Mount("/tmp", size=4 << 30)],
        "directory": str(ROOT),
        "extra": tuple(ROOT / name for name in _COPIED),
    }
    return Container(**facts | changes)  # type: ignore[arg-type]


def pytest_inside(log: Path, *words: str, seconds: float = 300.0) -> None:
    """Run tests of ours within."""
    command = ("python", "-m", "pytest", "-q", "-p", "no:cacheprovider", *words)
    status, said = run(contained(*command), log, seconds)
    assert status == 0, said[-4000:]
    assert " passed" in said


def test_a_job_sees_no_process_but_its_own(tmp_path: Path) -> None:
    status, said = run(
        contained("python", "-m", "tests.integration.deploy.pods.victim"), tmp_path / "log"
    )
    assert status == 0, said
    found = json.loads(said)
    assert found.pop("listed") == found.pop("self")
    assert found == {"a child's own": "is not there"}


def test_sandbox_in_a_pod_limits_memory_threads_and_processes(tmp_path: Path) -> None:
    tests = "tests/integration/sandbox/test_sandbox.py"
    pytest_inside(tmp_path / "log", tests, "-k", "sees_nothing or memory or threads")


def test_missing_namespace_permission_is_reported_with_a_hint(tmp_path: Path) -> None:
    plain = seccomp.compiled(seccomp.runtime_default())
    command = ("python", "-c", CHECK)
    status, said = run(contained(*command, filter=plain), tmp_path / "log")
    assert status == 1
    last = said.strip().splitlines()[-1]
    assert "NotInstalled: there is no sandbox: " in last
    assert "deploy/node/README.md" in last


@pytest.mark.slow
@pytest.mark.parametrize("suite", ["tests/integration/sandbox", "tests/security/test_escape.py"])
def test_sandbox_test_suites_pass_inside_a_restricted_pod(suite: str, tmp_path: Path) -> None:
    # Those tests act as Ubuntu by a write to /proc/sys, which is read-only in a container.
    but = "--ignore=tests/integration/sandbox/test_standalone_jobs.py"
    pytest_inside(tmp_path / "log", suite, but, "-m", "not slow", seconds=1800)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "simulator"),
    [
        ("nucleo-l4r5zi", "mps2-an386"),
        ("arduino-mega2560", "simavr"),
        ("esp32-c3-devkitm-1", "virt"),
        pytest.param("mps3-an547", "mps3-an547", marks=pytest.mark.exhaustive),
        ("host", "host"),
    ],
)
@pytest.mark.parametrize("compiler", ["native", "tvm"])
def test_every_build_step_runs_inside_a_restricted_pod(
    board: str, simulator: str, compiler: str, tmp_path: Path
) -> None:
    """TensorFlow quantises, TVM and our own compile, gcc and ld link, QEMU and simavr run, LiteRT,
    onnxruntime and TFLM compute the reference.
    """
    given = ("--calibration", str(DIGITS / "calibration_digits.npz"), "--compiler", compiler)
    command = ("python", "-m", "tinymlaas", "compile", str(DIGITS / "digits.onnx"), "--json")
    container = contained(*command, "--board", board, *given, "-o", "/tmp/out")
    status, said = run(container, tmp_path / "log", 900)
    assert status == 0, said[-4000:]
    report = json.loads(said[said.index("{") :])
    candidates = {(each["compiler"], each["status"]) for each in report["candidates"]}
    assert (compiler, "verified") in candidates
    assert report["quantisation"] is not None
    chosen = report["candidates"][report["chosen"]]
    assert chosen["sandbox"] == "bubblewrap"
    assert chosen["machine"].startswith(simulator)


@pytest.mark.slow
@pytest.mark.parametrize(("compiler", "board"), [("iree", "nucleo-l4r5zi"), ("fpga", "icebreaker")])
def test_self_locating_compilers_run_inside_a_restricted_pod(
    compiler: str, board: str, tmp_path: Path
) -> None:
    command = ("python", "-m", "tinymlaas", "compile", str(DIGITS / "digits_int8.tflite"), "--json")
    container = contained(*command, "--board", board, "--compiler", compiler, "-o", "/tmp/out")
    status, said = run(container, tmp_path / "log", 900)
    assert status == 0, said[-4000:]
    report = json.loads(said[said.index("{") :])
    chosen = report["candidates"][report["chosen"]]
    assert (chosen["compiler"], chosen["status"]) == (compiler, "verified")
    assert chosen["sandbox"] == "bubblewrap"
