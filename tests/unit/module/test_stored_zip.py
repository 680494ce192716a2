from __future__ import annotations

import io
import struct
import tracemalloc
import zipfile

import pytest

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Failure, VerificationError
from tinymlaas.module import stored_zip

MEMBERS = {"b/two.txt": b"second", "a.txt": b"", "b/one.bin": bytes(range(256))}
DATA = stored_zip.write(MEMBERS)


def test_zipfile_reads_our_archives() -> None:
    with zipfile.ZipFile(io.BytesIO(DATA)) as archive:
        assert archive.testzip() is None
        assert archive.namelist() == ["a.txt", "b/one.bin", "b/two.txt"]
        assert {name: archive.read(name) for name in archive.namelist()} == MEMBERS
        for info in archive.infolist():
            assert info.date_time == (1980, 1, 1, 0, 0, 0)
            assert (info.compress_type, info.flag_bits, info.extra) == (0, 0, b"")
            assert (info.create_system, info.external_attr >> 16) == (3, 0o100644)


def test_stored_zip_round_trips() -> None:
    assert stored_zip.read(DATA) == MEMBERS
    assert stored_zip.read(stored_zip.write({})) == {}


def test_the_order_of_the_members_given_does_not_matter() -> None:
    assert stored_zip.write(dict(reversed(MEMBERS.items()))) == DATA


BAD_PATHS = [
    "",
    "/etc/passwd",
    "../up",
    "a/../b",
    "a//b",
    "./a",
    "a/",
    "a\\b",
    "C:x",
    "a\n",
    "a\0b",
    "ü",
    ".hidden",
    "x" * 201,
]


