"""`verify` and `run` with --gdb and --probe, on compiled modules, as a user gives them."""

from __future__ import annotations

import json
import os
import pty
import signal
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest

from tests.integration.scheduler.services import MLPERF
from tests.support.cli.runner import Cli
from tests.support.models import mlperf
from tests.support.models.builders import tiny_onnx
from tests.support.probe import servers
from tests.support.probe.boards import QemuBoard, qemu_board
from tests.support.project.project import DIGITS, ROOT
from tests.support.workers.build.networks import build_with
from tinymlaas.client.jobs import module_download
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.contract.progress import Silent
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.signing.provenance import LOCAL_BUILDER
from tinymlaas.module.signing.trust import Trust
from tinymlaas.module.signing.verify import TrustedKey
from tinymlaas.targets import catalog
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.delivery.signing import ensure_signed
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.registry import CompilerRegistry

MODEL = DIGITS / "digits_int8.tflite"
SAMPLES = DIGITS / "test_digits.npz"
M4 = "mps2-an386"
PATIENT = ("--yes", "--timeout", "120s")


def compiled(cli: Cli, model: Path, board: str, *options: str) -> Path:
    # Any variant may finish first, and the one with specialise=off may have no image.
    variants = ("--compiler", "native", "--option", "specialise=on", "--first")
    done = cli("compile", model, "--board", board, *variants, *options, "--json")
    assert done.status == 0, done.err
    return cli.home / done.json["module"]


def assert_layers_add_up(verification: dict, steps_per_instruction: float, module: Path) -> None:
    """The simulator's count of instructions, from when the module was built, is the truth here."""

    with zipfile.ZipFile(module) as archive:
        work = json.loads(archive.read("verify/work.json"))
    found = verification["measurement"]
    assert verification["numerics"]["bit_exact"]
    assert "unsteady" not in found
    total = work["total"]["instructions"] * steps_per_instruction
    assert verification["cycles"] == pytest.approx(total, rel=0.03)
    assert sum(each["cycles"] for each in found["layers"]) == pytest.approx(
        verification["cycles"], rel=0.01
    )
    for measured, counted in zip(found["layers"], work["layers"], strict=True):
        assert measured["operator"] == counted["operator"]
        expected = counted["work"]["instructions"] * steps_per_instruction
        assert measured["cycles"] == pytest.approx(
            expected, rel=0.1, abs=50 * steps_per_instruction
        )


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Cli:
    return Cli(tmp_path_factory.mktemp("home"), caches)


@pytest.fixture(scope="module")
def module(cli: Cli) -> Path:
    return compiled(cli, MODEL, M4)


@pytest.fixture
def board(tmp_path: Path) -> Iterator[QemuBoard]:
    with qemu_board(tmp_path, M4) as running:
        yield running


def test_verify_over_gdb_asks_for_confirmation_and_then_reports(
    cli: Cli, module: Path, board: QemuBoard
) -> None:
    ours, theirs = pty.openpty()
    try:
        os.write(ours, b"y\n")
        command = [sys.executable, "-m", "tinymlaas", "verify", module, "--gdb", board.gdb]
        done = subprocess.run(
            [*command, "--profile", "--timeout", "120s"],
            env=cli.environment,
            stdin=theirs,
            capture_output=True,
            text=True,
            check=False,
        )
    finally:
        os.close(ours)
        os.close(theirs)
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("Continue?") == 1
    assert "will be paused" in done.stderr
    assert "fetches code over its data bus" in " ".join(done.stderr.split())
    for fact in (
        "bit-exact yes",
        "MHz (measured)",
        "RAM at 0x203f",
        "against the measured ones); only a run from flash can calibrate the modelled time",
        "SOFTMAX",
    ):
        assert fact in " ".join(done.stdout.split())
    board.assert_unharmed()


