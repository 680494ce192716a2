from pathlib import Path

import pytest

from tinymlaas.client.delivery.module_files import check_directory, check_file, write_module
from tinymlaas.contract.errors import Failure, UsageError


def test_checking_the_output_folder_creates_nothing(tmp_path: Path) -> None:
    check_directory(tmp_path / "a" / "b")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["file", "file/below"])
def test_file_in_place_of_the_output_folder_is_refused(tmp_path: Path, name: str) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(UsageError, match=r"file is not a folder"):
        check_directory(tmp_path / name)


def test_non_utf8_output_folder_name_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="not UTF-8"):
        check_directory(Path("out\udcff"))


def test_delivery_replaces_archive_and_envelope_without_leftovers(tmp_path: Path) -> None:
    module = tmp_path / "new" / "m.zip"
    for turn in (b"1", b"2"):
        write_module(b"archive" + turn, b"envelope" + turn, module)
    found = {path.name: path.read_bytes() for path in module.parent.iterdir()}
    assert found == {"m.zip": b"archive2", "m.zip.intoto.jsonl": b"envelope2"}


def test_failed_delivery_leaves_no_mismatched_archive_and_envelope(
    tmp_path: Path,
) -> None:
    module = tmp_path / "m.zip"
    module.mkdir()  # cannot be replaced by a file
    with pytest.raises(Failure, match=r"cannot write .*m\.zip"):
        write_module(b"archive", b"envelope", module)
    assert [path.name for path in tmp_path.iterdir()] == ["m.zip"]


@pytest.mark.parametrize("link", ["walk", "1.npz"])
@pytest.mark.parametrize("is_named_by_link", [True, False])
def test_a_file_that_a_link_puts_into_an_input_folder_is_an_input(
    tmp_path: Path, link: str, is_named_by_link: bool
) -> None:
    recording, folder = tmp_path / "walk" / "1.npz", tmp_path / "data"
    recording.parent.mkdir()
    recording.write_bytes(b"the user's")
    folder.mkdir()
    check_file(recording, [folder])
    (folder / link).symlink_to(recording.parent if link == "walk" else recording)
    linked_path = folder / ("walk/1.npz" if link == "walk" else link)
    with pytest.raises(UsageError, match="it is an input"):
        check_file(linked_path if is_named_by_link else recording, [folder])
