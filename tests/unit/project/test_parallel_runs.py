"""`pytest --processes` runs each test once, and hides no failure."""

from __future__ import annotations

import heapq
import json
import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.parallel import durations
from tests.support.parallel.schedule import Schedule, select_shard
from tests.support.project.project import ROOT

HEADER = """
import atexit, os, signal, pytest
def note(event):
    with open("events", "a") as events:
        print(event, file=events)
"""
PACKAGE_FIXTURE = """
@pytest.fixture(scope="package")
def server():
    note("start")
    yield
    note("stop")
"""


def write_tests(root: Path, sources: dict[str, str]) -> None:
    (root / "pytest.ini").touch()
    for name, source in sources.items():
        path = root / "suite" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        (path.parent / "__init__.py").touch()
        path.write_text(HEADER + source)


def run_pytest(root: Path, *words: str) -> tuple[int, str, list[str]]:
    """Return the exit status, the output, and the events that the tests have noted."""
    (root / "events").write_text("")
    plugins = ["--disable-plugin-autoload", "-ppytest_timeout", "-ptests.support.parallel"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-ra", f"--basetemp={root}/tmp", *plugins, *words],
        cwd=root,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    return done.returncode, done.stdout, (root / "events").read_text().split()


def test_each_file_is_imported_once_and_a_folder_shares_its_fixtures(tmp_path: Path) -> None:
    sources = {
        "a/conftest.py": PACKAGE_FIXTURE,
        "a/test_1.py": "note('import')\ndef test(server): note('a1')",
        "a/test_2.py": "@pytest.mark.slow\ndef test(): note('slow')",
        "a/test_3.py": "def test(server): note('a3')",
        "b/test_1.py": "def test(): note('b1')",
    }
    write_tests(tmp_path, sources)
    # Hypothesis reads the summary's entries, those of deselected tests too.
    options = ("--processes=1", "-m", "not slow", "-p", "hypothesispytest")
    status, output, events = run_pytest(tmp_path, *options)
    assert status == 0, output
    assert events == ["import", "start", "a1", "a3", "stop", "b1"]
    assert output.splitlines()[-1].startswith("3 passed, 1 deselected in ")
    measured = json.loads((tmp_path / "out/durations.json").read_text())
    assert (len(measured["quick"]), measured["slow"]) == (4, {})


def test_each_kind_of_failure_is_reported_and_the_other_files_run(tmp_path: Path) -> None:
    sources = {
        "a/test_asserts.py": "def test(): assert 1 + 1 == 3",
        "a/test_crashes.py": "def test(): os.kill(os.getpid(), signal.SIGKILL)",
        "a/test_exits_on_import.py": "os._exit(0)",
        "a/test_imports.py": "import no_such_library",
        "a/test_passes.py": "def test(): pass",
        "b/conftest.py": "import no_such_library",
        "b/test_hidden.py": "def test(): pass",
    }
    write_tests(tmp_path, sources)
    status, output, _ = run_pytest(tmp_path, "--processes=2")
    assert status == 1
    assert output.splitlines()[-1].startswith("3 failed, 1 passed, 2 errors in "), output
    during_the_run = output.partition("= ERRORS =")[0]
    assert "assert (1 + 1) == 3" in during_the_run
    assert "test_crashes.py::test (call)\nthe test process ended with status -9" in during_the_run
    assert "No module named 'no_such_library'" in during_the_run


def test_failures_after_the_last_test_count(tmp_path: Path) -> None:
    sources = {
        "a/conftest.py": PACKAGE_FIXTURE + "    raise OSError('it did not stop')",
        "a/test_1.py": "def test(server): atexit.register(os.kill, os.getpid(), signal.SIGKILL)",
    }
    write_tests(tmp_path, sources)
    status, output, _ = run_pytest(tmp_path, "--processes=1")
    assert status == 1
    assert output.splitlines()[-1].startswith("1 failed, 1 passed, 1 error in "), output


def test_a_killed_run_goes_on_only_with_the_same_code(tmp_path: Path) -> None:
    kill_controller = "os.path.exists('mended') or os.kill(os.getppid(), signal.SIGKILL)"
    sources = {
        "test_1.py": "def test(): note(1)\ndef test_skips(): pytest.skip('no board')",
        "test_2.py": "def test(): note(2); assert os.path.exists('mended')",
        "test_3.py": f"def test(): note(3); {kill_controller}",
    }
    write_tests(tmp_path, sources)
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org"]
    for words in (["init"], ["add", "."], ["commit", "--no-gpg-sign", "-m", "Add tests"]):
        subprocess.run([*git, *words], cwd=tmp_path, capture_output=True, check=True)
    options = ("--processes=1", "--resume=out/journal")
    assert run_pytest(tmp_path, *options)[0] == -9

    (tmp_path / "mended").touch()
    status, output, events = run_pytest(tmp_path, *options)
    assert (status, events) == (0, ["2", "3"]), output
    assert output.splitlines()[-2].endswith(": no board")
    assert output.splitlines()[-1].startswith("3 passed, 1 skipped in ")

    (tmp_path / "suite/__init__.py").write_text("# changed")
    assert run_pytest(tmp_path, *options)[2] == ["1", "2", "3"]


@pytest.fixture
def seconds() -> dict[str, float]:
    """Files of uneven lengths, about half of which are in one folder."""
    draw = random.Random(0)
    folders = [int(draw.paretovariate(1)) for _ in range(400)]
    return {f"f{folder}/test_{n}.py": draw.expovariate(0.1) for n, folder in enumerate(folders)}


def test_shards_are_equally_long_and_have_each_file_once(seconds: dict[str, float]) -> None:
    shards = [select_shard(seconds, number, 6) for number in range(1, 7)]
    assert [file for shard in shards for file in shard] == sorted(seconds)
    for shard in shards:
        assert abs(sum(shard.values()) - sum(seconds.values()) / 6) <= max(seconds.values())


@pytest.mark.parametrize("is_recorded", [True, False])
def test_processes_end_together_and_share_few_folders(
    seconds: dict[str, float], is_recorded: bool
) -> None:
    schedule = Schedule(ROOT, seconds if is_recorded else dict.fromkeys(seconds, 1.0), processes=4)
    free_at = [(0.0, process) for process in range(4)]
    taken = []
    while file := schedule.take(free_at[0][1]):
        now, process = free_at[0]
        heapq.heapreplace(free_at, (now + seconds[file], process))
        taken.append((file, process))
    assert sorted(file for file, _ in taken) == sorted(seconds)
    assert max(free_at)[0] < 1.05 * sum(seconds.values()) / 4
    setups = {(Path(file).parent, process) for file, process in taken}
    assert len(setups) < 1.3 * len({folder for folder, _ in setups})


def test_every_second_process_takes_the_folders_that_use_servers() -> None:
    broker = "tests/integration/broker/test_a.py"
    toolchain = "tests/integration/module/toolchain/test_a.py"
    unit = "tests/unit/graph/test_a.py"
    schedule = Schedule(ROOT, {unit: 9, toolchain: 5, broker: 1}, processes=3)
    assert [schedule.take(process) for process in range(3)] == [broker, toolchain, unit]


def test_new_durations_replace_old_ones_and_others_are_guessed(tmp_path: Path) -> None:
    for name in ("old.py", "new.py", "gone.py"):
        (tmp_path / name).write_text("def test_it(): pass")
    old = {"quick": {"old.py": 1, "gone.py": 1}, "slow": {"old.py": 50}}
    durations.update(tmp_path, durations.RECORDED, old)
    (tmp_path / "gone.py").unlink()
    durations.update(tmp_path, durations.RECORDED, {"quick": {"old.py": 7}})
    assert durations.read(tmp_path / durations.RECORDED)["quick"] == {"old.py": 7}
    assert durations.estimate(tmp_path, ["old.py", "new.py"], "") == {"old.py": 57, "new.py": 3}
    assert durations.estimate(tmp_path, ["old.py"], "not slow") == {"old.py": 7}
