"""The command that a farm's report makes of an order gives that order again."""

from __future__ import annotations

import json
import shlex
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import typer

from tinymlaas.cli.options import job_options
from tinymlaas.client.orders.compile_order import make_farm_order
from tinymlaas.client.reports.reproduction import reproduce_order, write_form_fields
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.requests.options import OPTIONS, Options
from tinymlaas.farm.web.api.bodies import collect_fields
from tinymlaas.farm.web.api.job_routes import NewJob

SIGNAL = {"kind": "mfcc", "like": "librosa", "sample_rate": 16000, "log_floor": 1e-9}
IMAGE = {
    "kind": "image",
    "width": 32,
    "height": 24,
    "format": "rgb565-le",
    "deviation": [58.4, 57, 2],
}
SSD = {"kind": "ssd", "anchors": [[0.5] * 4], "variances": [0.1] * 4, "order": "yxhw"}
VALUES = {
    **{"name": ["kws"], "compiler": ["cmsis-nn/arm"], "signature": ["-it's $HOME"]},
    "objective": ["ram", {"flash": 1 / 3, "ram": 2}],
    "race": [{"limits": {"ram_bytes": 0, "accept_loss": True}}],
    **{"first": [True], "budget": [1 / 3], "measure": [True], "sequence": [True]},
    **{"shapes": [{"a=b": [1, 49], "c": [2]}], "options": [{"fma": False, "fast-ram": 0}]},
    **{"calibration": ["x.npz"], "data": ["x.npz"], "activations": ["int16x8"]},
    **{"quantised_only": [True], "accept_loss": [True], "anomaly_score": [True]},
    **{"max_flash": [0], "max_ram": ["64k"], "max_instructions": [2**60], "max_error": [1e-7]},
    **{"min_accuracy": [0, 2 / 3], "max_loss": [0, "1%"], "max_time": ["333us"]},
    "classes": [["a,b", "c=d"], ["one"], [f"class {number}" for number in range(300)]],
    **{"stream": [3], "time_axis": [0], "rate": [62.5], "columns": [["x", 2]]},
    "state": ["auto", {"h": "hn", "c": "cn"}],
    "features": [SIGNAL, IMAGE],
    "weights_section": [".qspi"],
    "box_layout": ["yolov5", ["xyxy", "pixels"]],
    "heads": [{"kind": "yolov8", "columns": ["box", "scores", 51]}, SSD],
    **{"updatable": [True], "capacity": ["64k", 30_001]},
    "int8_weights": [True],
    "leave_out_classes": [True],
    "average_channels": [True],
    **{"label_column": [1, "Activity (id)"], "group_column": ["who"]},
    "file_pattern": ["{group}/{label}_*.csv"],
    **{"fastest": [True], "student": ["m.onnx"]},
    **{"meanings": ["logits", {"a": "values"}], "limits": [{"recall:a=b": 0.9, "auc": 1}]},
    "detector": [{"threshold": 1e-7, "pause": 3, "ignore": ["a, b", "c"]}],
    **{"clock": [33_333_333], "flash_size": ["100k"], "ram_size": [30_001]},
}
NEEDED = {"data": "x.npz", "calibration": "x.npz", "stream": 2, "max_loss": "1%"}
NEEDED["updatable"] = True


def order_from_command(command: str) -> CompileOrder:
    app, orders = typer.Typer(), []

    @app.command()
    @job_options()
    def compile(model: Path, options: Options, board: str = "") -> None:
        orders.append(make_farm_order("acme", model, replace(options, board=board))[0])

    app(shlex.split(command)[2:], standalone_mode=False)
    return orders[0]


def order_from_form(order: CompileOrder) -> CompileOrder:
    """Return the order that the HTTP API makes of the form for `order`, with the same files."""
    form = write_form_fields(order)
    fields = collect_fields(NewJob, ((name, text) for name in form for text in form[name]))
    objects = fields.keys() & {"device", "features", "heads"}
    fields |= {name: json.loads(fields[name]) for name in objects}
    sent = NewJob.model_validate(fields | {"model": {"content": ""}})
    options = replace(
        sent.to_job_options(str),
        board=sent.board,
        device=sent.device,
        calibration=order.calibration and order.calibration.samples.filename,
        data=order.data and order.data.filename,
        student=order.student and order.student.filename,
    )
    return make_farm_order("acme", order.model.filename, options)[0]


# An order holds what the classes' encoding and an index have given, and not these options.
@pytest.mark.parametrize(
    "name",
    [
        n
        for n, o in OPTIONS.items()
        if o.affects != "job" and n not in ("classes_encoding", "index")
    ],
)
def test_an_option_survives_the_way_from_an_order_to_a_command_and_back(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("m.onnx").write_bytes(b"model")
    np.savez("x.npz", x=np.zeros((2, 3), "f4"), labels=[0, 1])
    needs = {"activations": "calibration", "limits": "data"}.get(name, OPTIONS[name].needs)
    others = {"board": "rpi-pico"} | ({needs: NEEDED[needs]} if needs else {})
    others |= {"calibration": "x.npz"} if needs == "max_loss" else {}
    for value in VALUES[name]:
        order, _ = make_farm_order("acme", "m.onnx", Options(**others, **{name: value}))
        assert order != make_farm_order("acme", "m.onnx", Options(**others))[0], (
            "the order lacks it"
        )
        if name not in ("race", "clock", "flash_size", "ram_size"):  # parts of other fields
            assert name in order.given_options(), "a rule on combinations would not see it"
        command, files = reproduce_order(order, {})
        for file, text in files.items():
            Path(file).write_text(text)
        assert order_from_command(command) == order, command
        assert order_from_form(order) == order
