"""External compilers that misbehave: every fault is reported, and none harms the worker."""

import json
import os
import stat
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.waiting import until
from tests.support.workers.compilers.external_plugin import plugin
from tests.support.workers.compilers.plugins.cases import task_of
from tinymlaas.contract.errors import CompilerCrashed, UnsupportedModel, UsageError
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import Estimate
from tinymlaas.workers.compilers import external_compiler
from tinymlaas.workers.compilers.interface import CompilerOutput
from tinymlaas.workers.compilers.registry import discover, get_pool_compiler


def test_compiler_configuration_may_have_a_byte_order_mark(tmp_path: Path) -> None:
    text = 'name = "good"\nversion = "1"\ncommand = ["true"]\n'
    (tmp_path / "compiler.toml").write_text(text, encoding="utf-8-sig")
    assert external_compiler.load(tmp_path).name == "good"


def compile_with(tmp_path: Path, body: str) -> CompilerOutput:
    return plugin(tmp_path / "plugin", body).compile(*task_of(["Relu"]))


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ("sys.exit('no licence')", "status 1: no licence"),
        ("os.abort()", "status -6"),
        ("pass", "compiled.json was not written"),
        ("(out/'compiled.json').write_text('{')", "breaks the interface"),
        ("(out/'compiled.json').write_text(json.dumps(good))", "names m.c"),
        (
            "os.symlink('/etc/hostname', out/'m.c')\n"
            "(out/'compiled.json').write_text(json.dumps(good))",
            "bad: compile: m.c is a symbolic link",
        ),
        (
            "os.symlink('/etc', out/'d')\n"
            "(out/'compiled.json').write_text(json.dumps({**good, 'sources': ['d/hostname']}))",
            "bad: compile: d is a symbolic link",
        ),
        (
            "(out/'compiled.json').write_text(json.dumps({**good, 'sources': ['../m.c']}))",
            "sources",
        ),
        (
            "(out/'compiled.json').write_text(json.dumps({**good, 'version': '2'}))",
            "claims to be from bad 2",
        ),
        ("(out/'compiled.json').write_text(json.dumps({**good, 'sources': []}))", "neither"),
        ("os.mkfifo(out/'compiled.json')", "compile: compiled.json is not a regular file"),
        ("(out/'a b.c').write_text('')", "bad: compile: a file is called 'a b.c'"),
        ("(out/('x'*150)).write_text('')", "is called 'xxx"),
        (
            "(out/'.h').write_text('')\n"
            "(out/'m.c').write_text('')\n"
            "(out/'compiled.json').write_text(json.dumps(good))",
            "invalid name: '.h'",
        ),
        ("[(out/str(n)).write_text('') for n in range(20001)]", "more than 20,000 files"),
        ("sys.exit(3)", "unsupported.json was not written"),
    ],
)
def test_broken_compile_is_named(tmp_path: Path, body: str, reason: str) -> None:
    with pytest.raises(CompilerCrashed, match=reason):
        compile_with(tmp_path, body)


def test_unsupported_model_result_carries_the_compilers_reasons(tmp_path: Path) -> None:
    body = "(out/'unsupported.json').write_text(json.dumps({'reasons': ['no Foo']}))\nsys.exit(3)"
    with pytest.raises(UnsupportedModel, match="no Foo"):
        compile_with(tmp_path, body)


def test_a_hanging_compile_and_its_children_are_killed(tmp_path: Path) -> None:
    """The children would write a file outside the job, but none of them outlives it."""
    mark = f"tinymlaas-hanging-{os.getpid()}"
    body = f"""
    import subprocess
    if os.fork() == 0:
        os.setsid()
        subprocess.run([sys.executable, "-c", "import time; time.sleep(60)", {mark!r}])
    subprocess.run([sys.executable, "-c", "import time; time.sleep(60)", {mark!r}])
    """
    folder = tmp_path / "plugin"
    plugin(folder, body)
    config = external_compiler.CommandConfig(name="bad", version="1", command=("python3", "p.py"))
    compiler = external_compiler.CommandCompiler(folder, config, compile_seconds=2)
    with pytest.raises(CompilerCrashed, match="bad: compile took longer than 2 s"):
        compiler.compile(*task_of(["Relu"]))
    until(lambda: not _running(mark), 10)


def test_background_process_of_a_compiler_is_not_waited_for(tmp_path: Path) -> None:
    body = """
    if os.fork() == 0:
        time.sleep(1000)
    (out / "m.c").write_text("")
    (out / "compiled.json").write_text(json.dumps(good))
    """
    made = compile_with(tmp_path, body)
    assert set(made.files) == {"m.c", "compiled.json"}


def test_a_compiler_cannot_write_into_its_own_folder(tmp_path: Path) -> None:
    with pytest.raises(CompilerCrashed, match="Read-only file system"):
        compile_with(tmp_path, "open('left', 'w')")
    assert sorted(path.name for path in (tmp_path / "plugin").iterdir()) == [
        "compiler.toml",
        "p.py",
    ]


def test_endless_compiler_output_is_cut_off(tmp_path: Path) -> None:
    compiler = plugin(tmp_path / "plugin", "pass", describe="x" * (9 << 20))
    with pytest.raises(CompilerCrashed, match="describe is larger than 8 MiB"):
        compiler.describe()


def _running(mark: str) -> bool:
    """Return whether a process has `mark` among its arguments."""
    return any(mark in processes.command_line(pid) for pid in processes.pids())


