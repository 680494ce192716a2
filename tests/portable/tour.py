"""Every command that needs no compiler, as a user gives it: ``python tour.py GIVEN WORK``.

It needs nothing but an installed tinymlaas, so that it runs on any system. GIVEN holds what was
made on Linux: the module of `digits_int8.tflite` for the Nucleo, and `signer.pub`. The first tour
notes there what it has written, and each later one must write the same bytes.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import json
import os
import sys
from pathlib import Path

BOARD = "nucleo-l4r5zi"
MODULE = f"digits_int8-{BOARD}.zip"
SYSTEMS = ("arduino", "zephyr", "cmsis-pack", "platformio", "cmake", "stm32cubeide")


def tinymlaas(*words: object, status: int = 0) -> str:
    """Run a command in this process; return its stdout, or its stderr if it is to fail."""
    from tinymlaas.cli import app

    out, err = io.StringIO(), io.StringIO()
    sys.argv[1:] = map(str, words)
    try:
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            app.main()
    except SystemExit as end:
        ended = end.code or 0
    assert ended == status, f"{words} ended with {ended}: {out.getvalue()}{err.getvalue()}"
    return (err if status else out).getvalue()


def helps() -> None:
    import typer

    from tinymlaas.cli.app import app

    for name in ("", *typer.main.get_command(app).commands, "farm up", "rollout start"):
        shown = tinymlaas(*name.split(), "--help")
        assert "--help" in shown
        assert "<bool>" not in shown, name


def boards() -> None:
    assert BOARD in tinymlaas("boards")
    profile = tinymlaas("boards", "show", BOARD, "--toml").replace(f'"{BOARD}"', '"mine"')
    # As Windows PowerShell's > writes it, and Notepad.
    for encoding in ("utf-16", "utf-8-sig"):
        Path("mine.toml").write_text(profile, encoding, newline="\r\n")
        assert "ok" in tinymlaas("boards", "check", "mine.toml")


def keys() -> None:
    first = tinymlaas("keys", "show")
    tinymlaas("keys", "rotate")
    assert "BEGIN PUBLIC KEY" in first != tinymlaas("keys", "show")
    assert "retiring" in tinymlaas("keys", "list", "--json")
    tinymlaas("agent", "own agent", "--board", BOARD)
    tinymlaas("store", "gc", "--older-than", "1h", "--local")
    assert "0 of 0" in tinymlaas("affected", "--compiler", "tvm", "--local")


def modules(given: Path, made: Path) -> None:
    module, key = given / MODULE, ("--key", given / "signer.pub")
    assert "and unchanged" in tinymlaas("verify", module, *key)
    assert "not by a trusted key" in tinymlaas("verify", module, status=2)
    for _ in range(2):  # the second replaces the first
        tinymlaas("export", module, *key, *(f"--as={each}" for each in SYSTEMS), "-o", made)
    tinymlaas("harness", module, *key, "-o", made / "harness")
    tinymlaas("harness", module, *key, "--as", "platformio", "-o", made / "project")
    tinymlaas("bundle", module, *key, "-o", made / "bundle.json")
    tinymlaas("verify", module, *key, "--bundle", made / "bundle.json")
    tinymlaas("agent", made / "agent", "--board", BOARD, *key)
    assert "no file" in tinymlaas("verify", module, *key, "--outputs", "none.bin", status=2)


def refusals(given: Path) -> None:
    module = (given / MODULE, "--key", given / "signer.pub")
    for words in (
        ("compile", "model.onnx", "--board", BOARD, "--farm", "none"),
        ("inspect", "model.onnx"),
        ("fit", "model.onnx"),
        ("run", module[0], "samples.npz"),
        ("image", module[0]),
        ("evidence", *module),
        ("verify", *module, "--rerun"),
        ("verify", *module, "--layers"),
    ):
        (line,) = tinymlaas(*words, status=1).splitlines()
        assert all(part in line for part in ("a farm", "--no-sandbox", "malicious")), (words, line)
    for words in (("farm", "up"), ("devices", "simulate")):
        said = tinymlaas(*words, status=1)
        assert all(way in said for way in ("WSL", "a container", "a farm")), (words, said)


def digests(folder: Path) -> dict[str, str]:
    files = (path for path in folder.rglob("*") if path.is_file())
    return {
        path.relative_to(folder).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in files
    }


def main(given: Path, work: Path) -> None:
    work.mkdir(parents=True)
    os.chdir(work)
    os.environ.update(TINYMLAAS_KEYS=str(work / "keys"), TINYMLAAS_STORE=str(work / "store"))
    made = Path("für mich")
    helps()
    boards()
    keys()
    modules(given, made)
    if sys.platform != "linux":
        refusals(given)
    noted, found = given / "written.json", digests(made)
    if not noted.exists():
        noted.write_text(json.dumps(found))
    expected = json.loads(noted.read_text())
    other = sorted(name for name in expected | found if expected.get(name) != found.get(name))
    assert not other, f"not as on Linux: {other}"
    print(f"{len(found)} files are as on Linux; this is {sys.platform}")


if __name__ == "__main__":
    main(*(Path(word).absolute() for word in sys.argv[1:]))
