"""A vendor's chip: its profile, its compiler and its simulator."""

from __future__ import annotations

from pathlib import Path

from tests.integration.workers.compilers.plugins.vendor import M4, vendor
from tinymlaas.targets import catalog

# The module only calls a driver; the weights lie in a file that configures the chip.
NPU = {
    "model.c": "#include <stdint.h>\nvoid acme_go(uint8_t *);\n"
    "int32_t run(uint8_t *arena) { return acme_go(arena), 0; }\n",
    "chip/design.bit": "@LANES@ @W@",
}
SIMULATOR = """
lanes, factor = (path.parent / "module/src/chip/design.bit").read_text().split()[:2]
assert not list(path.parent.rglob("*.onnx")) and not list(path.parent.rglob("verify"))
given = (path.parent / task["samples_file"]).read_bytes()
numbers = [x * float.fromhex(factor[:-2]) for (x,) in struct.iter_unpack("<f", given)]
(out / "outputs.bin").write_bytes(struct.pack(f"<{len(numbers)}f", *numbers))
ran = {"machine": "acme-sim", "simulator": "acmesim 2.1", "stack_bytes": 64}
ran |= {"1": {"cycles": 40, "clock_hz": 80_000_000}, "4": {"cycles": 10, "clock_hz": 10**7}}[lanes]
(out / "ran.json").write_text(json.dumps(ran))
"""
DESCRIBED = {
    "accelerators": ["acme-npu"],
    "runs": True,
    "options": {"lanes": ["1", "4"]},
    "variants": [{"lanes": "4"}],
}
LUTS = [{"name": "LUTs", "used": 2552, "available": 24288}]


def npu(folder: Path, run: str = SIMULATOR, **changes: object) -> Path:
    compiled = {"extras": ["chip/design.bit"], "driver_symbols": ["acme_go"], "resources": LUTS}
    describe = DESCRIBED | changes.pop("describe", {})
    return vendor(folder / "scale", NPU, describe=describe, run=run, **compiled | changes)


def board(folder: Path, like: str = M4, more: str = "") -> str:
    text = (
        (catalog.PROFILES / f"{like}.toml").read_text().replace(f'name = "{like}"', 'name = "acme"')
    )
    (folder / "acme.toml").write_text(f'accelerator = "acme-npu"\n{text}\n{more}')
    return str(folder / "acme.toml")
