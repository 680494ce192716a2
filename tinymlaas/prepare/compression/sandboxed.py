"""Runs model compression in the sandbox, and relays its progress and its best variant so far.

Only standard output leaves the sandbox while it runs, so both are sent as lines of output.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.errors import one_line
from tinymlaas.contract.module.compression import Form
from tinymlaas.contract.progress import Progress
from tinymlaas.prepare.compression.request import (
    CompressedVariant,
    CompressionRequest,
    CompressionResult,
    Watcher,
)
from tinymlaas.prepare.quantise.source_model import is_keras

WHO = "compress"
_STAGE = b"compress: "
_WARNING = b"early warning: "
_FORM = b"best so far: "
_TENSORFLOW = ("tinymlaas.prepare.frameworks.warm",)


def compress(
    request: CompressionRequest,
    log: Path,
    progress: Progress,
    seconds: float | None = None,
    on_best_variant: Callable[[CompressedVariant], None] | None = None,
) -> CompressionResult:
    """Compress a model in the sandbox; `on_best_variant` is called with each new best variant.

    Raises:
        Rejection: a model or the samples are not accepted, or do not go together.
        CompilerCrashed: it crashed, or went beyond a limit.
    """
    return sandbox.call(
        compress_in_process,
        request,
        on_best_variant is not None,
        step=sandbox.WorkKind.COMPRESS,
        seconds=seconds,
        log=log,
        what="compressing",
        preload=_modules_to_preload(request),
        hears=_ProgressParser(progress, on_best_variant).feed_output,
    )


def select_test_set(
    request: CompressionRequest, log: Path, seconds: float | None = None
) -> CompressionResult:
    """Select, in the sandbox, the held-out samples that `compress` would use, without compressing.

    Raises:
        Rejection: see `compress`.
        CompilerCrashed: likewise.
    """
    return sandbox.call(
        select_test_set_in_process,
        request,
        step=sandbox.WorkKind.COMPRESS,
        seconds=seconds,
        log=log,
        what="parting the samples",
        preload=_modules_to_preload(request),
    )


def _modules_to_preload(request: CompressionRequest) -> tuple[str, ...]:
    has_keras = any(is_keras(model) for model in (request.model, request.student) if model)
    return _TENSORFLOW if has_keras else ()


def select_test_set_in_process(request: CompressionRequest) -> CompressionResult:
    """Select a compression's held-out samples in this process, with files in the
    working directory.
    """
    from tinymlaas.prepare.compression.task import load_test_set

    return CompressionResult((), *load_test_set(request, Path.cwd()))


def compress_in_process(request: CompressionRequest, forms: bool) -> CompressionResult:
    """Compress a model in this process, printing each stage and, with `forms`, each
    best variant.
    """
    from tinymlaas.prepare.compression.variant_search import search_variants

    return search_variants(request, Path.cwd(), _ProgressPrinter(forms))


@dataclass(frozen=True)
class _ProgressPrinter(Watcher):
    forms: bool

    def report_stage(self, stage: str) -> None:
        print(f"{_STAGE.decode()}{stage}", flush=True)

    def report_warning(self, warning: str) -> None:
        print(f"{_WARNING.decode()}{warning}", flush=True)

    def found(self, best: CompressedVariant) -> None:
        if self.forms:
            model = base64.b64encode(best.model).decode()
            print(f"{_FORM.decode()}{model} {best.form.model_dump_json()}", flush=True)


@dataclass
class _ProgressParser:
    progress: Progress
    found: Callable[[CompressedVariant], None] | None
    line: bytearray = field(default_factory=bytearray)

    def feed_output(self, output: bytes) -> None:
        *ends, rest = output.split(b"\n")
        for end in ends:
            self._parse_line(bytes(self.line) + end)
            self.line.clear()
        self.line += rest

    def _parse_line(self, line: bytes) -> None:
        if line.startswith(_STAGE):
            text = line[len(_STAGE) :][:100].decode(errors="replace")
            self.progress.stage(WHO, one_line(text))
        elif line.startswith(_WARNING):  # a step of its own, so that it stays on the screen
            self.progress.end(
                "samples", one_line(line[len(_WARNING) :][:100].decode(errors="replace"))
            )
        elif line.startswith(_FORM) and self.found:
            model, _, form = line[len(_FORM) :].partition(b" ")
            try:
                best = CompressedVariant(base64.b64decode(model), Form.model_validate_json(form))
            except ValueError:  # a library has printed into the line
                return
            self.found(best)
