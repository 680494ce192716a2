"""The stub compiler itself: one element-wise operator to C, with what its options ask beside it.

A program of its own, run as docs/models/add-a-compiler.md says, that imports little and late: tests
start it a thousand times. See the package's docstring for what the options mean.
"""

import json
import os
import sys
import time

from elf import msp430_object

FORMULAS = {
    "Abs": "x[i] < 0.0f ? -x[i] : x[i]",
    "Neg": "-x[i]",
    "Relu": "x[i] > 0.0f ? x[i] : 0.0f",
}
WORKER = {b"tinymlaas.workers", b"workers"}  # as `python -m` was told, today and formerly


def read(path):
    with open(path, "rb") as file:
        return file.read()


def write(path, data):
    with open(path, "wb") as file:
        file.write(data)


def journal(event, task, data):
    """Append one line; a write of this size to a file opened to append is never torn."""
    import hashlib

    facts = {
        "event": event,
        "name": task["name"],
        "task": hashlib.sha256(data).hexdigest(),
        "pid": os.getpid(),
        "time": time.time(),
    }
    file = os.open("journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    os.write(file, json.dumps(facts).encode() + b"\n")
    os.close(file)


def supports(task):
    names = [use["name"] for use in task["summary"]["operators"]]
    if len(names) != 1 or names[0] not in FORMULAS or task["summary"]["weight_bytes"]:
        return {"reasons": ["the stub takes one Abs, Neg or Relu and nothing else"]}
    return {"reasons": []}


def ancestors():
    """Yield the ids of the processes above us, the nearest first."""
    pid = os.getppid()
    while pid > 1:
        yield pid
        pid = int(read(f"/proc/{pid}/stat").rpartition(b")")[2].split()[1])


def kill_worker():
    """Kill the worker process that we work for, as a machine without memory would."""
    import signal

    for pid in ancestors():
        words = read(f"/proc/{pid}/cmdline").split(b"\0")
        if b"--pool" in words and WORKER.intersection(words):
            os.kill(pid, signal.SIGKILL)
            time.sleep(60)  # whoever tidies up after the worker ends us
    sys.exit("no worker process above this one")


def fork_children(count):
    """Leave children that outlive us unless somebody ends them; note their ids."""
    import subprocess

    sleeper = [sys.executable, "-I", "-S", "-c", "import time; time.sleep(600)"]
    pids = [subprocess.Popen(sleeper).pid for _ in range(count)]
    with open("children", "a") as file:
        file.writelines(f"{pid}\n" for pid in pids)


def fill_memory():
    blocks = []
    while len(blocks) < 4096:  # 64 GiB
        blocks.append(b"m" * (16 * 1024 * 1024))


def misbehave(does, seconds):
    if does == "fork":
        fork_children(3)
    if does == "print":
        for number in range(20):
            print(f"line {number}", file=sys.stderr, flush=True)
            time.sleep(seconds / 20)
        return
    if does == "kill":
        print("about to kill the worker", file=sys.stderr, flush=True)
    time.sleep(seconds)
    if does == "crash":
        import ctypes

        ctypes.string_at(0)
    if does == "kill":
        kill_worker()
    if does == "memory":
        fill_memory()


def compile_model(task, out, wrong):
    summary = task["summary"]
    (x,), (y,) = summary["inputs"], summary["outputs"]
    count = 1
    for dim in x["shape"]:
        count *= dim
    stride = -(-4 * count // 16) * 16
    entry = f"{task['name']}_stub"
    objects = task["target"]["core"].startswith("msp430")
    if objects:
        write(f"{out}/stub.o", msp430_object(entry))
    formula = "7.0f" if wrong else FORMULAS[summary["operators"][0]["name"]]
    source = (
        "#include <stdint.h>\n\n"
        f"int32_t {entry}(uint8_t *arena)\n{{\n"
        "    const float *x = (const float *)arena;\n"
        f"    float *y = (float *)(arena + {stride});\n"
        f"    for (int32_t i = 0; i < {count}; i++) y[i] = {formula};\n"
        "    return 0;\n}\n"
    )
    if not objects:
        write(f"{out}/stub.c", source.encode())
    known = json.loads(read("description.json"))
    compiled = {
        "compiler": known["name"],
        "version": known["version"],
        "entry": entry,
        "inputs": [{"spec": x, "offset": 0}],
        "outputs": [{"spec": y, "offset": stride}],
        "arena": {"size": 2 * stride, "alignment": 16},
        "objects": ["stub.o"] if objects else [],
        "sources": [] if objects else ["stub.c"],
        "weight_bytes": 0,
        "options": task["options"],
    }
    write(f"{out}/compiled.json", json.dumps(compiled).encode())


def main(verb, task_path, out=""):
    data = read(task_path)
    task = json.loads(data)
    if verb == "supports":
        return print(json.dumps(supports(task)))
    does = task["options"]["does"]
    if os.path.exists("mended"):
        does = "work"
    journal("begin", task, data)
    while os.path.exists(f"hold-{task['name']}"):
        time.sleep(0.05)
    misbehave(does, int(task["options"]["milliseconds"]) / 1000)
    if does == "refuse":
        reasons = {"reasons": ["the stub was told to refuse"]}
        write(f"{out}/unsupported.json", json.dumps(reasons).encode())
        sys.exit(3)
    compile_model(task, out, does == "wrong")
    journal("end", task, data)
