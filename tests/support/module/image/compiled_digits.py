"""Compiles a module from which an image can be made."""

from __future__ import annotations

from pathlib import Path

from tests.support.workers.build.networks import build_with, five_layers
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.storage import keys
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler


def module(board: str, cache: Path, model: bytes | None = None) -> Archive:
    compiler = BuiltInCompiler("tinymlaas.workers.compilers.native.plugin")
    model = model or five_layers(3)
    outcome, store, _ = build_with(compiler, model, "net.tflite", cache, "portable", board)
    assert outcome.archive_digest is not None, outcome.report.reasons
    return read_archive(store.get(keys.module_archive(outcome.archive_digest)))
