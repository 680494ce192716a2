"""Damages the objects that a job has stored, as a failing disk or the bucket's owner would."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable

from tinymlaas.module.archive import file_digests, read_archive, write_archive

Objects = dict[str, bytes]
_DIGEST = re.compile(r"(\b[0-9a-f]{2}/)?[0-9a-f]{40,64}")


def kind_of(path: str) -> str:
    """Return a path with a star for each digest, and without the name of its pool."""
    return re.sub("/(native|local)/", "/", _DIGEST.sub("*", path))


def truncate(objects: Objects, path: str, other: bytes) -> None:
    objects[path] = objects[path][: len(objects[path]) // 2]


def delete(objects: Objects, path: str, other: bytes) -> None:
    del objects[path]


def swap(objects: Objects, path: str, other: bytes) -> None:
    objects[path] = other


def edit(objects: Objects, path: str, other: bytes) -> None:
    """Change an object, and make its key and all records that name its digest match."""
    old = objects[path]
    new = _edit_content(path, old)
    assert new != old
    before, after = (hashlib.sha256(each).hexdigest() for each in (old, new))
    objects[
        path.replace(f"{before[:2]}/{before}", f"{after[:2]}/{before}").replace(before, after)
    ] = new
    for name, data in objects.items():
        if name.endswith(".json"):
            objects[name] = data.replace(before.encode(), after.encode())


def _edit_content(path: str, data: bytes) -> bytes:
    if path.endswith(".zip"):
        archive = read_archive(data)
        files = {
            name: each + b"/* edited */" * name.endswith(".h")
            for name, each in archive.members.items()
        }
        return write_archive(
            archive.manifest.model_copy(update={"files": file_digests(files)}), files
        )
    if path.endswith(".json"):
        return re.sub(rb'(_bytes|samples)":(?=[1-9])', rb'\1":1', data).replace(b"{", b"{ ", 1)
    if path.endswith(".jsonl"):  # one letter of the signature, so that it still parses
        return data[:-20] + (b"B" if data[-20:-19] == b"A" else b"A") + data[-19:]
    middle = len(data) // 2
    return data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]


Fault = Callable[[Objects, str, bytes], None]
FAULTS: dict[str, Fault] = {each.__name__: each for each in (truncate, edit, swap, delete)}
