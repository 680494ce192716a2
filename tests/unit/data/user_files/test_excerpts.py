"""Of a large file only what is wanted goes into a sandbox."""

import os
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.support.samples.files import spec, values
from tinymlaas.contract.errors import CompilerCrashed, UsageError
from tinymlaas.data.samples import LoadResult, ModelTensors
from tinymlaas.data.samples.loading import load_excerpt
from tinymlaas.data.samples.tables.table_text import MAX_TEXT_BYTES
from tinymlaas.data.user_files.excerpts import Excerpt, MissingRange, UserFile

ROWS, SIZE = 3000, 5000  # 15 MB of bytes
LIMIT = 1 << 30


@pytest.fixture(scope="module")
def pictures() -> np.ndarray:
    return np.random.default_rng(0).integers(0, 256, (ROWS, SIZE)).astype(np.uint8)


def handed_over(path: Path, limit: int | None) -> tuple[LoadResult, int]:
    """Read as a sandbox is made to; also return how many bytes of the file went in at last."""
    file = UserFile.at(path, "data", LIMIT)
    found, excerpt = file.read(
        lambda part: load_excerpt(part, path.name, ModelTensors([spec(SIZE)]), limit)
    )
    return found, sum(len(piece) for _, piece in excerpt.pieces)


@pytest.mark.parametrize("suffix", ["npz", "npy", "packed.npz"])
def test_only_the_bytes_of_the_first_samples_are_read(
    suffix: str, pictures: np.ndarray, tmp_path: Path
) -> None:
    path = tmp_path / f"x.{suffix}"
    labels = np.arange(ROWS) % 10
    if suffix == "npy":
        np.save(path, pictures)
    else:
        (np.savez_compressed if "packed" in suffix else np.savez)(path, x=pictures, labels=labels)
    found, size = handed_over(path, 100)
    np.testing.assert_array_equal(values(found.to_samples()), pictures[:100])
    assert size < 100 * SIZE + (1 << 20)
    assert suffix == "npy" or found.labels is not None
    found, size = handed_over(path, None)
    np.testing.assert_array_equal(values(found.to_samples()), pictures)


def test_large_target_arrays_are_rejected_as_labels_without_a_full_read(
    pictures: np.ndarray, tmp_path: Path
) -> None:
    path = tmp_path / "x.npz"
    np.savez(path, x=pictures, y=pictures)
    found, size = handed_over(path, 100)
    assert found.labels is None
    assert "'y' must hold one integer per sample" in found.unlabelled
    assert size < 2 * 100 * SIZE + (1 << 20)


def test_only_the_first_lines_of_a_long_table_are_read(tmp_path: Path) -> None:
    path = tmp_path / "x.csv"
    line = ",".join(map(str, range(1, SIZE + 1))) + "\n"
    path.write_text(line * 700)
    found, size = handed_over(path, 10)
    assert found.inputs[0].tolist() == [list(range(1, SIZE + 1))] * 10
    assert size < path.stat().st_size / 2


def test_a_file_too_large_is_refused_by_its_size(tmp_path: Path) -> None:
    path = tmp_path / "x.npz"
    with path.open("wb") as file:
        file.truncate(1 << 40)  # nothing is written, and nothing may be read
    with pytest.raises(UsageError, match="larger than 1,073,741,824 bytes"):
        UserFile.at(path, "data", LIMIT)


def test_a_pipe_is_read_whole() -> None:
    reading, writing = os.pipe()
    os.write(writing, b"1,2\n")
    os.close(writing)
    file = UserFile.at(Path(f"/dev/fd/{reading}"), "data", 100)
    os.close(reading)
    assert file.data == b"1,2\n"


def test_a_file_that_changes_meanwhile_is_noticed(tmp_path: Path, pictures: np.ndarray) -> None:
    path = tmp_path / "x.npy"
    np.save(path, pictures)
    file = UserFile.at(path, "data", LIMIT)
    os.utime(path, (1, 1))

    def call(part: Excerpt) -> Any:
        return load_excerpt(part, "x.npy", ModelTensors([spec(SIZE)]))

    with pytest.raises(UsageError, match="was changed while it was read"):
        file.read(call)


def test_reader_that_repeats_a_range_request_is_aborted(
    tmp_path: Path, pictures: np.ndarray
) -> None:
    path = tmp_path / "x.npy"
    np.save(path, pictures)
    with pytest.raises(CompilerCrashed, match="repeatedly asks for the same part"):
        UserFile.at(path, "data", LIMIT).read(
            lambda _: LoadResult([], None, [], lack=MissingRange(5, 10))
        )


def test_a_whole_table_is_asked_for_at_once(tmp_path: Path) -> None:
    path = tmp_path / "x.csv"
    path.write_text("1.25,2\n" * 2_000_000)
    calls = []

    def call(part: Excerpt) -> LoadResult:
        calls.append(part)
        return load_excerpt(part, "x.csv", ModelTensors([spec(2)]))

    found, _ = UserFile.at(path, "data", LIMIT).read(call)
    assert found.inputs[0].shape == (2_000_000, 2)
    assert len(calls) <= 3


def test_a_table_too_large_is_refused_by_its_size(tmp_path: Path) -> None:
    path = tmp_path / "x.csv"
    with path.open("wb") as file:
        file.write(b"1,2\n")
        file.truncate(MAX_TEXT_BYTES + 1)
    with pytest.raises(UsageError, match="text of more than 256 MiB: save the numbers"):
        handed_over(path, None)
