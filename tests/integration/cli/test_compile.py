"""The main job from the command line, on a small model."""

import shlex
import shutil
import stat
import subprocess
import zipfile
from pathlib import Path

import jsonschema
import numpy as np
import pytest

from tests.support.cli.models import small_onnx, write
from tests.support.cli.runner import Cli, Ran
from tests.support.project.project import PLUGIN
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.targets import catalog

# One candidate, where the choice does not matter: the race has tests of its own.
NATIVE = ("--compiler", "native", "--option", "objective=latency")


@pytest.fixture
def model(tmp_path: Path) -> Path:
    return write(tmp_path, "Small-1.onnx", small_onnx().SerializeToString())


@pytest.fixture(scope="module")
def first(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> tuple[Path, Ran]:
    """The home of a user who has compiled `model` once, and what that command said."""
    user = Cli(tmp_path_factory.mktemp("home"), caches)
    model = write(user.home, "Small-1.onnx", small_onnx().SerializeToString())
    return user.home, user("compile", model, *NATIVE, "--board", "nucleo-l4r5zi", "--json")


@pytest.fixture
def cli(cli: Cli, first: tuple[Path, Ran]) -> Cli:
    """A command line in a copy of that home."""
    shutil.copytree(first[0], cli.home, dirs_exist_ok=True)
    return cli


def compile_for(cli: Cli, model: Path, board: str, out: Path, **environment: str) -> dict:
    ran = cli("compile", model, *NATIVE, "--board", board, "-o", out, "--json", **environment)
    assert ran.status == 0, ran.err
    jsonschema.validate(ran.json, CompileResult.model_json_schema())
    return dict(ran.json)


def chosen_of(result: dict) -> dict:
    return dict(result["candidates"][result["chosen"]])


@pytest.mark.parametrize(
    ("board", "machine"),
    [
        ("nucleo-l4r5zi", "mps2-an386"),
        pytest.param("rpi-pico", None, marks=pytest.mark.slow),
        pytest.param("mps2-an385", "mps2-an385", marks=pytest.mark.slow),
        pytest.param("mps2-an500", "mps2-an500", marks=pytest.mark.slow),
        pytest.param("mps2-an505", "mps2-an505", marks=pytest.mark.slow),
        pytest.param("mps3-an547", "mps3-an547", marks=pytest.mark.slow),
        pytest.param("hifive1-revb", None, marks=pytest.mark.slow),
        ("arduino-mega2560", None),
        pytest.param("host", "host", marks=pytest.mark.slow),
    ],
)
def test_every_kind_of_core_is_verified(
    cli: Cli, model: Path, tmp_path: Path, board: str, machine: str | None
) -> None:
    result = compile_for(cli, model, board, tmp_path / "out")
    chosen = result["candidates"][result["chosen"]]
    assert chosen["status"] == "verified"
    assert chosen["level"] == ("measured" if board == "host" else "simulated")
    assert chosen["size_level"] == "linked"
    assert chosen["max_rel_error"] <= 1e-4
    assert chosen["flash_bytes"] > 16 * 4 * 4
    assert chosen["ram_bytes"] >= (16 + 4) * 4
    assert machine in (None, chosen["machine"])


@pytest.mark.slow
def test_msp430_is_linked_and_run(cli: Cli, model: Path, tmp_path: Path) -> None:
    result = compile_for(cli, model, "msp-exp430fr5994", tmp_path / "out")
    chosen = result["candidates"][result["chosen"]]
    levels = (chosen["level"], chosen["size_level"])
    assert (chosen["status"], levels) == ("verified", ("simulated", "linked"))
    assert chosen["instructions"] > 0
    ran = cli("compile", model, *NATIVE, "--board", "msp-exp430fr5994", "-o", tmp_path, "--profile")
    assert "no profile by layer: it needs a Cortex-M or RV32 board" in ran.err


@pytest.mark.no_fork
def test_the_same_command_twice_gives_the_same_bytes_and_compiles_once(
    cli: Cli, model: Path, tmp_path: Path, first: tuple[Path, Ran]
) -> None:
    once = first[1].json
    # Whatever were built again would fail: no tool is within reach.
    no_tools = {"PATH": str(tmp_path), "TINYMLAAS_TOOLCHAIN": "gcc", "TINYMLAAS_SIMULATOR": "qemu"}
    again = compile_for(cli, model, "nucleo-l4r5zi", tmp_path / "two", **no_tools)
    assert not chosen_of(once)["cached"]
    assert chosen_of(again)["cached"]
    shutil.rmtree(cli.home / "store")
    anew = compile_for(cli, model, "nucleo-l4r5zi", tmp_path / "three")
    assert not chosen_of(anew)["cached"]
    for name in ("small_1-nucleo-l4r5zi.zip", "small_1-nucleo-l4r5zi.zip.intoto.jsonl"):
        one, two, three = first[0] / name, tmp_path / "two" / name, tmp_path / "three" / name
        assert one.read_bytes() == two.read_bytes() == three.read_bytes()
    assert once["action_digest"] == again["action_digest"] == anew["action_digest"]


def test_verify_and_rerun_from_the_archive_alone(cli: Cli, model: Path, tmp_path: Path) -> None:
    result = compile_for(cli, model, "nucleo-l4r5zi", tmp_path / "out")
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    module = Path(result["module"])
    for path in (module, module.with_name(module.name + ".intoto.jsonl")):
        shutil.copy(path, elsewhere)
    public = cli.home / ".config" / "tinymlaas" / "development.pub"
    shutil.rmtree(cli.home / "store")
    ran = cli("verify", elsewhere / module.name, "--key", public, "--rerun", "--json")
    assert ran.status == 0, ran.err
    found = ran.json["verification"]
    assert found["instructions"] == chosen_of(result)["instructions"]
    assert found["level"] == "simulated"


def test_the_development_key_is_announced_once_and_private(
    cli: Cli, model: Path, first: tuple[Path, Ran]
) -> None:
    again = cli("compile", model, *NATIVE, "--board", "nucleo-l4r5zi")
    assert "development signing key" in first[1].err
    assert "development signing key" not in again.err
    key = cli.home / ".config" / "tinymlaas" / "development.key"
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    assert cli("keys", "show").out == key.with_suffix(".pub").read_text()


@pytest.mark.slow
def test_forged_modules_are_refused_with_the_reason(cli: Cli, model: Path, tmp_path: Path) -> None:
    result = compile_for(cli, model, "host", tmp_path / "out")
    module = Path(result["module"])
    envelope = module.with_name(module.name + ".intoto.jsonl")
    other = Cli(tmp_path / "other", tmp_path)
    other.home.mkdir()
    unknown = other("verify", module)  # nobody there yet whose key could be trusted
    assert (unknown.status, list(other.home.iterdir())) == (2, [])
    assert "--key" in unknown.lines[0]
    assert "development signing key" in other("keys", "show").err
    stranger = other.home / ".config" / "tinymlaas" / "development.pub"
    ran = cli("verify", module, "--key", stranger)
    assert ran.status == 2
    assert "key" in ran.lines[0]
    good = envelope.read_bytes()
    for content, reason in ((good[:-9], "malformed"), (b"", "missing or empty")):
        envelope.write_bytes(content)
        ran = cli("verify", module)
        assert ran.status == 2
        assert reason in ran.lines[0]
    envelope.write_bytes(good)
    data = bytearray(module.read_bytes())
    data[len(data) // 2] ^= 1
    module.write_bytes(data)
    ran = cli("verify", module)
    assert ran.status == 2
    assert "chang" in ran.lines[0] or "differs" in ran.lines[0]


def test_run_command_accepts_user_samples(cli: Cli, model: Path, tmp_path: Path) -> None:
    result = compile_for(cli, model, "nucleo-l4r5zi", tmp_path / "out")
    x = np.random.default_rng(3).standard_normal((5, 1, 16)).astype(np.float32)
    np.savez(tmp_path / "data.npz", x=x, labels=np.zeros(5, np.int64))
    ran = cli("run", result["module"], tmp_path / "data.npz", "--limit", "4", "--json")
    assert ran.status == 0, ran.err
    assert ran.json["samples"] == 4
    assert len(ran.json["outputs"][0][0]) == 4
    labels = [max(range(4), key=lambda i, o=o: o[0][i]) for o in ran.json["outputs"]]
    assert ran.json["accuracy"] == labels.count(0) / 4


def test_compile_text_output_shows_the_key_facts(cli: Cli, model: Path, tmp_path: Path) -> None:
    shutil.rmtree(cli.home / "store")
    ran = cli("compile", model, "--board", "nucleo-l4r5zi", "-o", tmp_path)
    assert ran.status == 0
    words = ("verified", "simulated", "flash", "float32", "small_1-nucleo-l4r5zi.zip")
    for word in words:
        assert word in ran.out
    assert "compiling" in ran.err
    for jargon in ("mps2-an386", "native/portable", "second reference", "did not race"):
        assert jargon not in ran.out + ran.err
    command = shlex.split(ran.out.partition("\nnext ")[2].splitlines()[0])
    assert command[:2] == ["tinymlaas", "export"]
    assert cli(*command[1:]).status == 0
    details = cli("compile", model, "--board", "nucleo-l4r5zi", "-o", tmp_path, "--details")
    for word in (*words, "mps2-an386", "native/portable", "instructions per inference"):
        assert word in details.out


@pytest.mark.slow
def test_assumed_dynamic_dimension_is_reported_once(cli: Cli, tmp_path: Path) -> None:
    model = write(tmp_path, "open.onnx", small_onnx(shape=("N", 16)).SerializeToString())
    result = cli("compile", model, *NATIVE, "--board", "nucleo-l4r5zi", "-o", tmp_path, "--json")
    note, advice = result.json["notes"]
    assert "--option weights=ram" in advice  # this board's flash has wait states
    assert "'x' (N, 16) is dynamic: using 1" in note
    asked = (["inspect", model], ["fit", model, *NATIVE])
    for ran in (result, *(cli(*arguments, "--json") for arguments in asked)):
        assert ran.status == 0
        assert ran.err.count(note) == 1


def test_inspect_command_describes_the_model(cli: Cli, model: Path) -> None:
    ran = cli("inspect", model, "--json")
    assert ran.json["macs"] == 64
    assert ran.json["weight_bytes"] == 256
    text = cli("inspect", model)
    assert "MatMul" in text.out
    assert "estimated" in text.out


def test_compilers_command_lists_built_in_and_external_compilers(cli: Cli) -> None:
    ran = cli("compilers", "--json", TINYMLAAS_COMPILERS=str(PLUGIN))
    names = [entry["description"]["name"] for entry in ran.json["compilers"]]
    assert names == ["cmsis-nn", "elementwise", "emx", "iree", "native", "tflm", "tvm"]
    assert "elementwise" in cli("compilers", TINYMLAAS_COMPILERS=str(PLUGIN)).out


def test_boards_command_lists_shows_and_checks_boards(cli: Cli, tmp_path: Path) -> None:
    assert "nucleo-l4r5zi" in cli("boards").out
    shown = cli("boards", "show", "nucleo-l4r5zi")
    assert "cortex-m4" in shown.out
    listed = cli("boards", "--json").json["boards"]
    assert "nucleo-l4r5zi" in [board["name"] for board in listed]
    bad = tmp_path / "bad.toml"
    bad.write_text('name = "bad"\ncore = "cortex-m99"\nclock_hz = 0\n')
    checked = cli("boards", "check", bad)
    assert checked.status == 2
    assert f"{bad}:2:" in checked.err
    assert f"{bad}:3:" in checked.err


def test_boards_check_prints_a_warning_but_succeeds(cli: Cli, tmp_path: Path) -> None:
    profile = Path(catalog.__file__).parent / "profiles" / "microbit.toml"
    renamed = tmp_path / "other.toml"
    shutil.copy(profile, renamed)
    checked = cli("boards", "check", renamed)
    assert (checked.status, checked.out) == (0, f"ok: {renamed}\n")
    assert "warning" in checked.err


@pytest.mark.parametrize(
    "what",
    [
        "actions",
        "blobs",
        *(pytest.param(each, marks=pytest.mark.slow) for each in ("modules", "models")),
    ],
)
def test_a_damaged_store_heals_itself(cli: Cli, model: Path, tmp_path: Path, what: str) -> None:
    before = compile_for(cli, model, "nucleo-l4r5zi", tmp_path)
    whole = Path(before["module"]).read_bytes()
    for path in (cli.home / "store" / what).rglob("*"):
        if path.is_file():
            path.chmod(0o600)
            path.write_bytes(path.read_bytes()[:-1])
    again = compile_for(cli, model, "nucleo-l4r5zi", tmp_path)
    assert Path(again["module"]).read_bytes() == whole


def test_similarly_named_models_do_not_overwrite_each_others_module(
    cli: Cli, tmp_path: Path
) -> None:
    data = small_onnx().SerializeToString()
    one, other = write(tmp_path, "kws-v1.onnx", data), write(tmp_path, "kws.v1.onnx", data)
    out = tmp_path / "out"
    asked = (*NATIVE, "--board", "host", "-o", out)
    for _ in range(2):
        assert cli("compile", one, *asked).status == 0
    before = (out / "kws_v1-host.zip").read_bytes()
    refused = cli("compile", other, *asked)
    assert refused.status == 2
    assert "--name" in refused.lines[0]
    assert (out / "kws_v1-host.zip").read_bytes() == before
    named = cli("compile", other, *asked, "--name", "String")
    assert named.status == 0
    assert "the header is string_model.h" in named.err
    with zipfile.ZipFile(out / "string-host.zip") as archive:
        assert "include/string_model.h" in archive.namelist()


# As the boards' own SDKs compile, or may: pico-sdk's pico_arm_cortex_m33_gcc.cmake and Zephyr's
# target_arm.cmake.
PICO2 = ("-mcpu=cortex-m33", "-mthumb", "-march=armv8-m.main+fp+dsp", "-mcmse")


@pytest.mark.wide("Sin-False")
@pytest.mark.parametrize(("operator", "both"), [("Relu", True), ("Sin", False)])
def test_firmware_of_either_float_abi_links_a_module(
    cli: Cli, tmp_path: Path, operator: str, both: bool
) -> None:
    model = write(tmp_path, "net.onnx", small_onnx(operator=operator).SerializeToString())
    compile_for(cli, model, "rpi-pico2", tmp_path / "out")
    with zipfile.ZipFile(tmp_path / "out" / "net-rpi-pico2.zip") as archive:
        assert ("lib/hard/libnet.a" in archive.namelist()) is not both
        archive.extractall(tmp_path / "net")
    main = tmp_path / "main.c"
    main.write_text('#include "net.h"\nint main(void) { return net_invoke(); }\n')
    for abi, folder in (("softfp", "lib"), ("hard", "lib" if both else "lib/hard")):
        command = ["arm-none-eabi-gcc", *PICO2, f"-mfloat-abi={abi}", "--specs=nosys.specs"]
        command += ["-Inet/include", "main.c", f"-Lnet/{folder}", "-lnet", "-lm"]
        subprocess.run(command, cwd=tmp_path, check=True, timeout=60)
