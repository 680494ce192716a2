"""Keeps the modules that examples of earlier releases imported from `tinymlaas`, with a warning.

Each has the names that those examples used, and no others. A module that has only moved keeps
all its names under its former one. Nothing in tinymlaas imports them.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from importlib import import_module, util
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

from tinymlaas.moved_modules import find_present_names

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
_MODULES: dict[str, Callable[[], _Names]] = {
    f"tinymlaas.{names.__name__[1:]}": names
    for names in (
        *(_local, _modules, _quantising, _terminal, _render),
        *(_render_result, _words, _stopping, _cli_options),
    )
}


def _moved_names(module: str, *names: str) -> Callable[[], _Names]:
    return lambda: {name: getattr(import_module(module), name) for name in names}


_MODULES |= {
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


def _full_module_name(name: str) -> str:
    """Prefix a module name with ``tinymlaas.``, since `workers` was once a top-level package."""
    return "tinymlaas." + name.removeprefix("tinymlaas.")


class _BoardsPackage(ModuleType):
    """Importing this package replaces the function `tinymlaas.boards`, so it serves as that too."""

    @property
    def __wrapped__(self) -> Callable[[], object]:
        from tinymlaas.checks.fit.interface import boards

        return boards

    def __call__(self) -> object:
        return self.__wrapped__()


class _Loader:
    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return _BoardsPackage(spec.name) if spec.name == "tinymlaas.boards" else None

    def exec_module(self, module: ModuleType) -> None:
        # Python shows this category only if it is blamed on the program, past importlib's frames.
        warnings.warn(
            f"{module.__name__} is retired: use tinymlaas.compile and tinymlaas.Client",
            DeprecationWarning,
            stacklevel=2,
        )
        vars(module).update(_MODULES[_full_module_name(module.__name__)]())


class _MovedLoader(_Loader):
    """Gives no warning, since most former names come from pickles, which nobody can edit."""

    def exec_module(self, module: ModuleType) -> None:
        for present in find_present_names(module.__name__):
            names = vars(import_module(present)).items()
            # Not `__path__`, by which a package's files would be loaded a second time.
            vars(module).update({name: value for name, value in names if not name.startswith("__")})


def find_spec(name: str) -> ModuleSpec | None:
    """Return how to import the module `name`; None unless it is retired or has moved."""
    if _full_module_name(name) in _MODULES:
        loader = _Loader()
    elif any(map(util.find_spec, find_present_names(name))):
        loader = _MovedLoader()
    else:
        return None
    return ModuleSpec(name, loader, is_package=True)  # type: ignore[arg-type]
