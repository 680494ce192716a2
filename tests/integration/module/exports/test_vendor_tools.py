"""What the systems' own Python tools say. They get an environment of their own, and no network."""

from __future__ import annotations

import json
import re
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from tests.integration.module.exports import builds
from tests.integration.module.exports.arduino_board import arduino
from tests.integration.module.exports.conftest import AVR, C3, Modules
from tests.integration.module.exports.harness_times import assert_timed_as_modelled
from tests.integration.module.exports.tflm_applications import (
    assert_old_application_ran,
    write_old_application,
)
from tests.integration.workers.compilers.plugins.vendor import module, vendor
from tests.support.cli.runner import Cli
from tests.support.module.exports.exported_projects import assert_golden, both, each_model, exported
from tests.support.project.project import ROOT
from tinymlaas.module.archive import write_archive

pytestmark = pytest.mark.slow
Tool = Callable[..., str]

# PlatformIO downloads platforms and its SCons. This platform is made as its page "Custom
# Development Platforms" says, with the flags of ststm32; SCons comes from tools.txt.
SCONS = {"name": "tool-scons", "version": "4.41101.0"}
PLATFORMIO = {
    "packages/tool-scons/package.json": json.dumps(SCONS),
    "packages/tool-scons/.piopm": json.dumps(
        SCONS | {"type": "tool", "spec": {"owner": "platformio", "name": "tool-scons"}}
    ),
    "packages/tool-scons/scons.py": "import SCons.Script; SCons.Script.main()",
    "platforms/m4/platform.json": '{"name": "m4", "title": "m4", "version": "1.0.0"}',
    "platforms/m4/builder/main.py": """
env = DefaultEnvironment()
flags = ["-mthumb", "-mcpu=cortex-m4", "-Os", "-Wall", "-ffunction-sections", "-fdata-sections"]
env.Replace(CC="arm-none-eabi-gcc", AR="arm-none-eabi-ar", RANLIB="arm-none-eabi-ranlib")
env.Replace(CXX="arm-none-eabi-g++", CCFLAGS=flags, LIBS=["m"])
env.Replace(LINKFLAGS=flags + ["--specs=rdimon.specs", "-Wl,--section-start=.vectors=0"])
Default(env.BuildProgram())
""",
    # In place of the platform atmelavr and its packages: its flags, and Debian's Arduino core.
    "platforms/atmelavr/platform.json": json.dumps(
        {"name": "atmelavr", "title": "AVR", "version": "1.0.0"}
        | {"frameworks": {"arduino": {"script": "builder/arduino.py"}}}
    ),
    "platforms/atmelavr/boards/megaatmega2560.json": json.dumps(
        {"name": "Mega", "url": "", "vendor": "Arduino", "frameworks": ["arduino"]}
        | {"build": {"mcu": "atmega2560", "f_cpu": "16000000L"}}
        | {"upload": {"maximum_ram_size": 8192, "maximum_size": 253952}}
    ),
    "platforms/atmelavr/builder/main.py": """
env = DefaultEnvironment()
flags = ["-mmcu=$BOARD_MCU", "-Os", "-flto", "-ffunction-sections", "-fdata-sections"]
env.Replace(CC="avr-gcc", CXX="avr-g++", AS="avr-gcc", AR="avr-gcc-ar", RANLIB="avr-gcc-ranlib")
env.Replace(CCFLAGS=flags, ASPPFLAGS=flags, LINKFLAGS=flags + ["-Wl,--gc-sections"], LIBS=["m"])
env.Replace(CFLAGS=["-std=gnu11"], CXXFLAGS=["-std=gnu++11", "-fno-exceptions", "-fpermissive"])
Default(env.BuildProgram())
""",
    "platforms/atmelavr/builder/arduino.py": """
env, avr = DefaultEnvironment(), "/usr/share/arduino/hardware/arduino/avr"
env.Append(CPPPATH=[avr + "/cores/arduino", avr + "/variants/mega"])
env.Append(CPPDEFINES=[("F_CPU", "$BOARD_F_CPU"), ("DECIMAL_DIG", "__DECIMAL_DIG__")])
env.Prepend(LIBS=[env.BuildLibrary("$BUILD_DIR/core", avr + "/cores/arduino")])
""",
}


@pytest.fixture(scope="module")
def tool(tmp_path_factory: pytest.TempPathFactory) -> Tool:
    home, uv = tmp_path_factory.mktemp("vendors"), (sys.executable, "-m", "uv")
    builds.run(*uv, "venv", "-p", sys.executable, home)
    builds.run(*uv, "pip", "install", "-p", home, "-r", Path(__file__).with_name("tools.txt"))
    for name, text in PLATFORMIO.items():
        (home / ".platformio" / name).parent.mkdir(parents=True, exist_ok=True)
        (home / ".platformio" / name).write_text(text)
    offline = ("bwrap", "--bind", "/", "/", "--dev", "/dev", "--unshare-net", "env", f"HOME={home}")
    quiet = "PLATFORMIO_SETTING_ENABLE_TELEMETRY=no"
    return lambda name, *words: builds.run(*offline, quiet, home / "bin" / name, *words)