@pytest.mark.parametrize("path", BAD_PATHS)
def test_bad_paths_are_neither_written_nor_read(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(Failure, match="plain relative path"):
        stored_zip.write({path: b""})
    with monkeypatch.context() as unchecked:
        unchecked.setattr(stored_zip, "_find_name_problem", lambda paths: None)
        # zipfile would cut the name at its zero.
        forged = stored_zip.write({path.replace("\0", "@"): b"x"}).replace(b"a@b", b"a\0b")
    with pytest.raises(VerificationError, match=r"plain relative path|damaged"):
        stored_zip.read(forged)


def _packed(members: dict[str, bytes], method: int = zipfile.ZIP_STORED) -> bytes:
    """Pack as an ordinary tool does, but with our own fixed header fields where they are free."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", method) as archive:
        for path, content in members.items():
            info = zipfile.ZipInfo(path)
            info.compress_type = method
            info.external_attr = 0o100644 << 16
            archive.writestr(info, content)
    return buffer.getvalue()


def test_an_ordinary_tool_could_write_ours_byte_for_byte() -> None:
    """Shows that the tests above and below fail for the reason they say, and not for another."""
    assert _packed({path: MEMBERS[path] for path in sorted(MEMBERS)}) == DATA


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "not a zip file"),
        (b"\x89PNG\r\n\x1a\n", "not a zip file"),
        (b"junk" + DATA, "not packed as"),
        (DATA + b"junk", "not packed as"),
        (DATA[:20], "not a zip file"),
        (DATA[:100], "not a zip file"),
        (DATA[:-1], "not a zip file"),
        (DATA[:-2] + b"\x01\0" + b"c", "not packed as"),  # an archive comment
        (_packed({"b": b"", "a": b""}), "not packed as"),  # not sorted
        (_packed({"a": b"x" * 100}, zipfile.ZIP_DEFLATED), "compressed"),
        (_packed({"a": b"", "a/b": b""}), "both a file and a folder"),
        (DATA.replace(b"second", b"s3cond"), "CRC-32"),
        (DATA[: DATA.index(b"PK\x01\x02")] + DATA, "not packed as"),
        (stored_zip.write({"a": b""}) + DATA, "not packed as"),  # two archives
    ],
)
def test_non_canonical_zip_is_refused_with_a_reason(data: bytes, reason: str) -> None:
    with pytest.raises(VerificationError, match=reason):
        stored_zip.read(data)


def _patched(data: bytes, offset: int, value: int) -> bytes:
    return data[:offset] + struct.pack("<H", value) + data[offset + 2 :]


# Encryption, sizes that follow the data, compression, a time, an extra field, and ZIP64.
@pytest.mark.parametrize(("offset", "value"), [(6, 1), (6, 8), (8, 8), (10, 1), (28, 4), (4, 45)])
def test_header_fields_we_do_not_write_are_refused(offset: int, value: int) -> None:
    with pytest.raises(VerificationError, match="the archive is damaged"):
        stored_zip.read(_patched(DATA, offset, value))


def test_symlink_in_a_zip_is_refused() -> None:
    """Its mode stands in the directory alone."""
    link = DATA.replace(struct.pack("<L", 0o100644 << 16), struct.pack("<L", 0o120777 << 16), 1)
    assert link != DATA
    with pytest.raises(VerificationError, match="not packed as"):
        stored_zip.read(link)


def test_a_name_that_differs_in_the_directory_is_refused() -> None:
    before, name, after = DATA.rpartition(b"b/two.txt")
    assert name
    with pytest.raises(VerificationError, match="directory"):
        stored_zip.read(before + b"b/tow.txt" + after)


def test_no_changed_byte_goes_unnoticed() -> None:
    for offset in range(len(DATA)):
        for mask in (1, 128):
            with pytest.raises(VerificationError, match="the archive is damaged"):
                stored_zip.read(DATA[:offset] + bytes([DATA[offset] ^ mask]) + DATA[offset + 1 :])


def test_directory_is_checked_before_any_member_is_read() -> None:
    archive = stored_zip.write({"a": bytes(1000)})
    entry = archive[archive.index(b"PK\x01\x02") : -22]
    end = struct.pack("<4s4H2LH", b"PK\x05\x06", 0, 0, 9, 9, 9 * len(entry), 1031, 0)
    with pytest.raises(VerificationError, match="members overlap"):
        stored_zip.read(archive[:1031] + 9 * entry + end)
    with pytest.raises(VerificationError, match="more than 4096 members"):
        stored_zip.read(archive[:1031] + 20_000 * entry + end)


def test_zip_member_and_size_limits_are_enforced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stored_zip, "MAX_MEMBERS", 2)
    with pytest.raises(VerificationError, match="more than 2 members"):
        stored_zip.read(DATA)
    with pytest.raises(Failure, match="more than 2 members"):
        stored_zip.write(MEMBERS)
    monkeypatch.setattr(stored_zip, "MAX_MEMBERS", 3)
    monkeypatch.setattr(stored_zip, "MAX_ARCHIVE_BYTES", len(DATA))
    assert stored_zip.read(stored_zip.write(MEMBERS)) == MEMBERS
    monkeypatch.setattr(stored_zip, "MAX_ARCHIVE_BYTES", len(DATA) - 1)
    with pytest.raises(VerificationError, match="larger"):
        stored_zip.read(DATA)
    with pytest.raises(Failure, match="larger"):
        stored_zip.write(MEMBERS)


def test_zip_bytes_match_a_pinned_digest() -> None:
    """These bytes are in the stores and digests of every user: they must never change."""
    data = stored_zip.write({"a/b.txt": b"hello", "a/c.bin": b""})
    assert sha256(data) == "d97089e5a6a3616e34bd6fc6871244f382e2d5c3a6502528ac9138051e8802bc"


def test_writing_or_reading_an_archive_copies_its_members_once() -> None:
    size = 4 << 20
    members = {"weights.bin": bytes(size)}
    archive = stored_zip.write(members)
    for work in (lambda: stored_zip.write(members), lambda: stored_zip.read(archive)):
        tracemalloc.start()
        try:
            work()
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert size < peak < 1.1 * size
