"""A built-in compiler whose kernels say how it ends: as our Python would, or a vendor's C++."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from tinymlaas.contract.module.compiler import Compiled, CompilerDescription, CompileTask, Support
from tinymlaas.workers.compilers.cmsis_nn import plugin


def describe() -> CompilerDescription:
    return plugin.describe().model_copy(update={"name": "faulty"})


def supports(task: CompileTask) -> Support:
    return Support(reasons=())


def compile(task: CompileTask, model: bytes, out: Path) -> Compiled:
    if task.kernels == "aborts":
        print("the last words", file=sys.stderr, flush=True)
        os.abort()
    raise KeyError("the last words")