@each_model
def test_platformio_builds_the_export(
    name: str, tool: Tool, modules: Modules, tmp_path: Path
) -> None:
    library = exported(modules(name), "platformio", tmp_path / "lib")
    assert f"{name}-1.0.0.tar.gz" in tool("pio", "pkg", "pack", library, "-o", tmp_path)
    shutil.copytree(library / "examples/plain", tmp_path / "src")
    shutil.copy(builds.STAND_INS / "cortex_m.c", tmp_path / "src")
    (tmp_path / "platformio.ini").write_text("[env:m4]\nplatform = m4\n")
    assert f"{name} @ 1.0.0" in tool("pio", "run", "-d", tmp_path)
    assert_golden(builds.on_m4(tmp_path / ".pio/build/m4/program"), modules(name))


def test_platformio_builds_the_export_for_tflm(
    tool: Tool, modules: Modules, tmp_path: Path
) -> None:
    sources, show, entry = tmp_path / "src", "fputs(text, stdout)", "int main() { Recognise(); }"
    text = write_old_application(modules("digits"), sources, tmp_path / "lib", show, entry)
    (sources / "main.cpp").write_text(text)
    shutil.copy(builds.STAND_INS / "cortex_m.c", sources)
    (tmp_path / "platformio.ini").write_text("[env:m4]\nplatform = m4\n")
    assert "digits-tflm @ 1.0.0" in tool("pio", "run", "-d", tmp_path)
    assert_old_application_ran(builds.on_m4(tmp_path / ".pio/build/m4/program"))


def test_platformio_builds_the_harness(
    tool: Tool, modules: Modules, user: Cli, tmp_path: Path
) -> None:
    module = modules("digits", AVR)
    assert user("harness", module, "--as", "platformio", "-o", tmp_path).status == 0
    assert "digits @ 1.0.0" in tool("pio", "run", "-d", tmp_path)
    builds.run("avr-objcopy", "-Obinary", ".pio/build/harness/program", "image", cwd=tmp_path)
    with arduino("atmega2560", (tmp_path / "image").read_bytes(), tmp_path) as port:
        assert_timed_as_modelled(user, module, port())


def test_platformio_links_a_vendors_object(tool: Tool, caches: Path, tmp_path: Path) -> None:
    board = "nucleo-f103rb"  # the platform above has no FPU
    gcc = "arm-none-eabi-gcc -mthumb -mcpu=cortex-m3"
    listed = {"sources": ["model.c"], "objects": ["weights.o"]}
    scale = vendor(tmp_path / "scale", shell=f"{gcc} -c weights.c", **listed)
    archive = module(scale, caches, board=board)
    (tmp_path / "twice.zip").write_bytes(write_archive(archive.manifest, archive.members))
    library = exported(tmp_path / "twice.zip", "platformio", tmp_path / "lib")
    shutil.copytree(library / "examples/plain", tmp_path / "src")
    shutil.copy(builds.STAND_INS / "cortex_m.c", tmp_path / "src")
    (tmp_path / "platformio.ini").write_text("[env:m4]\nplatform = m4\n")
    tool("pio", "run", "-d", tmp_path)
    assert "twice: 5 of 5" in builds.on_m4(tmp_path / ".pio/build/m4/program")


def test_west_fetches_two_modules_for_one_application(
    tool: Tool, modules: Modules, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`west build` is part of Zephyr itself; the stand-in builds what `west list` names."""
    names, projects, app = ("digits", "real"), [], tmp_path / "workspace/app"
    for name in names:
        module = exported(modules(name), "zephyr", tmp_path)
        for step in ("init -b main", "add .", "-c user.name=test -c user.email= commit -m export"):
            builds.run("git", *step.split(), cwd=module)
        (told,) = re.findall(r"```yaml\n(.*?)```", (module / "README.md").read_text(), re.DOTALL)
        projects += yaml.safe_load(told.replace("URL", module.as_uri()))["manifest"]["projects"]
    app.mkdir(parents=True)
    (app / "west.yml").write_text(yaml.safe_dump({"manifest": {"projects": projects}}))
    (app / "prj.conf").write_text("".join(f"CONFIG_TINYMLAAS_{n.upper()}=y\n" for n in names))
    (app / "main.c").write_text(both(*names, "fputs(text, stdout)", "int main(void) { %s }"))
    (app / "CMakeLists.txt").write_text(
        "cmake_minimum_required(VERSION 3.20)\nfind_package(Zephyr HINTS $ENV{ZEPHYR_BASE})\n"
        "project(two)\ntarget_sources(app PRIVATE main.c)\n"
    )
    monkeypatch.chdir(app.parent)
    tool("west", "init", "--local", app)
    tool("west", "update")
    found = tool("west", "list", "--format={abspath}", *(each["name"] for each in projects))
    said = builds.cmake_m4(app, f"-DEXTRA_ZEPHYR_MODULES={';'.join(found.splitlines())}")
    for name in names:
        assert_golden(said, modules(name))


def test_espressif_component_manager_packs_the_export(
    tool: Tool, modules: Modules, tmp_path: Path
) -> None:
    component = exported(modules("digits", C3), "esp-idf", tmp_path)
    tool("compote", "component", "pack", "--project-dir", component, "--name", "digits")
    assert (component / "dist/digits_1.0.0.tgz").is_file()


@pytest.mark.parametrize(
    ("schema", "file"), [("github-actions", "github/action.yml"), ("gitlab-ci", "gitlab.yml")]
)
def test_the_files_for_ci_follow_their_schemas(tool: Tool, schema: str, file: str) -> None:
    assert "ok" in tool("check-jsonschema", f"--builtin-schema=vendor.{schema}", ROOT / "ci" / file)
