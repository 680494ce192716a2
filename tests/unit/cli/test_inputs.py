import os
import subprocess
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import pytest

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.user_files import excerpts
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.system.inputs import read_input


def test_files_and_pipes_are_read_up_to_the_size_limit(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(b"1234")
    assert read_input(file, "model", 4) == b"1234"
    reader, writer = os.pipe()
    os.write(writer, b"12")
    os.close(writer)
    assert read_input(Path(f"/dev/fd/{reader}"), "model", 4) == b"12"
    os.close(reader)


def test_input_over_the_limit_is_refused_without_being_read(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"the model /dev/zero is larger than 1,000 bytes"):
        read_input(Path("/dev/zero"), "model", 1000)


def test_missing_file_or_directory_as_input_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="there is no file"):
        read_input(tmp_path / "none", "model", 4)
    with pytest.raises(UsageError, match=r"cannot read the model .*: Is a directory"):
        read_input(tmp_path, "model", 4)


def read_samples(path: Path, what: str, limit: int) -> bytes | None:
    return UserFile.at(path, what, limit).data


@pytest.mark.parametrize("read", [read_input, read_samples])
@pytest.mark.parametrize("size", [0, 1, 256 << 10, (256 << 10) + 1, 3 << 20])
@pytest.mark.parametrize("piped", [False, True])
def test_memory_use_depends_on_input_size_not_on_the_limit(
    tmp_path: Path, read: Callable, size: int, piped: bool
) -> None:
    path, content = tmp_path / "file", os.urandom(size)
    path.write_bytes(content)
    with subprocess.Popen(["cat", path], stdout=subprocess.PIPE) as cat:
        tracemalloc.start()
        try:
            data = read(Path(f"/dev/fd/{cat.stdout.fileno()}") if piped else path, "data", 16 << 30)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert data == content
    assert peak < 2 * size + (1 << 20)


def test_a_file_over_the_limit_is_refused_by_its_size(tmp_path: Path) -> None:
    with (tmp_path / "sparse").open("wb") as file:
        file.truncate((1 << 40) + 1)
    with pytest.raises(UsageError, match="is larger than 1,024 GiB"):
        read_input(tmp_path / "sparse", "model", 1 << 40)


def test_an_endless_pipe_of_samples_is_refused_before_it_fills_the_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(excerpts, "_MAX_BYTES", 2 << 20)
    with pytest.raises(UsageError, match=r"is a pipe with more than 2 MiB, .* save it as a file"):
        UserFile.at(Path("/dev/zero"), "data", 16 << 30)
