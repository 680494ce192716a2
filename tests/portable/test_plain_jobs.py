"""Jobs without a sandbox, on any system; it needs only tinymlaas and pytest.

The jobs are functions of the standard library, since a job cannot import this file.
"""

from __future__ import annotations

import _thread
import contextlib
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tinymlaas import sandbox
from tinymlaas.client.delivery.module_files import write_module
from tinymlaas.contract.errors import CompilerCrashed, Failure, MachineFault, UsageError
from tinymlaas.system import files, guardian
from tinymlaas.system.sandbox_choice import bind_choice, use_sandbox

PATIENCE = 300
# It holds a connection for as long as it lives.
_SLEEPER = "import socket, time; s = socket.create_connection(('127.0.0.1', {})); time.sleep(900)"


@pytest.fixture(autouse=True)
def _without_sandbox() -> Iterator[None]:
    with use_sandbox(False):
        yield


def call(function: str, *arguments: object, returns: Any = None, **more: Any) -> Any:
    options = {"step": sandbox.WorkKind.LINK, "what": "the job"} | more
    return sandbox.call(function, *arguments, returns=returns, **options)


def evaluate(expression: str, returns: Any = str, **more: Any) -> Any:
    return call("builtins:eval", expression, {}, returns=returns, **more)


@contextlib.contextmanager
def sleeping_tool(when_started: Callable[[], object]) -> Iterator[str]:
    """Yield code that runs a tool as jobs do; afterwards require that the tool has been killed."""
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as thread:
        server.settimeout(PATIENCE)

        def wait_for_end() -> None:
            with server.accept()[0] as connection, contextlib.suppress(ConnectionResetError):
                connection.settimeout(PATIENCE)
                when_started()
                assert connection.recv(1) == b""

        ended = thread.submit(wait_for_end)
        command = [sys.executable, "-S", "-c", _SLEEPER.format(server.getsockname()[1])]
        yield (
            "__import__('tinymlaas.system.tools').system.tools.run("
            f"{command!a}, __import__('pathlib').Path(), 900)"
        )
        ended.result()


def test_plain_jobs_share_a_process_but_no_files_or_variables(monkeypatch) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "planted")
    pid = call("os:getpid", returns=int)
    call("builtins:exec", "import os; os.environ['LEFT'] = '1'; open('left', 'w').close()", {})
    assert call("os:getpid", returns=int) == pid != os.getpid()
    assert call("os:listdir", returns=list[str]) == []
    for name in ("LEFT", "AWS_SECRET_ACCESS_KEY"):
        assert call("os:getenv", name, "unset", returns=str) == "unset"
    assert call("os:getpid", returns=int, preload=("json",)) != pid


def test_plain_job_passes_any_bytes_and_logs_what_it_prints(tmp_path: Path) -> None:
    data, log = bytes(range(256)) * 4096, tmp_path / "log"
    assert call("builtins:bytes", data, returns=bytes) == data
    call("builtins:print", "Jörg ж", log=log)
    call("os:write", 1, b"from C", returns=int, log=log)
    assert log.read_text(encoding="utf-8").splitlines() == ["Jörg ж", "from C"]


def test_crash_of_a_plain_job_is_reported_and_the_next_job_runs() -> None:
    with pytest.raises(CompilerCrashed, match=r"^the job crashed: ZeroDivisionError"):
        evaluate("1 / 0")
    with pytest.raises(CompilerCrashed, match=r"^the job was killed by (SIGSEGV|.* 0xC0000005)$"):
        call("faulthandler:_read_null")
    assert evaluate("'well'") == "well"


def test_late_plain_job_is_stopped() -> None:
    with pytest.raises(CompilerCrashed, match=r"^the job took longer than 1 s and was stopped$"):
        call("time:sleep", 900, seconds=1)


def test_cancelled_plain_job_ends_with_its_tools() -> None:
    scope = guardian.TaskProcessScope()
    with (
        sleeping_tool(scope.kill_all) as code,
        scope.track_children(),
        pytest.raises(Failure, match="the job was stopped"),
    ):
        evaluate(code)


def test_plain_job_that_begins_after_the_only_kill_is_ended_at_once() -> None:
    scope = guardian.TaskProcessScope()
    scope.kill_all()
    with scope.track_children(), pytest.raises(MachineFault):
        evaluate("'it ran'")


def test_ctrl_c_ends_a_plain_job_with_its_tools() -> None:
    with sleeping_tool(_thread.interrupt_main) as code, pytest.raises(KeyboardInterrupt):
        evaluate(code)


def test_plain_job_and_its_tools_end_with_a_killed_script_that_runs_once(tmp_path: Path) -> None:
    script, started = tmp_path / "no guard for main.py", threading.Event()
    with sleeping_tool(started.set) as code:
        script.write_text(
            "from tinymlaas import sandbox\n"
            "print('begun', flush=True)\n"
            "sandbox.configure(sandbox.Settings(unsafe=True, plain=True))\n"
            f"sandbox.call('builtins:eval', {code!a}, {{}}, returns=str, step='link', what='')\n"
        )
        with subprocess.Popen([sys.executable, script], stdout=subprocess.PIPE) as process:
            started.wait(PATIENCE)
            process.kill()
            assert process.communicate()[0].split() == [b"begun"]


def test_idle_plain_process_ends_with_the_program_without_a_warning() -> None:
    code = (
        "from tinymlaas import sandbox\n"
        "sandbox.configure(sandbox.Settings(unsafe=True, plain=True))\n"
        "sandbox.call('os:getpid', returns=int, step='link', what='')\n"
    )
    command = [sys.executable, "-W", "always::ResourceWarning", "-c", code]
    assert subprocess.run(command, capture_output=True, check=True).stderr == b""


def test_choice_of_no_sandbox_reaches_only_threads_that_are_given_it() -> None:
    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(bind_choice(sandbox.sandbox_kind)).result() == "none"
        assert thread.submit(sandbox.sandbox_kind).result() == "bubblewrap"
    with pytest.raises(UsageError, match="True or False"), use_sandbox("no"):
        pass


def test_file_is_replaced_although_a_reader_has_it_open_for_a_moment(tmp_path: Path) -> None:
    target = tmp_path / "object"
    target.write_bytes(b"old")
    reader = target.open("rb")
    closing = threading.Timer(0.05, reader.close)
    closing.start()
    files.replace(target, b"new", tmp_path)
    closing.join()
    assert target.read_bytes() == b"new"


def test_module_that_is_open_elsewhere_always_has_its_own_provenance(tmp_path: Path) -> None:
    module = tmp_path / "model.zip"
    write_module(b"old", b"old signature", module)
    with module.open("rb"), contextlib.suppress(Failure):  # Windows cannot replace it now
        write_module(b"new", b"new signature", module)
    kept = b"old" if sys.platform == "win32" else b"new"
    assert sorted(each.read_bytes() for each in tmp_path.iterdir()) == [kept, kept + b" signature"]
