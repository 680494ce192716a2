"""The same options for the command line, Python, HTTP and tinymlaas.toml."""

import json
import tomllib

import typer

from tinymlaas.cli.options import job_options
from tinymlaas.client.ci_gate.config import ModelEntry
from tinymlaas.contract.requests.options import Options, unalias
from tinymlaas.farm.web.api.job_routes import NewJob

TYPED = {
    **{"name": "kws", "compiler": "TVM", "objective": "flash=0.5, ram=2", "first": "yes"},
    **{"budget": "1.5m", "shape": "a=b=1, 49", "option": "fma=off", "signature": "s"},
    **{"activations": "int16x8", "int8": "1", "sequence": "on", "priority": "9"},
    **{"deadline": "2100-01-02T03:04:05z", "max-flash": "1.5M", "max-ram": "64k"},
    **{"max-instructions": "1e6", "max-error": "1%", "min-accuracy": "0.95", "label": "Run=7"},
    "classes": "no, yes",
    "labels-encoding": "Windows-1251",
    **{"meaning": "y=Logits", "limit": "recall:yes=90%", "accept-loss": "yes"},
    "anomaly-score": "on",
    "max-time": "20 ms",
    "weights-section": ".qspi",
    "box-layout": "YOLOv5",
    "measure": "yes",
}
NATIVE = {
    **{"name": "kws", "compiler": "tvm", "objective": {"flash": 0.5, "ram": 2}, "first": True},
    **{"budget": 90, "shapes": {"a=b": [1, 49]}, "options": {"fma": False}, "signature": "s"},
    **{"activations": "int16x8", "quantised_only": True, "sequence": True, "priority": 9},
    **{"deadline": "2100-01-02T04:04:05+01:00", "max_flash": 1572864, "max_ram": 65536},
    **{"max_instructions": 1_000_000, "max_error": 0.01, "min_accuracy": "95 %"},
    "labels": {"run": 7},
    "classes": ["no", "yes"],
    "classes_encoding": "cp1251",
    **{"meanings": {"y": "logits"}, "limits": {"recall:yes": 0.9}, "accept_loss": True},
    "anomaly_score": True,
    "max_time": 0.02,
    "weights_section": ".qspi",
    "box_layout": ["objectness", "xywh"],
    "measure": True,
}


def from_command_line(given):
    app = typer.Typer()
    seen = []

    @app.command()
    @job_options()
    def command(options: Options) -> None:
        seen.append(options)

    switches = ("first", "int8", "sequence", "accept-loss", "anomaly-score", "measure")
    app([f"--{k}" + f"={v}" * (k not in switches) for k, v in given.items()], standalone_mode=False)
    return seen[0]


def from_python(given):
    return Options(**unalias(given))


def from_http(given):
    return NewJob.model_validate({"model": {"content": ""}, **given}).to_job_options(str)


def from_toml(given):
    lines = (
        f"{name} = {json.dumps(value)}".replace('": ', '" = ') for name, value in given.items()
    )
    entry = {"file": "m", "board": "host", "data": "d", **tomllib.loads("\n".join(lines))}
    return ModelEntry.model_validate(entry).to_job_options(str)
