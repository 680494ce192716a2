"""The workbench of a task's own process, opened there by name."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.contract.progress import Silent
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.compilers import external_compiler
from tinymlaas.workers.compilers.registry import CompilerRegistry


def open_bench(folder: str) -> BuildTools:
    place = Path(folder)
    registry = CompilerRegistry({"hostile": external_compiler.load(place / "hostile")}, {})
    store = DirectoryStore(place / "bucket")
    return BuildTools(registry, store, LocalSigner.generate(), place / "toolchain", Silent())
