"""Starts the sandbox early, so that it imports its modules in parallel with the command."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Sequence
from pathlib import Path

from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.system.settings import from_environment

_MAX_MODEL_BYTES = 16 << 20  # reading a larger model twice costs more than preloading saves
_ESTIMATE_MODULES = (
    "tinymlaas.compiler.estimate",
    "tinymlaas.compiler.stream.analysis",
    "tinymlaas.compiler.warm",
    "tinymlaas.models.onnx.warm",
    "tinymlaas.models.summary",
    "tinymlaas.workers.compilers.native.compile_model",
    "tinymlaas.workers.compilers.native.plugin",
    "tinymlaas.workers.compilers.sandbox_jobs",
)
_BUILD_MODULES = (
    "tinymlaas.compiler.warm",
    "tinymlaas.models.summary",
    "tinymlaas.module.toolchain.board_fit_job",
    "tinymlaas.module.toolchain.library_job",
    "tinymlaas.module.verify.reference.jobs",
    "tinymlaas.module.verify.run",
    "tinymlaas.workers.compilers.native.compile_model",
    "tinymlaas.workers.compilers.sandbox_jobs",
)
_ONNX_MODULES = ("tinymlaas.models.onnx.warm",)


def preload_compiler(model: Path) -> None:
    """Start importing the compiler in the sandbox, if the store has not seen `model` before.

    Errors are ignored here, because the compile command itself will report them.
    """
    from tinymlaas.storage import keys

    with contextlib.suppress(OSError, ValueError, TinymlaasError):
        if not model.is_file() or model.stat().st_size > _MAX_MODEL_BYTES:
            return
        # Only the key's folder matters: it exists if this model was inspected with any options.
        summary = keys.model_summary(hashlib.sha256(model.read_bytes()).hexdigest(), "any")
        if not (from_environment().store / summary.path).parent.exists():
            _preload(_BUILD_MODULES + (_ONNX_MODULES if model.suffix == ".onnx" else ()))


def preload_estimator() -> None:
    """Start importing what estimates sizes in the sandbox. The command itself reports errors."""
    with contextlib.suppress(OSError, TinymlaasError):
        _preload(_ESTIMATE_MODULES)


def _preload(modules: Sequence[str]) -> None:
    from tinymlaas.sandbox.calls import preload_modules

    configure_sandbox()
    preload_modules(modules)