def test_no_credentials_reach_a_compiler(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    monkeypatch.setenv("TINYMLAAS_KEY", "secret")
    body = "sys.exit(' '.join(sorted(os.environ)))"
    with pytest.raises(CompilerCrashed) as caught:
        compile_with(tmp_path, body)
    assert "AWS" not in str(caught.value)
    assert "TINYMLAAS" not in str(caught.value)
    assert "PATH" in str(caught.value)


def test_onnxruntime_in_a_compiler_sends_no_telemetry(tmp_path: Path) -> None:
    with pytest.raises(CompilerCrashed, match="disabled: 1"):
        compile_with(tmp_path, "sys.exit('disabled: ' + os.environ['ORT_DISABLE_TELEMETRY'])")


def test_a_folder_without_configuration_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"compiler\.toml"):
        discover([tmp_path])


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("name = ", "not TOML"),
        ('name = "x"\nversion = "1"', "command"),
        ('name = "X!"\nversion = "1"\ncommand = ["a"]', "name"),
        ('name = "x"\nversion = "1"\ncommand = ["a"]\nextra = 1', "extra"),
    ],
)
def test_wrong_configuration_is_named(tmp_path: Path, text: str, reason: str) -> None:
    (tmp_path / "compiler.toml").write_text(text)
    with pytest.raises(UsageError, match=reason):
        discover([tmp_path])


def test_duplicate_compiler_name_is_refused(tmp_path: Path) -> None:
    (tmp_path / "compiler.toml").write_text('name = "tvm"\nversion = "1"\ncommand = ["a"]')
    with pytest.raises(UsageError, match="already exists"):
        discover([tmp_path])


def test_plugin_named_native_is_refused_with_advice(tmp_path: Path) -> None:
    (tmp_path / "compiler.toml").write_text('name = "native"\nversion = "1"\ncommand = ["a"]')
    with pytest.raises(UsageError, match="give yours another name"):
        discover([tmp_path])
    with pytest.raises(UsageError, match="give yours another name"):
        get_pool_compiler("native", [tmp_path / "missing", tmp_path])


def test_a_compiler_that_cannot_describe_itself_is_listed_as_unavailable(tmp_path: Path) -> None:
    plugin(tmp_path / "plugin", "pass", describe="nonsense")
    registry = discover([tmp_path / "plugin"])
    assert "breaks the interface" in registry.unavailable["bad"]
    with pytest.raises(UsageError, match="cannot be used"):
        registry.get("bad")


def test_executable_in_the_compiler_folder_is_found(tmp_path: Path) -> None:
    script = tmp_path / "run"
    script.write_text('#!/bin/sh\necho \'{"name":"sh","version":"1","cores":[],"operators":[]}\'\n')
    script.chmod(script.stat().st_mode | stat.S_IXUSR)
    (tmp_path / "compiler.toml").write_text('name = "sh"\nversion = "1"\ncommand = ["run"]')
    assert discover([tmp_path]).get("sh").describe().version == "1"
    assert os.access(script, os.X_OK)


def test_unusable_compiler_still_reserves_its_name(tmp_path: Path) -> None:
    plugin(tmp_path / "one", "pass", describe="nonsense")
    plugin(tmp_path / "two", "pass")
    with pytest.raises(UsageError, match="already exists"):
        discover([tmp_path / "one", tmp_path / "two"])


ESTIMATING = json.dumps(
    {"name": "bad", "version": "1", "cores": ["host"], "operators": [], "estimates": True}
)


def estimated(folder: Path, verb: str, describe: str | None = ESTIMATING) -> Estimate | None:
    """Ask a compiler that answers ``estimate`` with `verb` (Python)."""
    compiler = plugin(folder / "plugin", "pass", describe)
    script = folder / "plugin" / "p.py"
    script.write_text(
        f"{script.read_text()}\n".replace(
            'elif sys.argv[1] == "supports":',
            f'elif sys.argv[1] == "estimate":\n    {verb}\nelif sys.argv[1] == "supports":',
        )
    )
    return compiler.estimate(*task_of(["Relu"]))


def test_estimate_is_requested_only_from_compilers_that_offer_it(tmp_path: Path) -> None:
    told = 'print(json.dumps({"flash_bytes": len(sys.argv), "ram_bytes": 9}))'
    assert estimated(tmp_path, told) == Estimate(flash_bytes=3, ram_bytes=9)
    (tmp_path / "not").mkdir()
    assert estimated(tmp_path / "not", "sys.exit(1)", None) is None


@pytest.mark.parametrize(
    ("verb", "reason"),
    [
        ("sys.exit('no idea')", "estimate ended with status 1: no idea"),
        ("print('{}')", "estimate breaks the interface: flash_bytes"),
        ('print(json.dumps({"flash_bytes": -1, "ram_bytes": 9}))', "breaks the interface"),
        ("pass", "breaks the interface"),
    ],
)
def test_a_broken_estimate_is_named(tmp_path: Path, verb: str, reason: str) -> None:
    with pytest.raises(CompilerCrashed, match=reason):
        estimated(tmp_path, verb)


@pytest.mark.parametrize(
    ("said", "operator", "stateful"),
    [
        ({"init": "start", "stateful": True}, "ADD", True),
        ({"init": "start"}, "SVDF", True),
        ({"init": "start"}, "ADD", False),
    ],
)
def test_state_is_declared_or_seen_in_the_model(
    tmp_path: Path, said: dict[str, object], operator: str, stateful: bool
) -> None:
    body = f"(out/'m.c').touch()\n(out/'compiled.json').write_text(json.dumps(good | {said!r}))"
    task, model = task_of(["Relu"])
    use = task.summary.operators[0].model_copy(update={"name": operator})
    summary = task.summary.model_copy(update={"format": ModelFormat.TFLITE, "operators": (use,)})
    task = task.model_copy(update={"summary": summary})
    assert plugin(tmp_path / "plugin", body).compile(task, model).compiled.stateful == stateful
