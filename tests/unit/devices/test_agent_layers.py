"""The agent is a C library with layers: headers declare, C files define, and calls point down."""

from __future__ import annotations

import graphlib
import re
import subprocess
from pathlib import Path

import pytest

from tinymlaas.devices.simulation import AGENT

GCC = ("arm-none-eabi-gcc", "-std=c11", "-Wall", "-Wextra", "-Wmissing-prototypes", "-Werror")
# Firmware calls these inline functions, and pays only for those that it uses.
INLINE_HEADERS = {
    *("agent_inference.h", "firmware_crypto.h", "module.h", "module_weights.h", "scales.h"),
    "tinymlaas_bridge.h",
}


def list_includes(name: str, suffix: str) -> list[str]:
    text = (AGENT / name).read_text()
    return re.findall(rf'^#include "(\w+\{suffix})"', text, re.MULTILINE)


def list_layers() -> list[str]:
    """Return all C files, from the lowest layer to the highest."""
    lowest = ["sha256.c", "p256.c", "coap.c", "module.c"]
    slots = [*list_includes("slots.c", ".c"), "slots.c"]
    return [*lowest, *slots, "delta.c", "updater.c", *list_includes("agent.c", ".c"), "agent.c"]


def list_symbols(program: Path, option: str) -> set[str]:
    listed = subprocess.check_output(["arm-none-eabi-nm", "-g", option, program], text=True)
    return {line.split()[-1] for line in listed.splitlines()}


def test_every_c_file_has_a_layer() -> None:
    assert sorted(list_layers()) == sorted(path.name for path in AGENT.glob("*.c"))


def test_each_file_builds_alone_and_calls_only_lower_layers(tmp_path: Path) -> None:
    options = ["-DTINYMLAAS_DEFINE_PARTS=", "-DTINYMLAAS_SEPARATE_PARTS", "-c"]
    options += ["-DTINYMLAAS_WEIGHTS_ONLY", "-DTINYMLAAS_CAMERA_FRAMES"]
    layers = list_layers()
    layer_of: dict[str, int] = {}
    used_symbols = {}
    for layer, name in enumerate(layers):
        transport = ["-DTINYMLAAS_WITHOUT_LWM2M"] * (name in ("updater.c", "slots_state.c"))
        subprocess.run([*GCC, *options, *transport, AGENT / name], cwd=tmp_path, check=True)
        program = (tmp_path / name).with_suffix(".o")
        layer_of |= dict.fromkeys(list_symbols(program, "--defined-only"), layer)
        used_symbols[name] = list_symbols(program, "--undefined-only")
    assert {"journal_write", "slots_fail", "tinymlaas_begin"} <= layer_of.keys()
    upward_calls = [
        f"{name} uses {symbol} of {layers[layer_of[symbol]]}"
        for layer, name in enumerate(layers)
        for symbol in used_symbols[name]
        if layer_of.get(symbol, -1) > layer
    ]
    assert not upward_calls


def test_headers_build_alone_and_include_each_other_without_a_cycle() -> None:
    headers = sorted(path.name for path in AGENT.glob("*.h"))
    subprocess.run([*GCC, "-fsyntax-only", "-xc", *headers], cwd=AGENT, check=True)
    includes = {name: list_includes(name, ".h") for name in headers}
    graphlib.TopologicalSorter(includes).prepare()
    assert [name for name in headers if "agent.h" in includes[name]] == ["updater.h"]


@pytest.mark.parametrize("name", sorted({p.name for p in AGENT.glob("*.h")} - INLINE_HEADERS))
def test_header_explains_its_functions_and_defines_none(name: str) -> None:
    text = (AGENT / name).read_text()
    assert not re.search(r"\)\s*\{", re.sub(r"/\*.*?\*/", "", text, flags=re.DOTALL))
    assert not re.search(r"(?<!\*/)\nINTERNAL ", text)


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["agent.c", "updater.c"])
def test_agent_has_no_warnings_of_alignment_or_from_link_time_optimisation(
    transport: str, tmp_path: Path
) -> None:
    options = ["-mcpu=cortex-m4", "-Wcast-align", "-O3", "-flto"]
    options += ["-DTINYMLAAS_WITHOUT_LWM2M"] * (transport == "updater.c")
    names = ("slots", "module", transport.removesuffix(".c"))
    sources = [AGENT / f"{name}.c" for name in names]
    subprocess.run([*GCC, *options, "-c", *sources], cwd=tmp_path, check=True)
    objects = [f"{name}.o" for name in names]
    link = [*GCC, *options, "-r", "-flinker-output=nolto-rel", *objects]
    subprocess.run(link, cwd=tmp_path, check=True)
