"""ZIP files as each system writes them, and those beyond a limit."""

from __future__ import annotations

import io
import struct
import unicodedata
import zipfile
import zlib
from pathlib import Path

import numpy as np
import pytest

from tests.support.user_files.archives import zip_files
from tinymlaas.contract.errors import UsageError
from tinymlaas.data.user_files.unzipping import unzip
from tinymlaas.data.user_files.zip_files import ZipLimits
from tinymlaas.models.zip_formats import is_zipped_folder

LIMITS = ZipLimits(members=50, unpacked_bytes=1 << 20)


def list_unzipped(data: bytes, parent: Path) -> list[str]:
    folder = unzip(data, "a.zip", parent, LIMITS)
    return sorted(x.relative_to(folder).as_posix() for x in folder.rglob("*") if x.is_file())


@pytest.mark.parametrize(
    ("word", "members"),
    [
        pytest.param(
            unicodedata.normalize("NFD", "Tür").encode(),
            ["set/", "set/{}/1.csv", "set/.DS_Store", "__MACOSX/set/{}/._1.csv"],
            id="Finder",
        ),
        pytest.param(
            "Tür".encode("cp437"), ["set/{}/1.csv", "set/Thumbs.db", "desktop.ini"], id="Explorer"
        ),
        pytest.param("Tür".encode(), ["set\\", "set\\{}\\", "set\\{}\\1.csv"], id="PowerShell"),
        pytest.param("Tür".encode(), ["./", "./set/{}/1.csv"], id="tar"),
    ],
)
def test_every_system_gives_the_same_folder(word, members, tmp_path) -> None:
    # zipfile would mark the name as UTF-8 (APPNOTE, appendix D), so it is put in afterwards.
    blank = "Q" * len(word)
    data = zip_files({name.format(blank): b"" for name in members}).replace(blank.encode(), word)
    assert list_unzipped(data, tmp_path) == ["Tür/1.csv"]


@pytest.mark.parametrize(
    ("files", "reason"),
    [
        ({"a": bytes(2 << 20)}, "more than 1 MiB"),
        (dict.fromkeys(map(str, range(51)), b""), "more than 50 members"),
        ({f"{n}/a/b/c": b"" for n in range(20)}, "more than 50 files and folders"),
        ({"a/" * 33 + "b": b""}, "nested more than 32 deep"),
        ({"inner.zip": zip_files({"a": b""})}, "nested archives"),
        ({"a": b"", "b/../../c\n": b""}, "leads out"),
        ({"..\\c": b""}, "leads out"),
        ({"C:\\c": b""}, "leads out"),
        ({"__MACOSX/a": b""}, "holds no files"),
    ],
)
def test_refusal_is_one_line_and_nothing_is_written(files, reason, tmp_path) -> None:
    with pytest.raises(UsageError, match=f"^a.zip: .*{reason}") as refusal:
        list_unzipped(zip_files(files), tmp_path)
    assert str(refusal.value).isprintable()
    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize("other", ["a\\b", "a/b/c"])
def test_no_member_replaces_another(other, tmp_path) -> None:
    with pytest.raises(UsageError, match="same path"):
        list_unzipped(zip_files({"a/b": b"1", other: b"2"}), tmp_path)


def test_formats_are_told_from_folders_that_hold_them() -> None:
    arrays = io.BytesIO()
    np.savez(arrays, **{"serving/input": np.ones(2)})
    keras = zip_files(dict.fromkeys(("metadata.json", "config.json", "model.weights.h5"), b""))
    for data in (arrays.getvalue(), keras):
        assert not is_zipped_folder(data)
        assert is_zipped_folder(zip_files({"config.json": b"", "file": data}, zipfile.ZIP_STORED))
    assert is_zipped_folder(zip_files({"walk/1.npy": b""}), "logs.zip")


def test_small_zip64_file_is_a_folder(monkeypatch, tmp_path) -> None:
    monkeypatch.setattr(zipfile, "ZIP_FILECOUNT_LIMIT", 0)
    data = zip_files({"net.onnx": b""})[:-6] + b"\xff\xff\xff\xff\0\0"  # APPNOTE, 4.4.24
    assert is_zipped_folder(data)
    assert list_unzipped(data, tmp_path) == ["net.onnx"]


def test_danish_windows_keeps_its_letters(tmp_path) -> None:
    data = zip_files({"QQQ.csv": b""}).replace(b"QQQ", "løb".encode("cp850"))
    assert list_unzipped(data, tmp_path) == ["løb.csv"]


def test_unicode_path_field_is_used_and_checked(tmp_path) -> None:
    def zip_with_unicode_path(name: str, header_name: str = "a") -> bytes:
        member = zipfile.ZipInfo(header_name)
        field = struct.pack("<BI", 1, zlib.crc32(b"a")) + name.encode()  # APPNOTE, 4.6.9
        member.extra = struct.pack("<HH", 0x7075, len(field)) + field
        sink = io.BytesIO()
        with zipfile.ZipFile(sink, "w") as archive:
            archive.writestr(member, b"")
        return sink.getvalue()

    assert list_unzipped(zip_with_unicode_path("歩く.csv"), tmp_path) == ["歩く.csv"]
    assert "renamed" in list_unzipped(zip_with_unicode_path("old", "renamed"), tmp_path)
    with pytest.raises(UsageError, match="leads out"):
        list_unzipped(zip_with_unicode_path("../b"), tmp_path)
