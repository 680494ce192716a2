"""A module's archive has the fingerprints of its training. Nothing that is made from it has."""

from __future__ import annotations

import base64
import io
import re
import zipfile
from collections.abc import Iterator
from pathlib import Path

import onnx
import pytest

from tests.support.cli.runner import Cli
from tests.support.marked_data import write_patients, write_takes
from tests.support.stub_compiler import install, model
from tinymlaas.contract.front_ends.sensor import KnownRecordings
from tinymlaas.models.known_recordings import encode_known_recordings
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.systems import EXPORT_FORMATS
from tinymlaas.module.record import read_record

BUILD = ("--board", "nucleo-f446re", "--name", "net", "--first", "-o", "out")
MODULE = "out/net-nucleo-f446re.zip"
TABLE = ("--table", "--columns", "bmi,pressure,glucose", "--label-column", "diagnosis")
TAKES = ("--file-pattern", "{label}/{group}_*", "--rate", "50", "--ignore-split", "--window", "32")
# The stub then puts the model's file into its code, as a compiler with an interpreter does.
EMBEDDING = """
    content = read(os.path.join(os.path.dirname(sys.argv[2]), task["model"]))
    source += f"const uint8_t {entry}_model[] = {{{','.join(map(hex, content))}}};\\n"
    if not objects:
"""
_HEX_ARRAY = re.compile(rb"\{((?:\s*0x[0-9a-f]{1,2},?)+)\s*\}")


def list_contents(name: str, content: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield a file or its members, each with the bytes of its C arrays."""
    if content.startswith(b"PK\3\4"):
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            for member in archive.namelist():
                yield from list_contents(f"{name}/{member}", archive.read(member))
        return
    arrays = (re.findall(rb"0x\w+", array) for array in _HEX_ARRAY.findall(content))
    yield name, content + b"".join(bytes(int(byte, 16) for byte in array) for array in arrays)


def find_fingerprints(files: list[Path], known: KnownRecordings) -> list[str]:
    """Return the files and members that have the beginning of a list of hashes, also as base64."""
    lists = [known.rows.hashes, known.rows.table_hash] if known.rows else [known.fingerprints]
    marks = [form for text in lists for form in (text[:8].encode(), base64.b64decode(text)[:6])]
    contents = (pair for file in files for pair in list_contents(file.name, file.read_bytes()))
    return [name for name, content in contents if any(mark in content for mark in marks)]


def run(cli: Cli, *words: str | Path, **environment: str) -> None:
    done = cli(*words, **environment)
    assert done.status == 0, done.err


@pytest.mark.slow
@pytest.mark.parametrize("is_table", [True, False])
def test_no_export_or_image_has_a_fingerprint(cli: Cli, is_table: bool) -> None:
    data, _ = (write_patients if is_table else write_takes)(cli.home)
    options = (*(TABLE if is_table else TAKES), "--compiler", "native", "--effort", "0.05")
    run(cli, "train", data, *options, *BUILD, "--updatable")
    known = read_record(read_archive((cli.home / MODULE).read_bytes())).training.known_recordings
    (trained,) = (x for x in (cli.home / "out").iterdir() if x.suffix in (".onnx", ".tflite"))
    assert len(find_fingerprints([cli.home / MODULE, trained], known)) >= 3
    systems = [system.name for system in EXPORT_FORMATS if system.name not in ("esp-idf", "python")]
    run(cli, "export", MODULE, "--as", ",".join(systems), "-o", "shipped")
    run(cli, "image", MODULE, "-o", "shipped/module.tmi")
    run(cli, "image", trained, "--for", MODULE, "-o", "shipped/weights.tmi")
    files = [path for path in (cli.home / "shipped").rglob("*") if path.is_file()]
    assert len(files) >= len(systems) + 2
    assert find_fingerprints(files, known) == []


def test_a_compiler_that_embeds_the_models_file_gets_no_fingerprint(cli: Cli) -> None:
    program = install(cli.home / "stub").folder / "program.py"
    code = program.read_text().replace("\n    if not objects:\n", EMBEDDING)
    program.write_text(re.sub(r"\n    journal\(.*", "", code))  # its folder is read-only here
    known = KnownRecordings(fingerprints=base64.b64encode(b"three hashes").decode())
    graph = onnx.load_from_string(model())
    graph.metadata_props.add(key=encode_known_recordings(known).decode())
    onnx.save(graph, cli.home / "net.onnx")
    assert find_fingerprints([cli.home / "net.onnx"], known)
    options = (*BUILD, "--compiler", "stub")
    run(cli, "compile", "net.onnx", *options, TINYMLAAS_COMPILERS=str(program.parent))
    members = read_archive((cli.home / MODULE).read_bytes()).members
    (source,) = (content for path, content in members.items() if path.endswith("stub.c"))
    embedded = bytes(int(byte, 16) for byte in re.findall(rb"0x\w+", source))
    assert onnx.load_from_string(embedded).graph.node[0].op_type == "Relu"
    assert find_fingerprints([cli.home / MODULE], known) == []
