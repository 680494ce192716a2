"""Times each layer of a module for ``host``, in a build of its sources with a clock at each call.

A module's archive holds no measured time, since equal jobs must give equal bytes.
"""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.module.timing import LayerTime
from tinymlaas.module.archive import Archive
from tinymlaas.module.verify.replay.archive_run import make_golden_run_job
from tinymlaas.module.verify.replay.sources_run import HostLibrary
from tinymlaas.module.verify.run_job import HARNESS_DIR
from tinymlaas.module.verify.simulators.host import time_layer_calls

# How `compiler.emit.source` writes the call of a layer's function, with its label behind it.
_LAYER_CALL = re.compile(r"(\b\w+_run_(?:l|out)\d+[a-z_]*\([^;\n]*\));(.*/\* (.*) \*/)")
# How it ends the comment above a layer's function, if that lacks a vector kernel.
_REASON = re.compile(r"^   (\w+) has (no vector kernel: .*) \*/$", re.MULTILINE)
_DECLARATIONS = "void tinymlaas_layer_begins(void), tinymlaas_layer_ends(int layer);\n"


def time_layers(archive: Archive, cache: Path) -> tuple[LayerTime, ...]:
    """Return the time of each layer on the first golden sample; () if the C names no layers.

    Raises:
        Failure: the sources do not compile here, or the module crashed.
    """
    labels: list[str] = []
    functions: list[str] = []
    reasons: dict[str, str] = {}

    def add_clock(call: re.Match[str]) -> str:
        labels.append(call[3])
        functions.append(call[1].partition("(")[0])
        end = f"tinymlaas_layer_ends({len(labels) - 1});"
        return f"tinymlaas_layer_begins(), {call[1]}, {end}{call[2]}"

    members = dict(archive.members)
    for path, content in archive.members.items():
        if path.startswith("src/") and path.endswith(".c"):
            source, count = _LAYER_CALL.subn(add_clock, content.decode())
            reasons.update(_REASON.findall(source))
            members[path] = (_DECLARATIONS + source).encode() if count else content
    clock = (HARNESS_DIR / "layer_clock.c").read_bytes()
    members["src/layer_clock.c"] = f"#define LAYER_COUNT {len(labels)}\n".encode() + clock
    flags = archive.manifest.compiler.cflags
    timed = HostLibrary.of(replace(archive, members=members), flags) if labels else None
    if timed is None:
        return ()
    job = make_golden_run_job(archive, cache)
    job = replace(job, library=timed.library, samples=job.samples[:1])
    step = sandbox.WorkKind.SIMULATE
    timings = sandbox.call(time_layer_calls, job, step=step, what="timing the layers")
    # Only setup makes a call that is rarer than inferences. A layer in strips is called more often.
    inferences = sorted(calls for calls, _ in timings)[len(timings) // 2]
    return tuple(
        LayerTime(
            operator=label,
            nanoseconds=round(nanoseconds * calls / inferences),
            why_slow=reasons.get(function, ""),
        )
        for label, function, (calls, nanoseconds) in zip(labels, functions, timings, strict=True)
        if 2 * calls > inferences
    )
