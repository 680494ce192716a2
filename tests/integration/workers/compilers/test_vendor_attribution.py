"""A vendor's name is on a module only if the vendor's code made it or is in it."""

from __future__ import annotations

import json
import zipfile
from base64 import b64decode
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli, Ran
from tests.support.optional import optional
from tests.support.project.project import DIGITS
from tests.support.workers.compilers.mixed_models import BOARD, FLOAT, INT8, mixed_model
from tinymlaas import __version__
from tinymlaas.workers.compilers.built_in_table import BUILT_IN, FOR_ACCELERATORS

TABLE = BUILT_IN | FOR_ACCELERATORS
_BOARDS = {"ethos-u": "corstone-300-u55-128", "fpga": "colorlight-i5"}
_BOARDS |= {"nncase": "canmv-k230", "xmos": "xk-evk-xu316"}
_NEED_A_TREE = ("cmsis-nn", "tflm")
_BROKEN = "it is not really here"


def without(package: str, folder: Path) -> dict[str, str]:
    """Return the variables under which `package` seems installed, but cannot be imported."""
    top = folder / "broken" / package.partition(".")[0]
    top.mkdir(parents=True)
    (top / "__init__.py").write_text(f"raise ImportError({_BROKEN!r})\n")
    (about := top.parent / "broken-1.dist-info").mkdir()  # the sandbox shows what pip has installed
    (about / "METADATA").write_text("Name: broken\nVersion: 1\n")
    (about / "RECORD").write_text(f"{top.name}/__init__.py,,\n")
    return {"PYTHONPATH": str(top.parent)}


def made_by(ran: Ran) -> set[str]:
    """Return compilers and kernels of the candidates that have a module."""
    found = ran.json.get("candidates", ())
    return {c[name] for c in found for name in ("compiler", "kernels") if c["module_digest"]}


def records(cli: Cli, ran: Ran) -> tuple[dict, dict[str, str], str]:
    """Return a module's compiler by its manifest, the parts in its bill, and its provenance."""
    assert ran.status == 0, ran.err
    with zipfile.ZipFile(cli.home / ran.json["module"]) as module:
        used = json.loads(module.read("manifest.json"))["compiler"]
        parts = json.loads(module.read("sbom.cdx.json"))["components"]
    envelope = json.loads((cli.home / f"{ran.json['module']}.intoto.jsonl").read_text())
    bill = {part["name"]: part.get("version") for part in parts}
    return used, bill, b64decode(envelope["payload"]).decode()


@pytest.mark.wide("tvm", "cmsis-nn")
@pytest.mark.parametrize("name", sorted(TABLE.keys() - {"native", "gpu"}))
def test_without_the_vendors_code_no_module_has_its_name(name: str, cli: Cli, tmp_path: Path):
    hidden = {} if name in _NEED_A_TREE else without(TABLE[name].requires, tmp_path)
    model = FLOAT if name in ("tvm", "emx", "nncase") else INT8
    asked = ("--board", _BOARDS.get(name, BOARD), "--compiler", name, "--json")
    if name in ("nncase", "xmos") and find_spec(TABLE[name].requires) is None:
        pytest.skip(optional(f"{name} is not installed: scripts/vendor-tools.sh"))
    if name == "nncase":
        asked += ("--calibration", DIGITS / "calibration_digits.npz")
    ran = cli("compile", model, *asked, **hidden)
    assert ran.status != 0
    assert not made_by(ran)
    if name in _NEED_A_TREE:
        assert f"_ROOT, or use --compiler native or {name}/source" in ran.out + ran.err
    else:
        assert _BROKEN in ran.out + ran.err


def test_tvm_and_native_are_both_candidates_for_the_digits_model(cli: Cli) -> None:
    ran = cli("compile", FLOAT, "--board", BOARD, "--json")
    verified = {c["compiler"] for c in ran.json["candidates"] if c["status"] == "verified"}
    assert verified >= {"native", "tvm"}
    assert "cmsis-nn" not in "".join(ran.json.get("notes", ()))  # it has no source tree here
    alone = cli("compile", FLOAT, "--board", BOARD, "--compiler", "tvm", "--json")
    assert made_by(alone) == {"tvm", "alone"}
    used, bill, _ = records(cli, alone)
    assert used["name"] == "tvm"
    assert used["version"] == bill["tvm"] == metadata.version("apache-tvm")
    found = cli("affected", "--compiler", "native", "--version", __version__).out
    assert f"tvm {used['version']} with native {__version__} " in found
    refused = cli("verify", alone.json["module"], "--layers")
    assert (refused.status, "again with --compiler native" in refused.err) == (2, True)


def test_native_module_with_tvm_layers_names_both_compilers(cli: Cli, tmp_path: Path) -> None:
    asked = ("compile", mixed_model(tmp_path), "--board", BOARD, "--compiler", "native", "--json")
    ran, version = cli(*asked, "--option", "objective=latency"), metadata.version("apache-tvm")
    used, bill, provenance = records(cli, ran)
    assert {(c["compiler"], c["kernels"]) for c in ran.json["candidates"]} == {("native", "tvm")}
    assert (used["name"], used["kernels"]) == ("native", f"tvm {version}")
    assert (bill["native"], bill["tvm"]) == (__version__, version)
    assert f"tvm {version}" in provenance
    found = cli("affected", "--compiler", "tvm", "--version", version).out
    assert f"native {__version__} with tvm {version} " in found
    assert "affected: 0 of 1" in cli("affected", "--compiler", "tvm", "--version", "<0.20").out


@pytest.mark.slow
@pytest.mark.no_fork
def test_native_module_with_tvm_layers_needs_tvm_and_is_reproducible(
    cli: Cli, tmp_path: Path
) -> None:
    asked = ("compile", mixed_model(tmp_path), "--board", BOARD, "--compiler", "native", "--json")
    assert not made_by(cli(*asked, **without("tvm", tmp_path)))
    assert cli("rebuild", cli(*asked).json["module"], "--json").json["identical"]
