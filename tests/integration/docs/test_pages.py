"""Pages that show how it is done are done as they show it."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.support.ci_gate.git_history import commit
from tests.support.docs.pages import (
    SECONDS,
    blocks,
    environment_of,
    missing,
    newcomer,
    read_page,
    run,
    steps,
)
from tests.support.project.project import ROOT
from tests.support.waiting import alive
from tinymlaas.system import guardian


def test_doc_page_is_parsed_into_commands_and_expected_output() -> None:
    page = "1. x\n\n    ```console\n    $ a \\\n      b  # c\n    out\n    …\n    $ d\n    ```\n"
    first, second = steps(page)
    assert (first.command, first.shown) == ("a b", ["out", "…"])
    assert (second.command, second.shown) == ("d", [])


@pytest.mark.parametrize(
    ("shown", "found"),
    [(["a", "…", "c"], True), (["a 1…", "c"], True), (["c", "a 1 2"], False), (["d"], False)],
)
def test_documented_output_lines_must_appear_in_order(shown: list[str], found: bool) -> None:
    said = "a 1 2\na\nb\n  c\n"
    assert (missing(shown, said) is None) == found


def test_wrong_doc_page_output_and_exit_status_are_reported(tmp_path: Path) -> None:
    page = "```console\n$ echo one\ntwo\n$ false\n$ echo three\nthree\n```\n"
    first, second = run(page, tmp_path, environment_of(tmp_path), 10)
    assert "it does not say, or not there: two" in first
    assert "ended with 1" in second


def test_a_page_that_times_out_stops_its_background_commands(tmp_path: Path) -> None:
    page = "```console\n$ sleep 60 & echo $! > pid\n$ sleep 60; touch finished\n```\n"
    with pytest.raises(subprocess.TimeoutExpired):
        run(page, tmp_path, environment_of(tmp_path), 3)
    assert not alive(int((tmp_path / "pid").read_text()))
    assert not (tmp_path / "finished").exists()


def test_a_page_times_out_although_a_command_ignores_sigterm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.support.docs.pages.STOP_SECONDS", 0.1)
    page = "```console\n$ (trap '' TERM; exec sleep 60) & echo $! > pid\n$ wait\n```\n"
    with pytest.raises(subprocess.TimeoutExpired):
        run(page, tmp_path, environment_of(tmp_path), 3)
    stuck = int((tmp_path / "pid").read_text())
    assert alive(stuck), "the page has waited for the command to end"
    os.kill(stuck, signal.SIGKILL)


def test_titled_code_block_is_saved_as_a_file_and_not_run(tmp_path: Path) -> None:
    code = "raise SystemExit('$HOME')  # it's saved as it is\n"
    page = f'```python title="train.py"\n{code}```\n'
    assert run(page, tmp_path, environment_of(tmp_path), 10) == []
    assert (tmp_path / "train.py").read_text() == code


def test_a_newcomer_follows_the_readme_and_then_the_quickstart() -> None:
    with guardian.scratch_folder("test-pages") as folder:
        newcomer(folder)
        for page in map(read_page, ("README.md", "docs/start/quickstart.md")):
            assert run(page, folder, environment_of(folder), SECONDS) == []
        firmware_compiles(folder, read_page("docs/start/quickstart.md"))
        assert run_readme_firmware(folder) == "species 2\n"


@pytest.mark.slow
def test_the_readmes_service_gets_a_module_from_a_farm() -> None:
    section = read_page("README.md").partition("## As a service")[2].partition("\n## ")[0]
    (commands,) = blocks(section, "sh")
    typed = "".join(f"$ {line}\n" for line in commands.splitlines())
    page = f"{section}\n```console\n{typed}done tenants/default/modules/…\n```\n"
    with guardian.scratch_folder("test-pages") as folder:
        assert run(page, newcomer(folder), environment_of(folder), SECONDS) == []


def run_readme_firmware(folder: Path) -> str:
    """Run the README's C on this machine, with the sources that its Python has exported."""
    (code,) = blocks(read_page("README.md"), "c")
    includes = '#include <stdio.h>\n#include <string.h>\n#include "iris.h"\n'
    (folder / "iris.c").write_text(f"{includes}int main(void) {{\n{code}}}\n")
    sources = folder.glob("iris-cmake/src/*.c")
    command = ["gcc", "-Wall", "-Werror", "-Iiris-cmake/include", "iris.c", *sources, "-lm"]
    subprocess.run(command, cwd=folder, check=True, timeout=60)
    return subprocess.check_output([folder / "a.out"], text=True, timeout=60)


def firmware_compiles(folder: Path, page: str) -> None:
    (code,) = blocks(page, "c")
    zipfile.ZipFile(folder / "out" / "digits-nucleo-l4r5zi.zip").extractall(folder / "module")
    (folder / "firmware.c").write_text(code)
    compiles_as_c_and_cpp(folder, "module/include", "firmware.c")


