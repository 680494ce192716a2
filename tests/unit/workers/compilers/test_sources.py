"""What makes stored work stale: what the sources do, not what they tell people."""

from __future__ import annotations

import os
from pathlib import Path

import grimp
import pytest

from tinymlaas.module import source_digest as sources
from tinymlaas.module.source_digest import (
    BUILDING,
    source_digest,
    source_files,
    strip_docs_and_comments,
)

SOURCE = b'''"""A file."""

import re

TEMPLATE = """
# include <stdio.h>
"""


def double(x):
    """Return twice `x`."""
    # It is that simple.
    return 2 * x
'''


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"A file.", b"Twice."),
        (b"Return twice `x`.", b"Return `x` plus `x`.\n\n    Raises nothing.\n    "),
        (b"# It is that simple.", b"# So simple\n    # is it."),
        (b"    # It is that simple.\n", b""),
    ],
)
def test_prose_changes_do_not_affect_the_source_digest(old: bytes, new: bytes) -> None:
    assert old in SOURCE
    assert strip_docs_and_comments(SOURCE.replace(old, new)) == strip_docs_and_comments(SOURCE)


@pytest.mark.parametrize(
    ("old", "new"),
    [(b"2 * x", b"3 * x"), (b"<stdio.h>", b"<math.h>"), (b"double", b"twice"), (b"TEM", b"tem")],
)
def test_code_changes_affect_the_source_digest(old: bytes, new: bytes) -> None:
    assert strip_docs_and_comments(SOURCE.replace(old, new)) != strip_docs_and_comments(SOURCE)


BUILD = (
    "tinymlaas.workers.tasks.execution",
    "tinymlaas.workers.build",
    "tinymlaas.workers.compilers",
)
# What a build imports, and why it changes neither a module nor its verdict.
HARMLESS = (
    "system.settings",  # where a cache is
    "storage.",  # keeps and returns bytes
    "module.signing.",  # signs what is finished
    "workers.tasks.task_end",  # reports it
    "targets.catalog",  # for warming a cache; a build is given its target
    "targets.esp32_chips",  # for the harness project around a finished module
    "targets.speed",  # gives the modelled time that a run through a probe is compared with
    "targets.memory_waits",  # gives a recorded board the timing that the catalog has today
    *("targets.check", "targets.profile_text"),  # for the files beside a finished module
    "system.broken_imports",  # words a failure, which is never stored
    "module.exports.",  # writes projects around a finished module
    *("system.host", "system.inputs"),  # for reading a user's samples, whose digest counts
    "system.side_work",  # a module is the same on any number of processors
    "system.sandbox_choice",  # a module is the same without the sandbox
    *("system.extras", "system.files", "system.recent_values", "system.startup"),
    *("system.fork_server", "system.guardian"),  # start and end processes
    "system.lazy_imports",  # imports what a package's own file names
    "system.socket_address",  # reaches them
)


def test_source_digest_covers_build_imports_but_not_the_farm() -> None:
    graph = grimp.build_graph("tinymlaas", cache_dir=None, exclude_type_checking_imports=True)
    files = source_files(*BUILDING)
    counted = {n[:-3].removesuffix("/__init__").replace("/", ".") for n in files if n[-3:] == ".py"}
    reached = {name for name in graph.modules if name.startswith(BUILD)}
    assert set(BUILD) <= reached
    for name in counted & graph.modules:
        reached |= graph.find_modules_directly_imported_by(name)
    missed = {name.removeprefix("tinymlaas.") for name in reached - counted - {"tinymlaas"}}
    assert {name for name in missed if not name.startswith(HARMLESS)} == set()
    apart = {"broker", "cli", "client", "devices", "farm", "scheduler", "storage"}
    assert not apart & {name.split("/")[1] for name in files}
    assert not any(name.startswith("tinymlaas/module/signing/") for name in files)


def test_non_python_files_affect_the_source_digest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(tmp_path)

    def digest_with(name: str) -> str:
        (path := tmp_path / "room" / name).parent.mkdir(exist_ok=True)
        path.write_text("1")
        return source_digest.__wrapped__("room")

    unread = ("__init__.py", "README.md", "__pycache__/a.pyc", ".a.py.swp", "a.py~")
    assert len({digest_with(name) for name in unread}) == 1
    assert len({digest_with(name) for name in ("README.md", "NOTICE", "new/kernel.inc")}) == 3


@pytest.fixture
def kernel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a file of the package `settled`, whose files count as old at once."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sources, "_SETTLING_NS", -(10**9))
    monkeypatch.setattr(sources, "_NOTES", tmp_path / "notes")
    (tmp_path / "settled").mkdir()
    (tmp_path / "settled/__init__.py").touch()
    (path := tmp_path / "settled/kernel.c").write_text("1")
    return path


def digest_in_new_program(monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setattr(sources, "_by_state", {})
    return source_digest.__wrapped__("settled")


def test_untouched_sources_are_not_read_again(kernel: Path, monkeypatch: pytest.MonkeyPatch):
    first = digest_in_new_program(monkeypatch)
    monkeypatch.delattr(sources, "_hash_sources")
    assert digest_in_new_program(monkeypatch) == first


def test_an_edit_that_keeps_size_and_time_changes_the_kept_digest(
    kernel: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, before = digest_in_new_program(monkeypatch), kernel.stat()
    while kernel.stat().st_ctime_ns == before.st_ctime_ns:
        kernel.write_text("2")
        os.utime(kernel, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert source_digest.__wrapped__("settled") != first


def test_a_renamed_file_changes_the_kept_digest(kernel: Path, monkeypatch: pytest.MonkeyPatch):
    first = digest_in_new_program(monkeypatch)
    kernel.rename(kernel.with_suffix(".h"))
    assert digest_in_new_program(monkeypatch) != first


def test_the_digest_of_young_files_is_not_kept(kernel: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(sources, "_SETTLING_NS", 3600 * 10**9)
    digest_in_new_program(monkeypatch)
    assert not sources._NOTES.exists()
    assert not sources._by_state


def test_a_damaged_or_unwritable_note_gives_the_same_digest(
    kernel: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = digest_in_new_program(monkeypatch)
    (note,) = sources._NOTES.iterdir()
    for damaged in (note.read_bytes()[:-9], b"\xff"):
        note.write_bytes(damaged)
        assert digest_in_new_program(monkeypatch) == first
    monkeypatch.setattr(sources, "_NOTES", kernel / "no folder")
    assert digest_in_new_program(monkeypatch) == first
