"""A compiler plugin that does not end, and the processes of the command that runs it."""

import json
from pathlib import Path

from tests.support import processes

# A compiler that never ends at compiling, or whose module never ends at running.
PLUGIN = """
import json, os, pathlib, subprocess, sys
if sys.argv[1] == "describe":
    operators = [{"format": "onnx", "dtype": "float32", "operators": ["MatMul", "Relu"]}]
    about = {"name": "endless", "version": "1", "cores": ["cortex-m4"], "operators": operators}
    sys.exit(print(json.dumps(about)))
if sys.argv[1] == "supports":
    sys.exit(print("{}"))
task, out = json.loads(pathlib.Path(sys.argv[2]).read_text()), pathlib.Path(sys.argv[3])
if WHERE == "compiling":
    subprocess.run(["sh", "-c", "sleep 1017 & wait"], cwd=out)
source = "#include <stdint.h>\\nint32_t endless(uint8_t *a) { for (;;) a[0]++; }"
(out / "m.c").write_text(source)
summary = task["summary"]
compiled = {"compiler": "endless", "version": "1", "entry": "endless", "arena": {"size": 128},
  "inputs": [{"spec": summary["inputs"][0], "offset": 0}],
  "outputs": [{"spec": summary["outputs"][0], "offset": 64}],
  "sources": ["m.c"], "weight_bytes": 0}
(out / "compiled.json").write_text(json.dumps(compiled))
"""


class Family:
    """A process and all that descends from it, also what is seen in none of its namespaces."""

    def __init__(self, pid: int) -> None:
        self._root = pid
        self._known: dict[int, str] = {}  # the moment at which it was started tells a pid's owner

    def look(self) -> list[str]:
        """Return the command lines of all there are now, and remember them."""
        parents = {pid: facts[1] for pid, facts in _processes().items()}
        family = {self._root}
        while more := {pid for pid, parent in parents.items() if parent in family} - family:
            family |= more
        found = _processes()
        self._known |= {pid: found[pid][2] for pid in family if pid in found}
        return [processes.command_line(pid) for pid in family]

    def living(self) -> list[str]:
        """Return the command lines of those remembered that still run."""
        found = _processes()
        return [
            processes.command_line(pid)
            for pid, began in self._known.items()
            if pid in found and found[pid][0] != "Z" and found[pid][2] == began
        ]


def _processes() -> dict[int, tuple[str, int, str]]:
    """State, parent and start of every process (proc(5), stat)."""
    found = {pid: processes.stat(pid) for pid in processes.pids()}
    return {pid: (facts[0], int(facts[1]), facts[19]) for pid, facts in found.items() if facts}


def plugin(folder: Path, where: str) -> Path:
    folder.mkdir()
    (folder / "p.py").write_text(PLUGIN.replace("WHERE", json.dumps(where)))
    config = 'name = "endless"\nversion = "1"\ncommand = ["python3", "p.py"]\n'
    (folder / "compiler.toml").write_text(config)
    return folder
