"""The wheel of a checkout as Git for Windows makes it, in Windows' Python, alone or with a farm."""

from __future__ import annotations

import json
import os
import pty
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.client.remote.conftest import FLAGS, INT8, TOKEN
from tests.integration.project.install.installed import build
from tests.portable import wine
from tests.portable.tour import BOARD, MODULE, digests
from tests.support.cli.runner import Cli
from tests.support.farm import RunningFarm
from tests.support.models import mlperf
from tests.support.project.project import DIGITS, ROOT
from tinymlaas.sandbox import WorkKind
from tinymlaas.system import guardian

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def windows() -> Iterator[wine.Windows]:
    with guardian.scratch_folder("wine") as folder, wine.windows(folder) as made:
        made.install(str(_build_wheel(folder)))
        yield made


def _build_wheel(folder: Path) -> Path:
    settings = ("-c", "core.symlinks=false", "-c", "core.autocrlf=true")
    subprocess.run(["git", "clone", "-q", *settings, ROOT, folder / "clone"], check=True)
    return build("wheel", folder / "clone", folder / "wheel")


def tinymlaas(
    windows: wine.Windows, cwd: Path, *words: object, status: int = 0, **more: str
) -> str:
    more = {"TINYMLAAS_API_TOKEN": TOKEN} | more
    ran = windows.python("-m", "tinymlaas", *words, cwd=cwd, **more)
    assert ran.returncode == status, ran.stdout + ran.stderr
    return (ran.stderr if status else ran.stdout).decode("cp1252").replace("\r\n", "\n")


def test_portable_tour_script_runs_on_windows(
    windows: wine.Windows, given: Path, tmp_path: Path
) -> None:
    places = (ROOT / "tests/portable/tour.py", given, tmp_path / "Jörg's tour")
    ran = windows.python(*map(wine.path, places), cwd=tmp_path)
    assert b"this is win32" in ran.stdout, ran.stderr.decode("cp1252")


@pytest.fixture(scope="module")
def standalone() -> Iterator[wine.Windows]:
    """Another Windows, since the tests of the client must pass without any extra."""
    with guardian.scratch_folder("wine") as folder, wine.windows(folder) as made:
        made.install(f"tinymlaas[standalone] @ {_build_wheel(folder).as_uri()}")
        yield made


def test_windows_compiles_and_verifies_without_a_sandbox(
    standalone: wine.Windows, tmp_path: Path
) -> None:
    """The keyword spotter is included where MLPerf Tiny's models are."""
    models = list(mlperf.FOLDER.glob("kws_int8.tflite"))
    places = (ROOT / "tests/portable/local_tour.py", DIGITS, tmp_path / "Jörg's тур", *models)
    patient = ",".join(f"{step}.seconds=30m" for step in WorkKind)  # wine crawls on a busy machine
    ran = standalone.python(*map(wine.path, places), cwd=tmp_path, TINYMLAAS_SANDBOX_LIMITS=patient)
    expected = b"%d modules are verified; this is win32" % (2 + len(models))
    assert expected in ran.stdout, ran.stderr.decode("cp1252", "replace")
    print(ran.stdout.decode("cp1252"))  # how long each command took


def test_plain_jobs_are_limited_and_cancelled_on_windows(
    standalone: wine.Windows, tmp_path: Path
) -> None:
    standalone.install("pytest")
    shutil.copy(ROOT / "tests/portable/test_plain_jobs.py", tmp_path)
    ran = standalone.python("-m", "pytest", "--basetemp", "temp", cwd=tmp_path)
    assert ran.returncode == 0, ran.stdout.decode("cp1252", "replace")


def test_farm_compile_on_windows_matches_linux(
    windows: wine.Windows, cli: Cli, url: str, tmp_path: Path
) -> None:
    work = tmp_path / "Jörg's models"
    for folder in (work, cli.home):
        shutil.copytree(DIGITS, folder / "in")
    assert "--no-sandbox" in tinymlaas(windows, work, "compile", INT8.name, *FLAGS, status=1)
    for model, *more in (
        (INT8.name, "--profile", "--export", "arduino", "--report", "report.html"),
        ("digits.onnx", "--int8", "--calibration", "in/calibration_digits.npz"),
    ):
        words = (*FLAGS, "-o", "out", *more)
        here = cli("compile", f"in/{model}", *words).out
        there = tinymlaas(windows, work, "compile", f"in\\{model}", *words, "--farm", url)
        assert "µJ" in here
        summary = here.partition("\nmodule ")[0].splitlines()  # the paths after it differ
        assert there.splitlines()[: len(summary)] == summary
    ours, theirs = (
        {name: digest for name, digest in digests(home / "out").items() if "intoto" not in name}
        for home in (cli.home, work)
    )
    assert len(ours) == 3
    # A machine that cannot link gets each module's image too, to measure it on a board.
    images = [theirs.pop(f"{name}.image") for name in ours if f"{name}.image" in theirs]
    assert len(images) == 2
    assert theirs == ours
    assert "and unchanged" in tinymlaas(windows, work, "verify", f"out\\{MODULE}")
    small = ("compile", "in\\digits_int8.tflite", *FLAGS, "--max-flash", "1k", "--farm", url)
    assert "rejected: " in tinymlaas(windows, work, *small, status=2)


def test_a_board_is_reached_by_a_com_port_and_by_tcp(
    windows: wine.Windows, given: Path, tmp_path: Path
) -> None:
    """Nothing answers there, so the bytes that arrive and the message show that both work."""
    words = ("verify", wine.path(given / MODULE), "--key", wine.path(given / "signer.pub"))
    words += ("--timeout", "1s", "--serial")
    board, port = pty.openpty()
    (windows.folder / "prefix/dosdevices/com77").symlink_to(os.ttyname(port))
    assert "answer" in tinymlaas(windows, tmp_path, *words, "COM77:57600", status=1)
    os.set_blocking(board, False)
    sent = os.read(board, 4)
    with socket.create_server(("127.0.0.1", 0)) as server:
        place = f"tcp://127.0.0.1:{server.getsockname()[1]}"
        assert "answer" in tinymlaas(windows, tmp_path, *words, place, status=1)
        assert server.accept()[0].recv(4) == sent
    assert "cannot be opened" in tinymlaas(windows, tmp_path, *words, "COM78", status=2)


@pytest.mark.parametrize("way", ["http", "amqp"])
def test_job_and_device_commands_work_on_windows(
    windows: wine.Windows, running: RunningFarm, url: str, given: Path, tmp_path: Path, way: str
) -> None:
    variables = {"TINYMLAAS_API_URL": url}
    if way == "amqp":
        windows.install(f"tinymlaas[client] @ {next(windows.folder.glob('wheel/*')).as_uri()}")
        named = ("AWS_", "TINYMLAAS_AMQP", "TINYMLAAS_S3", "TINYMLAAS_QUEUE")
        variables = {k: v for k, v in running.environment.items() if k.startswith(named)}
        variables["TINYMLAAS_KEYRING"] = wine.path(running.folder / "keys/keyring.json")

    def run(*words: object) -> str:
        return tinymlaas(windows, tmp_path, *words, **variables)

    run("submit", wine.path(INT8), *FLAGS, "--job-id", way)
    assert "status      done" in run("watch", way)
    run("fetch", way, "-o", "out")
    assert (tmp_path / "out" / MODULE).read_bytes() == (given / MODULE).read_bytes()
    assert json.loads(run("status", way, "--json"))["board"] == BOARD
    run("devices", "add", "pump-1", "--label", "site=oslo")
    assert "site=oslo" in run("devices", "list")
    assert "no rollout" in run("rollout", "list")
