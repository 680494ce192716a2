"""A model is read and converted once, however many jobs it takes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.stub_compiler import model
from tinymlaas.cli.board_comparison import compile_for_boards
from tinymlaas.cli.output import Output
from tinymlaas.client.orders import model_files
from tinymlaas.contract.requests.options import Options

pytestmark = pytest.mark.slow


def test_a_comparison_of_boards_reads_the_model_once(
    tmp_path: Path, caches: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "keys"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(caches))
    path = tmp_path / "net.onnx"
    path.write_bytes(model(4))
    read_paths = []
    read_input = model_files.read_input

    def record_and_read(file: Path, *arguments):
        read_paths.append(file)
        return read_input(file, *arguments)

    monkeypatch.setattr(model_files, "read_input", record_and_read)
    boards = ["host", "mps2-an386"]
    rows = compile_for_boards(path, boards, tmp_path, Options(compiler="native"), Output(True))
    assert [Path(row.result.module).name for row in rows] == [f"net-{x}.zip" for x in boards]
    assert read_paths == [path]
