"""Compile and quantise the models of a folder, all in this process and without a C compiler.

`generated_c` runs this file with the package of either tree, so it calls only functions that both
have. Usage: ``generate_in_process.py CASES RESULTS``. CASES has a folder for each model, as
`generated_c.write_case` writes it.
"""

from __future__ import annotations

import hashlib
import json
import sys
from pathlib import Path
from typing import Any
from unittest.mock import patch

import jinja2

from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.targets import catalog, xtensa
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.build.models import quantised_model
from tinymlaas.workers.compilers.native import plugin

LOADED_TEMPLATES = "loaded templates.txt"


def _run_case(folder: Path, out: Path) -> None:
    case = json.loads((folder / "case.json").read_text())
    file = (folder / "model").read_bytes()
    inspected = inspect(file, "model")
    if case["stream"]:
        inspected = add_stream_summary(inspected, StreamRequest(**case["stream"]))
    summary = inspected.summary
    if case["front_end"]:
        fields = summary.model_dump(mode="json") | {"front_end": case["front_end"]}
        summary = summary.model_validate_json(json.dumps(fields))
        summary = summary.behind(summary.front_end) if summary.front_end else summary
    (out / "inspected.sha256").write_text(hashlib.sha256(inspected.model).hexdigest())
    for board, options in case["builds"]:
        task = CompileTask(
            name="model",
            model="model",
            format=inspected.format,
            summary=summary,
            target=catalog.get(board).capability_class(),
            kernels="portable",
            options=dict(option.split("=") for option in options.split()),
        )
        _compile(task, inspected.model, out / f"{board} {options}".strip())
    if (samples := folder / "samples.npz").exists():
        _quantise(file, samples, out)


def _compile(task: CompileTask, model: bytes, stem: Path) -> None:
    """Write a module's C, and beside it the record, the estimate and a digest of its weights."""
    try:
        built = plugin.build_model(task, model)
    except Rejection as error:
        Path(f"{stem}.refused").write_text(f"{error}\n")
        return
    assert built is not None  # noqa: S101 - only TVM's kernels give None
    block = built.module.block
    facts = {
        "record": built.to_record(task, "native", "0").model_dump(mode="json"),
        "estimate": plugin.estimate_model(task, model, built).model_dump(mode="json"),
        "block layout": block and block.layout.model_dump(mode="json"),
        "block digest": block and hashlib.sha256(block.content).hexdigest(),
    }
    Path(f"{stem}.c").write_text(built.source)
    Path(f"{stem}.json").write_text(json.dumps(facts).replace(', "', ',\n"'))


def _quantise(model: bytes, samples: Path, out: Path) -> None:
    request = quantised_model.QuantisationRequest(
        model, "model.onnx", samples.read_bytes(), samples.name
    )
    try:
        (out / "int8.tflite").write_bytes(quantised_model.quantise(request, out).model)
    except Rejection as error:
        (out / "int8.refused").write_text(f"{error}\n")


def main(cases: Path, results: Path) -> None:
    """Write a folder for each model, and a list of the templates. A refusal is a result too."""
    loaded = set[str]()
    get_source = jinja2.FileSystemLoader.get_source

    def record_template(loader: Any, environment: jinja2.Environment, name: str) -> Any:
        loaded.add(name)
        return get_source(loader, environment, name)

    with (
        patch.object(jinja2.FileSystemLoader, "get_source", record_template),
        # A machine without Xtensa's tools would write no kernel for it.
        patch.object(xtensa, "tools_installed", lambda: True),
    ):
        for folder in sorted(cases.iterdir()):
            (out := results / folder.name).mkdir(parents=True)
            with plugin.batch():
                _run_case(folder, out)
    (results / LOADED_TEMPLATES).write_text("\n".join(sorted(loaded)))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
