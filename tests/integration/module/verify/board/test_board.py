"""A module's golden inputs on a board of one's own: over a UART, and by semihosting."""

from __future__ import annotations

import re
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.module.verify.board.boards import UARTS, firmware, on_tcp, on_tty, semihosted
from tests.integration.module.verify.board.wires import Wire, babbling, silent
from tests.support.cli.runner import Cli
from tests.support.optional import optional
from tests.support.project.project import DIGITS, ROOT
from tests.support.workers.build.networks import build_with, five_layers
from tinymlaas.client.inference import modules, profiles
from tinymlaas.contract.errors import Failure, UsageError, VerificationError
from tinymlaas.contract.module.manifest import Level
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.signing.provenance import ExternalParameters
from tinymlaas.module.verify.board.harness_export import Transport, write_harness_export
from tinymlaas.module.verify.board.protocol import BoardFailed
from tinymlaas.module.verify.replay import archive_run
from tinymlaas.module.verify.run_job import RunResult
from tinymlaas.storage import keys
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler

PATIENCE = 60.0


def module(board: str, cache: Path, seed: int = 3) -> Archive:
    compiler = BuiltInCompiler("tinymlaas.workers.compilers.native.plugin")
    data = five_layers(seed)
    outcome, store, _ = build_with(compiler, data, "net.tflite", cache, "portable", board)
    assert outcome.archive_digest is not None, outcome.report.reasons
    return read_archive(store.get(keys.module_archive(outcome.archive_digest)))


@pytest.fixture(scope="module")
def arm(cache: Path) -> Archive:
    return module("nucleo-l4r5zi", cache)


@pytest.fixture(scope="module")
def other(cache: Path) -> Archive:
    return module("nucleo-l4r5zi", cache, seed=4)


def test_cortex_m_over_a_tty_gives_the_golden_outputs(arm: Archive, tmp_path: Path) -> None:
    image, machine = firmware(arm, Transport.UART, UARTS[arm.manifest.target.core], tmp_path)
    with on_tty(image, machine) as place:
        for _ in range(2):  # the harness serves one after the other
            found = archive_run.replay_on_board(arm, place, PATIENCE)
            assert (found.level, found.simulator) == (Level.MEASURED, "")
            assert place in found.machine
            assert found.numerics.bit_exact
            assert (found.instructions, found.stack_bytes) == (None, None)
    # However fast the simulator is, the advised correction makes the model say the measured time.
    board = profiles.board_of(arm, "net-nucleo-l4r5zi.zip")
    check = profiles.check_timing(arm, board, found.milliseconds)
    timing = board.timing.model_copy(update={"correction": check.correction})
    corrected = profiles.profile_of(arm, board.model_copy(update={"timing": timing}))
    assert corrected.milliseconds == pytest.approx(found.milliseconds, rel=0.02)


def test_layer_times_add_up_to_the_inference_time(arm: Archive) -> None:
    profile = profiles.profile_of(arm, catalog.get("nucleo-l4r5zi"))
    layers, manifest = profile.layers, arm.manifest
    assert sum(layer.cycles for layer in layers) == pytest.approx(profile.cycles, abs=150)
    assert profile.instructions == pytest.approx(manifest.verification.instructions, rel=0.02)
    assert max(layer.ram_bytes for layer in layers) <= manifest.arena.size
    assert 0 < sum(layer.flash_bytes for layer in layers) < manifest.footprint.flash_bytes
    with pytest.raises(UsageError, match="rpi-pico has a cortex-m0plus"):
        profiles.board_of(arm, "net.zip", "rpi-pico")


@pytest.mark.slow
def test_noisy_serial_line_slows_the_run_but_corrupts_no_output(
    arm: Archive, tmp_path: Path
) -> None:
    image, machine = firmware(arm, Transport.UART, UARTS[arm.manifest.target.core], tmp_path)
    with on_tcp(image, machine) as place, Wire(place, flipped=(100, 300), lost=(200,)) as wire:
        assert archive_run.replay_on_board(arm, wire.place, PATIENCE).numerics.bit_exact
        assert wire.harmed == 6, wire.harmed


def test_an_rv32_counts_its_instructions(cache: Path, tmp_path: Path) -> None:
    archive = module("hifive1-revb", cache)
    image, machine = firmware(
        archive, Transport.UART, UARTS[archive.manifest.target.core], tmp_path
    )
    with on_tcp(image, machine) as place:
        found = archive_run.replay_on_board(archive, place, PATIENCE)
    before = archive.manifest.verification
    assert before is not None
    assert before.instructions is not None
    assert found.numerics.bit_exact
    # the exported harness is other code around the call, of some ten instructions
    assert found.instructions == pytest.approx(before.instructions, abs=20)


