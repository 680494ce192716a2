"""A compiler that brings its own core: it compiles, links and runs with the Xtensa's tools.

It takes a chain of operators that need no arithmetic, as this core has no FPU.
"""

import json
import math
import pathlib
import shutil
import subprocess
import sys
import tempfile

FORMULAS = {"Abs": "x & ~SIGN", "Neg": "x ^ SIGN", "Relu": "x & SIGN ? 0 : x"}  # on a float's bits
GCC = ["xtensa-lx106-elf-gcc", "-O2", "-isystem", "/usr/lib/xtensa-lx106-elf/include"]
MAP = ["-nostdlib", "-Ttext=0x50002000", "-Wl,--section-start=.reset=0x50000000"]
TICKS = 40.96  # of the core's counter, at 40 MHz, for an instruction that QEMU gives 1,024 ns


def describe():
    operators = [{"format": "onnx", "dtype": "float32", "operators": list(FORMULAS)}]
    chip = {"cores": [], "custom_cores": ["xtensa-lx106"], "runs": True}
    return {"name": "xtensa", "version": "1.0", "operators": operators, **chip}


def supports(task):
    summary = task["summary"]
    reasons = [f"no {use['name']}" for use in summary["operators"] if use["name"] not in FORMULAS]
    if len(summary["inputs"]) + len(summary["outputs"]) != 2 or summary["weight_bytes"]:
        reasons.append("only one input, one output and no constants")
    return {"reasons": reasons}


def compile_model(task, folder, out):
    import onnx

    (given,), (result,) = task["summary"]["inputs"], task["summary"]["outputs"]
    makers = {node.output[0]: node for node in onnx.load(folder / task["model"]).graph.node}
    steps, value = "", result["name"]
    while value in makers:
        steps = f"    x = {FORMULAS[makers[value].op_type]};\n{steps}"
        value = makers[value].input[0]
    count, entry = math.prod(given["shape"]), f"{task['name']}_chain"
    (out / "model.c").write_text(
        f"#include <stdint.h>\n#define SIGN 0x80000000u\nint32_t {entry}(uint8_t *arena) {{\n"
        f"  for (int i = 0; i < {count}; i++) {{\n    uint32_t x = ((uint32_t *)arena)[i];\n"
        f"{steps}    ((uint32_t *)arena)[i] = x;\n  }}\n  return 0;\n}}\n"
    )
    subprocess.run([*GCC, "-c", "model.c"], cwd=out, check=True)
    compiled = {"compiler": "xtensa", "version": "1.0", "entry": entry, "weight_bytes": 0}
    compiled |= {"objects": ["model.o"], "extras": ["model.c"], "arena": {"size": 4 * count}}
    compiled |= {"inputs": [{"spec": given, "offset": 0}]}
    compiled |= {"outputs": [{"spec": result, "offset": 0}]}
    (out / "compiled.json").write_text(json.dumps(compiled))


def run(task, folder, out):
    name, module, size = task["name"], folder / task["module"], task["arena"]["size"]
    work = pathlib.Path(tempfile.mkdtemp())
    macros = [
        f"-DMODULE={name}",
        f'-DHEADER="{name}.h"',
        f"-DARENA_BYTES={size}",
        f"-DBYTES={size}",
    ]
    parts = ["harness.c", module / f"src/{name}_module.c", module / f"lib/lib{name}.a"]
    subprocess.run(
        [*GCC, *MAP, *macros, f"-I{module}/include", *parts, "-o", work / "app"], check=True
    )
    shutil.copy(folder / task["samples_file"], work / "inputs.bin")
    cpu = task["target"]["chip"]["qemu_cpu"]
    machine = ["-M", "sim", "-cpu", cpu, "-icount", "shift=10,sleep=off", "-semihosting"]
    quiet = ["-display", "none", "-serial", "none", "-monitor", "none"]
    took = said(["qemu-system-xtensa", *machine, *quiet, "-kernel", "app"], work)
    code, data, zeros = map(int, said(["xtensa-lx106-elf-size", "app"], work).split()[6:9])
    ran = {"machine": f"qemu-{cpu}", "simulator": "qemu-system-xtensa"}
    ran |= {"flash_bytes": code + data, "ram_bytes": data + zeros}
    # QEMU counts instructions; most of them take one cycle.
    ran |= {"cycles": round(int.from_bytes(took, "little") / TICKS), "cycle_level": "estimated"}
    shutil.copy(work / "outputs.bin", out)
    (out / "ran.json").write_text(json.dumps(ran))


def said(command, folder):
    return subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, check=True).stdout


def main(verb, path="", out=""):
    if verb == "describe":
        return print(json.dumps(describe()))
    task = json.loads(pathlib.Path(path).read_text())
    if verb == "supports":
        return print(json.dumps(supports(task)))
    {"compile": compile_model, "run": run}[verb](task, pathlib.Path(path).parent, pathlib.Path(out))


if __name__ == "__main__":
    main(*sys.argv[1:])
