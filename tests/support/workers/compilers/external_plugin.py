"""Installs an external compiler whose program a test writes."""

import json
import textwrap
from pathlib import Path

from tinymlaas.workers.compilers import external_compiler

GOOD = {
    "compiler": "bad",
    "version": "1",
    "entry": "tiny_run",
    "inputs": [],
    "outputs": [],
    "arena": {"size": 64},
    "sources": ["m.c"],
    "weight_bytes": 0,
}


def plugin(
    folder: Path, compile_body: str, describe: str | None = None
) -> external_compiler.CommandCompiler:
    """Make a compiler called `bad` whose compile step is `compile_body` (Python)."""
    description = {"name": "bad", "version": "1", "cores": ["host"], "operators": []}
    code = f"""
import json, os, pathlib, sys, time
if sys.argv[1] == "describe":
    print({describe or json.dumps(description)!r})
elif sys.argv[1] == "supports":
    print("{{}}")
else:
    out = pathlib.Path(sys.argv[3])
    good = {GOOD!r}
{textwrap.indent(textwrap.dedent(compile_body), "    ")}
"""
    folder.mkdir()
    (folder / "p.py").write_text(code)
    (folder / "compiler.toml").write_text(
        'name = "bad"\nversion = "1"\ncommand = ["python3", "p.py"]\n'
    )
    return external_compiler.load(folder)