def test_an_esp32_c3_counts_cycles_with_its_own_counter(cache: Path, tmp_path: Path) -> None:
    """QEMU has no such chip, so the program that it runs has standard CSRs in their place."""
    board = catalog.get("esp32-c3-devkitm-1")
    archive = module(board.name, cache)
    files = write_harness_export(archive, Transport.UART, "net.zip", board)
    image, _ = firmware(archive, Transport.UART, "uart_16550.c", tmp_path / "real", files)
    listing = subprocess.check_output(["riscv64-unknown-elf-objdump", "-d", image], text=True)
    accesses = "\n".join(line for line in listing.splitlines() if "\tcsr" in line)
    counters = set(re.findall("0x7e[012]|instret|cycle", accesses))
    assert counters == {"0x7e0", "0x7e1", "0x7e2"}
    standard = files["ticks_espressif.c"].replace(b"0x7e2", b"mcycle")
    files["ticks_espressif.c"] = re.sub(b"0x7e[01]", b"mscratch", standard)
    image, machine = firmware(archive, Transport.UART, "uart_16550.c", tmp_path / "played", files)
    with on_tcp(image, machine) as place:
        found = archive_run.replay_on_board(archive, place, PATIENCE)
    assert found.instructions is None
    assert found.cycles == pytest.approx(archive.manifest.verification.instructions, rel=0.02)
    for port, known in ((Transport.SEMIHOSTING, board), (Transport.UART, None)):
        assert "ticks_none.c" in write_harness_export(archive, port, "net.zip", known)


@pytest.mark.parametrize(
    "folder", ["0f2ca88:workers/verify/harness", "43a7133e:tinymlaas/verify/harness"]
)
def test_a_harness_of_an_earlier_release_still_answers(
    folder: str, arm: Archive, tmp_path: Path
) -> None:
    commit = ["git", "cat-file", "-e", folder.partition(":")[0]]
    if subprocess.run(commit, cwd=ROOT, capture_output=True, check=False).returncode:
        pytest.skip(optional("this checkout has no history"))
    files = write_harness_export(arm, Transport.UART, "net.zip")
    for name in ("harness_uart.c", "harness_uart.h", "port.h", "measure_plain.c", "ticks_none.c"):
        files[name] = subprocess.check_output(["git", "show", f"{folder}/{name}"], cwd=ROOT)
    image, machine = firmware(arm, Transport.UART, "uart_cmsdk.c", tmp_path, files)
    with on_tcp(image, machine) as place:
        found = archive_run.replay_on_board(arm, place, PATIENCE)
    assert found.numerics.bit_exact
    can_repeat = b"REPEAT" in files["harness_uart.c"]
    assert (found.timed_by, found.cycles) == ("this computer's clock" if can_repeat else "", None)


def test_board_with_wrong_outputs_fails_verification(
    arm: Archive, other: Archive, tmp_path: Path
) -> None:
    core = arm.manifest.target.core
    swapped = {p: d for p, d in other.members.items() if p.startswith(("lib/", "include/"))}
    wrong = replace(arm, members={**arm.members, **swapped})
    image, machine = firmware(wrong, Transport.UART, UARTS[core], tmp_path / "wrong")
    with on_tcp(image, machine) as place, pytest.raises(VerificationError, match="is off by"):
        archive_run.replay_on_board(arm, place, PATIENCE)
    image, machine = firmware(other, Transport.UART, UARTS[core], tmp_path / "other")
    with on_tcp(image, machine) as place, pytest.raises(VerificationError, match="another module"):
        archive_run.replay_on_board(arm, place, PATIENCE)


def test_bit_exact_module_must_be_bit_exact_on_the_board(arm: Archive) -> None:
    before = arm.manifest.verification
    assert before is not None
    assert (before.numerics.bit_exact, before.numerics.tolerance) == (True, 0.0)
    golden = decode_golden(arm.members)
    answers = split_samples(golden.outputs, golden.samples)
    ran = RunResult(
        outputs=tuple(tuple(each) for each in answers),
        instructions=None,
        instructions_by_sample=(),
        stack_bytes=None,
        machine="a board",
        simulator="",
        level=Level.MEASURED,
    )
    assert archive_run.verify_golden(arm, golden, ran).numerics.tolerance == 0.0
    first = answers[0][0].copy()
    first.flat[0] ^= 1  # one step, which is well within what other compilers are allowed
    off = replace(ran, outputs=((first, *answers[0][1:]), *ran.outputs[1:]))
    with pytest.raises(VerificationError, match="more than the 0 allowed"):
        archive_run.verify_golden(arm, golden, off)


