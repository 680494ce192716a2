"""A vendor's compiler for y = x * w, whose files each test writes for itself."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
from onnx.helper import make_node

from tests.support.models.builders import float_onnx
from tests.support.workers.build.networks import build_with
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.storage import keys
from tinymlaas.workers.compilers.external_compiler import load

M4 = "nucleo-l4r5zi"
GCC_M4 = "arm-none-eabi-gcc -mthumb -mcpu=cortex-m4 -mfpu=fpv4-sp-d16 -mfloat-abi=hard -O1"
WEIGHTS = "const float factors[4] = {@W@};\n"
SCALE = """\
#include <stdint.h>
extern const float factors[4];
int32_t run(uint8_t *arena) {
  for (int i = 0; i < 4; i++) ((float *)arena)[4 + i] = ((float *)arena)[i] * factors[i];
  return 0;
}
"""
PLAIN = {"model.c": SCALE, "weights.c": WEIGHTS}

_PROGRAM = """\
import json, pathlib, struct, subprocess, sys
recipe = json.loads(pathlib.Path("recipe.json").read_text())
if sys.argv[1] == "describe":
    sys.exit(print(json.dumps(recipe["describe"])))
if sys.argv[1] == "supports":
    sys.exit(print("{}"))
path, out = map(pathlib.Path, sys.argv[2:])
task = json.loads(path.read_text())
if sys.argv[1] == "run":
    exec(recipe["run"])
    sys.exit()
model = (path.parent / task["model"]).read_bytes()
factors = struct.unpack_from("<4f", model, model.index(b"J\\x10") + 2)  # TensorProto.raw_data
for name, text in recipe["files"].items():
    (out / name).parent.mkdir(parents=True, exist_ok=True)
    text = text.replace("@LANES@", task["options"].get("lanes", ""))
    text = text.replace("@W@", ", ".join(f"{each.hex()}f" for each in factors))
    (out / name).write_text(text.replace("@NAME@", task["name"]))
subprocess.run(recipe["shell"], shell=True, cwd=out, check=True)
ends = {side: [{"spec": task["summary"][side][0], "offset": at}]
        for side, at in (("inputs", 0), ("outputs", 16))}
compiled = {"compiler": "scale", "version": "1", "entry": "run", "arena": {"size": 32}}
compiled["options"] = task["options"]
(out / "compiled.json").write_text(json.dumps(compiled | ends | recipe["compiled"]))
"""


def vendor(
    folder: Path,
    files: dict[str, str] = PLAIN,
    shell: str = "true",
    describe: dict[str, object] | None = None,
    run: str = "",
    **compiled: object,
) -> Path:
    """Write the compiler `scale`: it writes `files`, runs `shell` there, and says `compiled`."""
    cores = ["host", "cortex-m3", "cortex-m4", "avr", "msp430", "rv32imc"]
    operators = [{"format": "onnx", "dtype": "float32", "operators": ["Mul"]}]
    sources = [path for path in files if path.endswith((".c", ".cc"))]
    recipe = {
        "describe": {"name": "scale", "version": "1", "cores": cores, "operators": operators}
        | (describe or {}),
        "compiled": {"weight_bytes": 16, "sources": sources} | compiled,
        **{"files": files, "shell": shell, "run": run},
    }
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "recipe.json").write_text(json.dumps(recipe))
    (folder / "scale.py").write_text(_PROGRAM)
    config = 'name = "scale"\nversion = "1"\ncommand = ["python3", "-S", "scale.py"]\n'
    (folder / "compiler.toml").write_text(config)
    return folder


def times(factor: float) -> bytes:
    """Return the model that multiplies four numbers by `factor`."""
    weights = {"w": np.full((1, 4), factor, "f4")}
    return float_onnx([make_node("Mul", ["x", "w"], ["y"])], (1, 4), (1, 4), weights)


def built(
    folder: Path,
    cache: Path,
    factor: float = 2,
    name: str = "twice",
    board: str = M4,
    **more: object,
) -> tuple[Outcome, Archive | None]:
    """Build `times(factor)` with the compiler in `folder`."""
    given = (load(folder), times(factor), "model", cache, "generated", board)
    outcome, store, _ = build_with(*given, prefix=name, **more)
    digest = outcome.archive_digest
    return outcome, read_archive(store.get(keys.module_archive(digest))) if digest else None


def module(*given: object, **named: object) -> Archive:
    """Return the verified module of `built`."""
    outcome, archive = built(*given, **named)
    assert outcome.report.status == "verified", outcome.report.reasons
    return archive
