"""No command replaces its input, or under a name of its own choice a file of the user's."""

from __future__ import annotations

import os
import shutil
import tomllib
import zipfile
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from ai_edge_litert.interpreter import Interpreter

from tests.support.cli.runner import Cli
from tests.support.marked_data import write_takes
from tests.support.project.project import ROOT
from tinymlaas.contract.digest import sha256

DIGITS = ROOT / "examples" / "digits"
BOARD = ("--board", "nucleo-f446re", "--compiler", "native", "--first")
MODULE = "digits-nucleo-f446re.zip"
COMPILE = ("compile", "digits.onnx", *BOARD)
QUANTIZE = ("quantize", "digits.onnx", "--calibration", "calibration.npz", "--accept-loss")
FEATURES = 'kind = "motion"\nsample_rate = 50\naxes = 2\nwindow = 32\nhop = 32\nresolution = 0.01\n'


@pytest.fixture
def digits(cli: Cli) -> Cli:
    shutil.copy(DIGITS / "digits.onnx", cli.home)
    np.savez(cli.home / "calibration.npz", x=np.load(DIGITS / "calibration_digits.npz")["x"][:60])
    return cli


@pytest.fixture
def private_umask() -> Iterator[None]:
    former = os.umask(0o077)
    yield
    os.umask(former)


def check_only_own_file_is_replaced(cli: Cli, name: str, *command: str | Path) -> None:
    """Run `command` twice, and then over a file that the user has changed, and one of their own."""
    path = cli.home / name
    for attempt in range(2):
        done = cli(*command, TINYMLAAS_STORE=str(cli.home / f"empty-store-{attempt}"))
        assert done.status == 0, done.err
    own_content = path.read_bytes()
    for content in (b"the user's", own_content[:1] + b"changed" + own_content[1:]):
        path.write_bytes(content)
        refusal = cli(*command)
        assert (refusal.status, path.read_bytes()) == (2, content), refusal.err
        assert f"{name} exists, and is not a file as tinymlaas wrote it" in refusal.err
    path.write_bytes(own_content)


def test_quantize_keeps_the_users_models(digits: Cli) -> None:
    check_only_own_file_is_replaced(digits, "digits_int8.tflite", *QUANTIZE)
    (digits.home / "link.onnx").symlink_to("digits.onnx")
    for name in ("digits.onnx", "link.onnx", "./calibration.npz"):
        assert "it is an input" in digits(*QUANTIZE, "-o", name).err
    (digits.home / "folder").mkdir()
    shutil.copy(digits.home / "digits.onnx", digits.home / "folder")
    in_folder = digits("quantize", "folder", *QUANTIZE[2:], "-o", "folder/digits.onnx")
    assert "it is an input" in in_folder.err
    (digits.home / "named.tflite").write_text("the user's")
    assert digits(*QUANTIZE, "-o", "named.tflite").status == 0
    interpreter = Interpreter(str(digits.home / "named.tflite"))
    interpreter.allocate_tensors()
    assert interpreter.get_input_details()[0]["dtype"] == np.int8


def test_features_write_keeps_the_users_arrays(cli: Cli) -> None:
    (cli.home / "motion.toml").write_text(FEATURES)
    takes, _ = write_takes(cli.home)
    command = ("features", "write", "motion.toml", takes / "train")
    check_only_own_file_is_replaced(cli, "train.npz", *command)
    recording = takes / "train" / "more.npz"
    recording.write_bytes(b"the user's")
    assert "it is an input" in cli(*command, "-o", recording).err
    assert recording.read_bytes() == b"the user's"
    assert len(np.load(cli.home / "train.npz")["labels"]) == 72
    with zipfile.ZipFile(cli.home / "train.npz") as arrays:
        assert arrays.comment.startswith(b"# tinymlaas")


