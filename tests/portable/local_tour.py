"""From a model to firmware sources without a sandbox: ``python local_tour.py DIGITS WORK MODEL...``

It needs nothing but tinymlaas with the extra `standalone`, so that it runs on any system. DIGITS is
the folder of that example; each further MODEL is compiled and verified too.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

BOARD = "nucleo-l4r5zi"


def run_command(*words: object, status: int = 0) -> str:
    """Run a command with the console of a western Windows; return all that it prints."""
    command = [sys.executable, "-m", "tinymlaas", *map(str, words)]
    began, variables = time.monotonic(), os.environ | {"PYTHONIOENCODING": "cp1252"}
    ran = subprocess.run(command, env=variables, capture_output=True, check=False)
    printed = (ran.stdout if "--json" in words else ran.stdout + ran.stderr).decode("cp1252")
    assert ran.returncode == status, f"{words}: {printed}{ran.stderr.decode('cp1252')}"
    print(f"{time.monotonic() - began:.0f} s: {command[3:5]!a}", flush=True)
    return printed


def compile_and_verify(model: str, *options: str) -> Path:
    words = ("compile", model, "--board", BOARD, "-o", "für mich", *options)
    result = json.loads(run_command(*words, "--no-sandbox", "--json"))
    chosen = result["candidates"][result["chosen"]]
    assert (chosen["status"], chosen["sandbox"]) == ("verified", "none"), chosen
    module = Path(result["module"])
    assert "outside the sandbox" in run_command("verify", module, "--rerun", "--no-sandbox")
    with zipfile.ZipFile(module) as archive:
        texts = [name for name in archive.namelist() if name.endswith((".c", ".h", ".json"))]
        assert texts
        assert [name for name in texts if b"\r" in archive.read(name)] == []
    return module


def check_machine() -> None:
    if sys.platform != "linux":
        (line,) = run_command("compile", "digits.onnx", "--board", BOARD, status=1).splitlines()
        assert "--no-sandbox" in line
    assert json.loads(run_command("doctor", "--no-sandbox", "--json"))["compiles"]


def use_commands() -> None:
    module = compile_and_verify("digits_int8.tflite", "--report", "report.html")
    assert "digits_int8" in Path("report.html").read_text(encoding="utf-8")
    ran = run_command("run", module, "test_digits.npz", "--no-sandbox", "--json")
    assert json.loads(ran)["accuracy"] > 0.9
    run_command("export", module, "--as", "cmake", "-o", "firmware")
    assert list(Path("firmware").rglob("*.c"))


def use_python() -> None:
    import tinymlaas

    samples = {"calibration": "calibration_digits.npz", "data": "test_digits.npz"}
    module = tinymlaas.compile("digits.onnx", BOARD, int8=True, sandbox=False, **samples)
    assert (module.report.verdict, module.report.sandbox) == ("verified", "none")
    assert tinymlaas.run_samples(module.path, "test_digits.npz", sandbox=False).accuracy > 0.9


def main(digits: Path, work: Path, *models: Path) -> None:
    shutil.copytree(digits, work, copy_function=shutil.copyfile)  # wine 8 lacks CopyFile2
    os.chdir(work)
    (work / "temp").mkdir()
    os.environ.update(
        dict.fromkeys(("TMPDIR", "TEMP", "TMP"), str(work / "temp")),
        TINYMLAAS_KEYS=str(work / "keys"),
        TINYMLAAS_STORE=str(work / "store"),
        XDG_CACHE_HOME=str(work / "cache"),
    )
    # All at once, so that several processes make the key and write to the store and the cache.
    with ThreadPoolExecutor(3 + len(models)) as threads:
        parts = [threads.submit(part) for part in (use_commands, use_python)]
        parts += [threads.submit(compile_and_verify, str(model)) for model in models]
        parts.append(threads.submit(check_machine))
    for part in parts:
        part.result()
    print(f"{2 + len(models)} modules are verified; this is {sys.platform}")


if __name__ == "__main__":
    main(*(Path(word).absolute() for word in sys.argv[1:]))
