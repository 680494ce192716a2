"""Reads the C that firmware is written against: the agent's headers, and a real module's."""

from __future__ import annotations

import json
import re
import zipfile

from scripts.surface.listing import Part
from scripts.surface.tree import Tree

_AGENT = (
    *("agent.h", "module.h", "module_weights.h", "scales.h", "updater.h"),
    *("p256.h", "sha256.h", "firmware_crypto.h"),
)
# Firmware gets these through agent.h, which once held their text.
_PARTS_OF_AGENT = re.compile(r'^#include "(agent_(?:port|state|inference)\.h)"', re.M)
# Firmware fills or reads these; the fields of other structures are the agent's own.
_SHARED = (
    *("tinymlaas_port", "tinymlaas_inference", "tinymlaas_image", "tinymlaas_tensor"),
    *("tinymlaas_sensor", "tinymlaas_counters", "tinymlaas_status"),
)
_SYSTEMS = "arduino,zephyr,cmsis-pack,platformio,cmake,stm32cubeide"
_FUNCTION = re.compile(r"^(?:static inline )?([a-z][\w *]*?)\b(\w+)\(([^)]*)\)", re.M)


def agent(tree: Tree) -> Part:
    """Return the functions, constants and structures of the agent."""
    found: Part = {}
    for name in _AGENT:
        for path in tree.files(name):
            text = path.read_text(encoding="utf-8")
            for part in _PARTS_OF_AGENT.findall(text) if name == "agent.h" else ():
                text += path.with_name(part).read_text(encoding="utf-8")
            found |= _declared(name, text)
    return found


def module(tree: Tree) -> Part:
    """Return what the header of the digits' module declares, and the files that it comes as."""
    model = tree.root / "examples/digits/digits_int8.tflite"
    board = "nucleo-l4r5zi"
    options = ("--board", board, "--name", "net", "--compiler", "native", "--first", "--json")
    path = json.loads(tree.tinymlaas("compile", model, *options, "--export", _SYSTEMS))["module"]
    with zipfile.ZipFile(tree.home / path) as archive:
        found = _declared("net.h", archive.read("include/net.h").decode())
        found |= {f"member {name}": {} for name in archive.namelist() if "src/" not in name}
    return found | {f"file {path.name}": {} for path in tree.home.glob("*net*")}


def _declared(header: str, text: str) -> Part:
    text = re.sub(r"/\*.*?\*/", "", text, flags=re.S)
    found: Part = {name: {} for name in re.findall(r"^#define ([A-Z]\w+) +\S", text, re.M)}
    for result, name, parameters in _FUNCTION.findall(text):  # C++ may have a second one
        types = found.setdefault(f"{name}()", {"accepts": []})["accepts"]
        types.append(f"{result.strip()} ({_types(parameters)})")
    for name, body in re.findall(r"^enum (\w+) \{(.*?)\}", text, re.M | re.S):
        found[f"enum {name}"] = {"order": re.findall(r"\w+", body)}
    for name, body in re.findall(r"^struct (\w+) \{(.*?)^\}", text, re.M | re.S):
        if name in _SHARED:
            lines = filter(None, (" ".join(line.split()) for line in body.split(";")))
            found[f"struct {name}"] = {"order": [each for line in lines for each in _fields(line)]}
    return {f"{header} {name}": facts for name, facts in found.items()}


def _types(parameters: str) -> str:
    """Return the parameters without their names."""
    words = (" ".join(each.split()) for each in parameters.split(","))
    return ", ".join(re.sub(r"(?<=[ *])\w+(\[\d*\])?$", r"\1", each).strip() for each in words)


def _fields(line: str) -> list[str]:
    if pointer := re.fullmatch(r"(.*\(\*\w+\))\((.*)\)", line):
        return [f"{pointer[1]}({_types(pointer[2])})"]
    kind = re.sub(r"^((?:const |volatile |struct )*\w+) .*", r"\1", line)
    return [f"{kind} {name.strip()}" for name in line.removeprefix(kind).split(",")]