@pytest.mark.slow
def test_with_a_farms_module_windows_needs_no_compiler(
    cli: Cli, board: QemuBoard, tmp_path: Path, cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    native = BuiltInCompiler("tinymlaas.workers.compilers.native.plugin")
    outcome, store, job = build_with(native, MODEL.read_bytes(), MODEL.name, cache, "portable", M4)
    signer, builder = LocalSigner.generate(), LOCAL_BUILDER
    ensure_signed(
        outcome,
        job,
        BuildTools(CompilerRegistry({}, {}), store, signer, cache, Silent(), builder, "native"),
    )
    where = f"tenants/acme/modules/{outcome.archive_digest}/module.zip"
    status = JobStatus(job_id="j", tenant="acme", status="done", module=where, board=M4)

    class Farm:
        def read(self, key):
            return store.get(type(key)(key.path.removeprefix("tenants/acme/")))

    trust = Trust((TrustedKey(signer.public_key, frozenset([builder])),))
    monkeypatch.setattr(module_download, "is_linux", lambda: False)
    module = Path(module_download.fetch(Farm(), status, trust, tmp_path)[0].module)
    (tmp_path / "farm.pub").write_bytes(signer.public_key.pem)
    keys = ("--key", tmp_path / "farm.pub")

    def on_windows(*words: str | Path) -> subprocess.CompletedProcess[str]:
        code = (
            "from tests.portable.without_posix import become_windows; become_windows(); "
            "from tinymlaas.cli.app import main; main()"
        )
        command = [sys.executable, "-c", code, *words, "--gdb", board.gdb, *PATIENT, *keys]
        environment = cli.environment | {"PATH": "", "PYTHONPATH": str(ROOT)}
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    done = on_windows("verify", module, "--profile", "--json")
    assert done.returncode == 0, done.stderr
    assert_layers_add_up(json.loads(done.stdout)["verification"], 1.6, module)

    run = ("run", module, SAMPLES, "--limit", "40", "--json")
    assert "add --no-sandbox" in on_windows(*run).stderr
    done = on_windows(*run, "--unsafe-no-sandbox")
    assert done.returncode == 0, done.stderr
    found, simulated = json.loads(done.stdout), cli(*run, *keys).json
    assert (found["level"], found["samples"]) == ("measured", 40)
    assert (found["outputs"], found["accuracy"]) == (simulated["outputs"], simulated["accuracy"])

    beside = module.with_name(f"{module.name}.image")
    beside.write_bytes(beside.read_bytes()[:-1] + b"?")
    assert "not the one that the farm has signed" in on_windows("verify", module).stderr
    board.assert_unharmed()


@pytest.mark.wide("SIGINT")
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGHUP"])
def test_a_signal_ends_a_long_run_after_the_board_is_restored(
    cli: Cli, module: Path, board: QemuBoard, tmp_path: Path, name: str
) -> None:
    np.save(tmp_path / "many.npy", np.zeros((50_000, 1, 8, 8), np.float32))
    words = ["run", module, tmp_path / "many.npy", "--gdb", board.gdb, *PATIENT]
    command = [sys.executable, "-m", "tinymlaas", *words]
    with subprocess.Popen(command, env=cli.environment, stderr=subprocess.PIPE, text=True) as child:
        try:
            assert child.stderr is not None
            assert any("of 50,000 samples" in line for line in child.stderr)
            child.send_signal(getattr(signal, name))
            assert f"stopped by {name}; the board was restored" in child.stderr.read()
            assert child.wait(60) == -getattr(signal, name)
        finally:
            child.kill()
    board.assert_unharmed()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "model", "options", "steps"),
    [
        ("hifive1-revb", MODEL, (), 64),
        ("mps3-an547", MODEL, (), 2.048),
        (M4, MODEL, ("--objective", "ram"), 1.6),
    ],
)
def test_probe_times_layers_on_other_cores_and_in_strips(
    cli: Cli, tmp_path: Path, name: str, model: Path, options: tuple[str, ...], steps: float
) -> None:
    module = compiled(cli, model, name, "-o", str(tmp_path), *options)
    with qemu_board(tmp_path, name) as board:
        done = cli("verify", module, "--gdb", board.gdb, *PATIENT, "--profile", "--json")
        assert done.status == 0, done.err
        assert_layers_add_up(done.json["verification"], steps, module)
        board.assert_unharmed()


@pytest.mark.slow
@pytest.mark.parametrize("name", [M4, "mps2-an500", "mps3-an547"])
def test_a_float_module_leaves_the_firmwares_fpu_as_it_was(
    cli: Cli, tmp_path: Path, name: str
) -> None:
    module = compiled(cli, DIGITS / "digits.onnx", name, "-o", str(tmp_path))
    with qemu_board(tmp_path, name) as board:
        done = cli("verify", module, "--gdb", board.gdb, *PATIENT)
        assert done.status == 0, done.err
        board.assert_unharmed()


@pytest.mark.slow
def test_a_float_module_on_risc_v_leaves_the_fpu_as_it_was(cli: Cli, tmp_path: Path) -> None:
    text = cli("boards", "show", "hifive1-revb", "--toml").out.replace("hifive1-revb", "e34")
    with_fpu = 'core = "rv32imafc"\nfpu = "single"\nfloat_abi = "hard"'
    (tmp_path / "e34.toml").write_text(text.replace('core = "rv32imac"', with_fpu))
    model = tmp_path / "tiny.onnx"
    model.write_bytes(tiny_onnx())
    module = compiled(cli, model, str(tmp_path / "e34.toml"))
    with qemu_board(tmp_path, catalog.get(str(tmp_path / "e34.toml"))) as board:
        done = cli("verify", module, "--gdb", board.gdb, *PATIENT)
        assert done.status == 0, done.err
        board.assert_unharmed()


@pytest.mark.slow
def test_verify_starts_pyocd_and_times_the_layers_in_flash(cli: Cli, tmp_path: Path) -> None:
    module = compiled(cli, MODEL, "microbit")
    with servers.microbit(tmp_path) as board:
        before, path = servers.flash_of(board, tmp_path), servers.simulated_pyocd(tmp_path, board)
        done = cli(
            "verify", module, "--probe", "--flash", "--profile", *PATIENT, "--json", PATH=path
        )
        assert done.status == 0, done.err
        assert done.json["verification"]["measurement"]["place"] == "flash"
        assert_layers_add_up(done.json["verification"], 1.024, module)
        assert servers.flash_of(board, tmp_path) == before
        board.assert_unharmed(restarted=True)


@pytest.mark.exhaustive(every=2)
@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.skipif(not MLPERF.is_dir(), reason=mlperf.MISSING)
@pytest.mark.parametrize(("name", "wraps"), [("ad", 0), ("kws", 0), ("ic", 1), ("vww", 1)])
def test_mlperf_tiny_on_the_m4(cli: Cli, tmp_path: Path, name: str, wraps: int) -> None:
    module = compiled(cli, MLPERF / f"{name}_int8.tflite", M4)
    with qemu_board(tmp_path, M4, checked=1 << 19, shift=9) as board:
        done = cli("verify", module, "--gdb", board.gdb, *PATIENT, "--profile", "--json")
        assert done.status == 0, done.err
        assert done.json["verification"]["cycles"] > wraps << 24
        assert_layers_add_up(done.json["verification"], 12.8, module)
        board.assert_unharmed()
