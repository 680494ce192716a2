"""Lists the modules that are gone, but that the examples of earlier releases imported.

Each has the names that those examples used, and no others.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import Any

# The attributes of a retired module, by name. Each function below returns those of one module.
_Names = dict[str, Any]


def _local() -> _Names:
    from tinymlaas.client.compilation import compile_here
    from tinymlaas.contract.progress import Progress
    from tinymlaas.contract.requests.options import Options

    def open_service(progress: Progress | None = None) -> SimpleNamespace:
        def compile(path: Path, board: str, wish: Options, directory: Path) -> SimpleNamespace:
            answer = compile_here(path, board, directory, wish, progress)
            return SimpleNamespace(result=answer.result, notices=answer.remarks)

        return SimpleNamespace(compile=compile)

    return {"Wish": Options, "open_service": open_service}


def _modules() -> _Names:
    from tinymlaas.running.modules import run_samples

    return {"run_samples": run_samples}


def _quantising() -> _Names:
    from tinymlaas.model_preparation.quantisation import quantise_file, write_quantised_model

    return {"quantise_file": quantise_file, "write": write_quantised_model}


def _terminal() -> _Names:
    from tinymlaas.reports.terminal import console

    return {"console": console, "show": lambda on, *parts: on.print(*parts, sep="\n")}


def _render() -> _Names:
    from tinymlaas.reports.render.reports import compile_result, quantisation

    return _terminal() | _words() | {"compile_result": compile_result, "quantisation": quantisation}


def _render_result() -> _Names:
    from tinymlaas.reports.summary import brief

    return {
        "brief": lambda *arguments: "\n".join(f"{k:<12}{text}" for k, text in brief(*arguments))
    }


def _words() -> _Names:
    from tinymlaas.reports.report_text import number

    return {"number": number}


def _stopping() -> _Names:
    from tinymlaas.cli.stopping import handle_signals

    return {"heeded": handle_signals}


def _cli_options() -> _Names:
    from tinymlaas.cli.output import Output

    return {"Output": lambda out, err, as_json: Output(as_json)}  # it finds the consoles itself


# A module is named after its function, without the underscore: `_local` gives `tinymlaas.local`.
RETIRED_MODULES: dict[str, Callable[[], _Names]] = {
    f"tinymlaas.{names.__name__[1:]}": names
    for names in (
        *(_local, _modules, _quantising, _terminal, _render),
        *(_render_result, _words, _stopping, _cli_options),
    )
}


def _moved_names(module: str, *names: str) -> Callable[[], _Names]:
    return lambda: {name: getattr(import_module(module), name) for name in names}


RETIRED_MODULES |= {
    f"tinymlaas.{name}": names
    for name, names in {
        # These packages have no attributes of their own, so their function is `dict`.
        **dict.fromkeys(("boards", "workers.models", "workers.quantise", "workers.verify"), dict),
        "boards.catalog": _moved_names("tinymlaas.targets.catalog", "get"),
        "client.compiling": _moved_names("tinymlaas.client.compilation", "compile_here"),
        "client.words": _words,
        "workers.models.ort": _moved_names("tinymlaas.models.onnx.ort", "ort"),
        "workers.models.reference": _moved_names("tinymlaas.models.reference", "open_reference"),
        "workers.models.tflite_summary": _moved_names(
            "tinymlaas.models.tflite.summary", "summarise_tflite"
        ),
        "workers.quantise.measure": _moved_names("tinymlaas.models.quantising", "quantised"),
        "workers.samples": _moved_names("tinymlaas.samples.readers", "accuracy"),
        "workers.verify.quantising": _moved_names("tinymlaas.models.quantising", "quantised"),
        "workers.verify.tflm_host": _moved_names(
            "tinymlaas.models.tflite.tflm_host", "available", "load", "name", "run"
        ),
    }.items()
}