@pytest.mark.parametrize(
    ("name", "command"),
    [
        (MODULE, COMPILE),
        pytest.param(f"{MODULE}.intoto.jsonl", COMPILE, marks=pytest.mark.slow),
        pytest.param("digits-nucleo-f446re.tmi", ("image", MODULE), marks=pytest.mark.slow),
        pytest.param(f"{MODULE}.sigstore.json", ("bundle", MODULE), marks=pytest.mark.slow),
    ],
)
def test_files_of_a_module_replace_only_our_own(
    digits: Cli, name: str, command: tuple[str, ...]
) -> None:
    assert digits(*COMPILE).status == 0
    check_only_own_file_is_replaced(digits, name, *command)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "command"),
    [
        ("digits-nucleo-f446re.evidence.zip", ("evidence", MODULE)),
        ("digits-arduino.zip", ("export", MODULE, "--as", "arduino")),
    ],
)
def test_zipped_outputs_replace_only_our_own(
    digits: Cli, name: str, command: tuple[str, ...]
) -> None:
    for step in (COMPILE, command, command):
        assert digits(*step).status == 0
    with zipfile.ZipFile(digits.home / name, "w") as archive:
        archive.writestr("README.md", "My own library")
    assert "is not a file as tinymlaas wrote it" in digits(*command).err


def rewrite_zip(path: Path, edit: str) -> None:
    """Change a ZIP file as an archiver would; "released" also drops the comments of its files."""
    with zipfile.ZipFile(path) as archive:
        contents = {member: archive.read(member) for member in archive.infolist()}
    with zipfile.ZipFile(path, "w") as archive:
        for member, content in contents.items():
            member.comment = b"" if "released" in edit else member.comment
            is_edited = "changed" in edit and member.filename.endswith(".h")
            archive.writestr(member, content + b"/* tuned */" * is_edited)
        if "added" in edit:
            archive.writestr("digits/examples/mine/mine.ino", "void loop() {}")


def test_an_edited_zipped_export_is_not_replaced(digits: Cli) -> None:
    export = ("export", MODULE, "--as", "arduino")
    library = digits.home / "digits-arduino.zip"
    for step in (COMPILE, export):
        assert digits(*step).status == 0
    original = library.read_bytes()
    for edit in ("added", "changed", "released and added", "released", "nothing"):
        library.write_bytes(original)
        rewrite_zip(library, edit)
        edited = library.read_bytes()
        expected = (0, original) if edit in ("released", "nothing") else (2, edited)
        assert (digits(*export).status, library.read_bytes()) == expected, edit


def test_export_deletes_nothing_that_the_users_own_checksums_list(digits: Cli) -> None:
    folder = digits.home / "digits-cmake"
    folder.mkdir()
    (folder / "main.c").write_bytes(b"int main;")
    (folder / "SHA256SUMS").write_text(f"{sha256(b'int main;')}  main.c\n")
    assert "SHA256SUMS exists" in digits(*COMPILE, "--export", "cmake").err
    assert (folder / "main.c").exists()


@pytest.mark.slow
@pytest.mark.parametrize("command", ["image", "bundle", "evidence"])
def test_module_is_not_replaced_by_what_is_made_of_it(digits: Cli, command: str) -> None:
    assert digits(*COMPILE).status == 0
    assert "it is an input" in digits(command, MODULE, "-o", MODULE).err
    assert digits("verify", MODULE).status == 0


@pytest.mark.slow
def test_train_knows_its_files_without_their_module(cli: Cli) -> None:
    takes, _ = write_takes(cli.home, is_sound=True)
    command = ("train", takes / "train", *BOARD, "--name", "net", "--effort", "0.1", "--json")
    model = Path(cli(*command).json["model"])
    features = cli.home / model.with_suffix(".features.toml")
    assert tomllib.loads(features.read_text())["sample_rate"] == 8000
    *lines, _seal = features.read_text().splitlines(keepends=True)
    features.write_text("".join(reversed(lines)))  # as 0.7.0 wrote it
    assert cli(*command).status == 0
    (cli.home / "net-nucleo-f446re.zip").unlink()
    check_only_own_file_is_replaced(cli, model.name, *command)
    features.write_text(features.read_text().replace("8000", "16000"))
    assert f"{features.name} exists" in cli(*command).err


@pytest.mark.usefixtures("private_umask")
def test_outputs_obey_the_umask(digits: Cli) -> None:
    assert digits.run_unforked(*COMPILE, "-o", "out", "--report", "out/page.html").status == 0
    assert {path.stat().st_mode & 0o777 for path in (digits.home / "out").iterdir()} == {0o600}