def compiles_as_c_and_cpp(folder: Path, include: str, *sources: str) -> None:
    strict = ["-Wall", "-Wextra", "-pedantic", "-Werror", "-mcpu=cortex-m4", "-mthumb"]
    for language in (["gcc", "-std=c11"], ["g++", "-x", "c++", "-std=c++17"]):
        tool = f"arm-none-eabi-{language[0]}"
        for source in sources:
            command = [tool, *language[1:], *strict, f"-I{include}", "-c", source, "-o", "one.o"]
            subprocess.run(command, cwd=folder, check=True, timeout=60)


@pytest.mark.slow
def test_a_board_is_added_as_the_page_says() -> None:
    page = read_page("docs/models/choose-a-board.md")
    with guardian.scratch_folder("test-pages") as folder:
        (profile,) = blocks(page, "toml")
        (newcomer(folder) / "my-l476.toml").write_text(profile)
        assert run(page, folder, environment_of(folder), SECONDS) == []


@pytest.mark.slow
def test_models_are_checked_as_the_page_says() -> None:
    page = read_page("docs/firmware/ci.md")
    with guardian.scratch_folder("test-pages") as folder:
        shutil.copytree(ROOT / "examples" / "digits", folder, dirs_exist_ok=True)
        (folder / "tinymlaas.toml").write_text(*blocks(page, "toml"))
        commit(folder)
        commit(folder)
        assert run(page, folder, environment_of(folder), SECONDS) == []


@pytest.mark.slow
def test_a_compiler_is_added_as_the_page_says() -> None:
    page = read_page("docs/models/add-a-compiler.md")
    (told,) = blocks(page, "toml")
    given = (ROOT / "examples" / "plugin" / "compiler.toml").read_text()
    assert told in given, "the page shows the example's own compiler.toml"
    with guardian.scratch_folder("test-pages") as folder:
        assert run(page, newcomer(folder), environment_of(folder), SECONDS) == []


@pytest.mark.slow
def test_a_fleet_is_updated_as_the_page_says() -> None:
    page = read_page("docs/devices/update-a-fleet.md")
    with guardian.scratch_folder("test-pages") as folder:
        assert run(page, newcomer(folder), environment_of(folder), SECONDS) == []
        command = [sys.executable, "-c", *blocks(page, "python")]
        said = subprocess.check_output(command, cwd=folder, env=environment_of(folder), text=True)
        assert said.splitlines()[-1] == "9"


@pytest.mark.slow
def test_a_tenant_is_added_and_removed_as_the_page_says() -> None:
    # Each part starts the farm.
    parts = read_page("docs/farm/tenants.md").split("\n## Remove a tenant\n")
    assert len(parts) == 2
    with guardian.scratch_folder("test-pages") as folder:
        newcomer(folder)
        for page in parts:
            assert run(page, folder, environment_of(folder), SECONDS) == []


@pytest.mark.slow
def test_modules_arrive_over_a_custom_transport_as_documented() -> None:
    page = read_page("examples/own_transport/README.md")
    with guardian.scratch_folder("test-pages") as folder:
        assert run(page, newcomer(folder), environment_of(folder), SECONDS) == []


def test_the_agent_goes_into_a_firmware_as_the_page_says() -> None:
    page = read_page("docs/devices/device-agent.md")
    with guardian.scratch_folder("test-pages") as folder:
        assert run(page, newcomer(folder), environment_of(folder), SECONDS) == []
        classify, turn, sleep = blocks(page, "c")
        stream = (
            "enum { AXES = 3, NET_HOP = 4 };\nint detector, hit, net_detect(int *, const void *);\n"
            "void report_dead_sensor(void), net_detector_init(int *, ...);\n"
            f"void turn(struct tinymlaas_inference inference, float *readings) {{\n{turn}}}\n"
        )
        chip = "int reset_cause(void);\n#define END_OF_DEEP_SLEEP 1\n"
        port = "struct tinymlaas_port port = {.woke = woke, .retained_state = &retained_state};\n"
        (folder / "classify.c").write_text(classify + stream + chip + sleep + port)
        strict = ["-std=c11", "-Wall", "-Wextra", "-pedantic", "-Werror", "-mcpu=cortex-m4"]
        command = ["arm-none-eabi-gcc", *strict, "-mthumb", "-Iagent", "-c", "classify.c"]
        subprocess.run(command, cwd=folder, check=True, timeout=60)


@pytest.mark.slow
def test_a_module_goes_into_a_firmware_as_the_page_says() -> None:
    page = read_page("docs/firmware/use-a-module.md")
    with guardian.scratch_folder("test-pages") as folder:
        newcomer(folder)
        names = ("recognise.c", "two.c", "turns.c")
        files = [code for code in blocks(page, "c") if '"digits.h"' in code]
        for name, code in zip(names, files, strict=True):
            (folder / name).write_text(code)
        assert run(page, folder, environment_of(folder), SECONDS) == []
        compiles_as_c_and_cpp(folder, "digits/include", *names)