def test_semihosting_writes_an_output_file_to_verify(
    arm: Archive, other: Archive, tmp_path: Path
) -> None:
    image, machine = firmware(arm, Transport.SEMIHOSTING, "semihosted.c", tmp_path)
    (tmp_path / "inputs.bin").write_bytes((tmp_path / "harness/inputs.bin").read_bytes())
    stream = semihosted(image, machine, tmp_path)
    found = archive_run.verify_output_file(arm, stream, "outputs.bin")
    assert (found.level, found.numerics.bit_exact) == (Level.MEASURED, True)
    with pytest.raises(VerificationError, match="is off by"):
        archive_run.verify_output_file(other, stream, "outputs.bin")
    with pytest.raises(VerificationError, match="did it run to completion"):
        archive_run.verify_output_file(arm, stream[:-1], "outputs.bin")


def test_silent_or_garbled_board_gives_a_one_line_error(arm: Archive, tmp_path: Path) -> None:
    for playing in (silent, babbling):
        with playing() as place, pytest.raises(BoardFailed) as caught:
            archive_run.replay_on_board(arm, place, 1.5)
        (reason,) = caught.value.reasons
        assert reason.startswith(
            f"no answer from the board at {place} within 1.5 s: is the harness"
        )
    for place, error in (
        ("tcp://127.0.0.1:1", Failure),
        (str(tmp_path / "ttyNONE"), UsageError),
        (str(tmp_path), UsageError),
        ("/dev/null", UsageError),
        (f"{tmp_path}/tty:99000000", UsageError),
        ("tcp://nowhere", UsageError),
    ):
        with pytest.raises(error) as said:
            archive_run.replay_on_board(arm, place, 1.5)
        assert len(said.value.reasons) == 1


def test_the_same_module_gives_the_same_harness(arm: Archive, cache: Path) -> None:
    ours = (bytes(Path(__file__).parents[5]), bytes(cache))
    for port in Transport:
        files = write_harness_export(arm, port, "the net.zip")
        assert files == write_harness_export(arm, port, "the net.zip")
        assert b"tinymlaas verify 'the net.zip' --" in files["README.md"]
        assert b"MODULE" not in files["README.md"]
        told = b"".join(data for path, data in files.items() if ".a" not in path)
        assert not any(folder in told for folder in ours)


def test_a_harness_is_written_into_a_new_folder_only(arm: Archive, tmp_path: Path) -> None:
    target = arm.manifest.target
    asked = ExternalParameters(model="0" * 64, name="net", target=target, compiler="auto")
    checked = modules.CheckedModule(arm, "a signer", asked)
    folder = tmp_path / "harness"
    assert "README.md" in modules.export_harness(checked, "my-net.zip", "uart", folder)
    assert "verify my-net.zip --serial" in (folder / "README.md").read_text()
    for place, reason in (
        (folder, "it is not empty; name a new or empty folder"),
        (folder / "README.md", "is not a folder"),
    ):
        with pytest.raises(UsageError, match=reason):
            modules.export_harness(checked, "my-net.zip", "uart", place)


@pytest.mark.slow
@pytest.mark.parametrize("board", ["nucleo-l4r5zi", "hifive1-revb"])
def test_cli_verifies_the_digits_module_on_a_board(
    board: str, tmp_path: Path, caches: Path
) -> None:
    cli = Cli(tmp_path, caches)
    model = DIGITS / "digits.onnx"
    done = cli("compile", model, "--board", board, "--json", "-o", tmp_path)
    assert done.status == 0, done.err
    path = Path(done.json["module"])
    archive = read_archive(path.read_bytes())
    told = cli("harness", path, "-o", tmp_path / "exported")
    assert told.status == 0, told.err
    assert (tmp_path / "exported" / "README.md").exists()
    assert f"verify {path.name} --serial" in (tmp_path / "exported" / "README.md").read_text()
    image, machine = firmware(
        archive, Transport.UART, UARTS[archive.manifest.target.core], tmp_path / "f"
    )
    with on_tcp(image, machine) as place:
        ran = cli("verify", path, "--serial", place, "--timeout", "60s")
        assert ran.status == 0, ran.err
        assert f"the board at {place} (as stated by its user)" in ran.out
        assert f"modelled for {board}: " in ran.out
        found = cli("verify", path, "--serial", place, "--timeout", "60s", "--json").json
    assert found["verification"]["level"] == "measured"
    assert found["verification"]["numerics"]["max_rel_error"] < 1e-4
    check, took = found["model_check"], found["verification"]["milliseconds"]
    chosen = done.json["candidates"][done.json["chosen"]]
    # The board times the first sample, and a compile states the mean of all: soft floats differ.
    first = profiles.profile_of(archive, catalog.get(board)).milliseconds
    assert check["modelled_milliseconds"] == first
    assert first == pytest.approx(chosen["milliseconds"], rel=0.1)
    assert check["error"] == pytest.approx(first / took - 1, abs=1e-3)
    quiet = cli("verify", path, "--serial", "tcp://127.0.0.1:1")
    assert (quiet.status, len(quiet.lines)) == (1, 1)
    assert cli("verify", path, "--rerun", "--serial", "x").status == 2
