"""Writes the command, Python call or form that repeats an order, from the table of options.

An order is the part of a job's request that says what to build: model, board, options and limits.
"Typed" values are those that the user typed, such as paths; the word does not refer to data types.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping
from os import PathLike
from typing import Any

from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.models.classes import as_json, names_json_bytes
from tinymlaas.contract.requests.options import (
    BOARD,
    FEATURES,
    FILES,
    OPTIONS,
    TOML_OPTIONS,
    Options,
    to_arguments,
)
from tinymlaas.system.addresses import find_address
from tinymlaas.targets.profile_text import as_toml

_MAX_INLINE_CLASSES_BYTES = 1000


def find_typed_values(
    model: object, board: str | PathLike[str], options: Options, example: object = None
) -> dict[str, Any]:
    """Return the files and the board as the user named them, which an order does not keep.

    A model, samples or an example that were objects in memory are marked with ``...``.
    """
    # An option's `written` is how its value looks in `--help`, which also tells its kind.
    file_options = (n for n, o in OPTIONS.items() if o.written in (*FILES, FEATURES))
    files = {"model": model, "board": board} | {name: options[name] for name in file_options}
    # --probe sets an order's `measure` too, but --measure itself needs a farm.
    board_options = (*(n for n, o in OPTIONS.items() if o.group == BOARD), "measure")
    typed = {
        name: (find_address(file) or file) if isinstance(file, str | PathLike | None) else ...
        for name, file in files.items()
    }
    for name in TOML_OPTIONS:
        if typed[name] is ...:  # the order has its keys
            del typed[name]
    if example is not None:
        typed["example"] = ...
    return typed | {name: options[name] for name in board_options}


def reproduce_order(order: CompileOrder, typed: Mapping[str, Any]) -> tuple[str, dict[str, str]]:
    """Return the command that repeats `order`, and the files that the user must save for it.

    `typed` has what the user gave and an order does not keep, such as the paths of files. It holds
    values by the names of options, and of ``model`` and ``board``. If one was an object in
    memory, no command can name it, and a call of `tinymlaas.compile` is returned.
    """
    values = _option_values(order) | {"index": order.index and order.index.filename} | dict(typed)
    files: dict[str, str] = {}
    if order.device is not None and "board" not in typed:
        values["board"] = f"{order.device.name}.toml"
        files[values["board"]] = as_toml(order.device)
    for name in TOML_OPTIONS:
        if (description := getattr(order, name)) is not None and name not in typed:
            # The values are written as JSON, which TOML reads too.
            keys = description.model_dump(mode="json", exclude_none=True)
            values[name] = f"{name}.toml"
            files[values[name]] = "".join(f"{k} = {json.dumps(v)}\n" for k, v in keys.items())
    if order.classes and names_json_bytes(order.classes) > _MAX_INLINE_CLASSES_BYTES:
        values["classes"] = "classes.json"
        files["classes.json"] = as_json(order.classes)
    verb = "compile"
    training_options = dict[str, Any]()
    if order.training is not None:
        verb = "train"
        training_options = order.training.model_dump(
            exclude_defaults=True, exclude={"design", "headroom"}
        )
        if order.training.background:
            training_options["background"] = ",".join(order.training.background)
        if index := values.pop("index", None):
            training_options["index"] = str(index)
    if any(argument is ... for argument in typed.values()):
        return _write_call(verb, values, training_options), files
    model = str(values.pop("model"))
    board = values.pop("board")
    model = f"./{model}" if model.startswith("-") else model
    words = ["tinymlaas", verb, model, "--board", board, *to_arguments(values)]
    for name, value in training_options.items():
        words += [f"--{name}"] if value is True else [f"--{name}", str(value)]
    return shlex.join(words), files


def write_form_fields(order: CompileOrder) -> dict[str, list[str]]:
    """Return the fields of the HTTP API's form that give `order`, without files and deadline."""
    values = _option_values(order) | {"priority": order.priority, "labels": order.labels}
    if order.prepared and order.prepared.min_accuracy is not None:
        values["min_accuracy"] = order.prepared.min_accuracy
    fields = {}
    for name, option in OPTIONS.items():
        value = values.get(name)
        if value is None or value == option.default or option.written in FILES:
            continue
        if name in TOML_OPTIONS:
            fields[name] = [value.model_dump_json(exclude_none=True)]
        elif name == "classes":
            fields[name] = [as_json(value)]
        else:
            fields[name] = ["true"] if value is True else option.write(value)
    if order.board:
        fields["board"] = [order.board]
    if order.device:
        fields["device"] = [order.device.model_dump_json()]
    if order.training:
        fields["training"] = [order.training.model_dump_json(exclude_defaults=True)]
    return {name: texts for name, texts in fields.items() if texts}


def _write_call(verb: str, values: Mapping[str, Any], training_options: Mapping[str, Any]) -> str:
    """Return a call of the function `verb`, in which each object is a variable of its own name."""

    def write(name: str) -> str:
        value = values[name]
        if value is ...:
            return name
        if value is True:
            return "True"
        if name == "classes" and not isinstance(value, str):
            return repr(list(value))
        texts = OPTIONS[name].write(value) if name in OPTIONS else [str(value)]
        return repr(texts[0] if len(texts) == 1 else texts)

    # An option is written only if it is an object, or if the command line would have a flag for it.
    keywords = (
        f"{name}={write(name)}"
        for name, value in values.items()
        if value is ... or (name in OPTIONS and any(to_arguments({name: value})))
        if name != "model"
    )
    training_args = (f"{name}={value!r}" for name, value in training_options.items())
    return (
        f"tinymlaas.{verb}("
        f"{', '.join((write('model'), write('board'), *keywords, *training_args))})"
    )


def _option_values(order: CompileOrder) -> dict[str, Any]:
    """Return the checked options that give `order`; the reverse of `compile_order`."""
    fields = dict(order)
    limits = dict(order.race.limits)
    values = {
        name: limits[option.limit] if option.limit else fields.get(name)
        for name, option in OPTIONS.items()
        if option.affects != "job" and name != "race"  # other flags set `race`
    }
    if order.calibration is not None:
        values["calibration"] = order.calibration.samples.filename
        values["activations"] = order.calibration.activations
        values["quantised_only"] = order.calibration.only
    return values | {
        "model": order.model.filename,
        "board": order.board,
        "data": order.data and order.data.filename,
        "student": order.student and order.student.filename,
        "objective": order.race.weights or order.objective,
        "limits": {limit.subject: limit.bound for limit in order.criteria.limits},
        "accept_loss": order.criteria.accept_loss,
    }
