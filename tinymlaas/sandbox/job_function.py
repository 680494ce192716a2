"""Calls a job's function in the job's own process, and encodes its result or its error."""

from __future__ import annotations

import importlib
import pickle

from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.sandbox import encoder, error_transfer, inside
from tinymlaas.sandbox.frames import ERROR, VALUE, JobRequest
from tinymlaas.sandbox.step_limits import VARIABLE
from tinymlaas.system import extras
from tinymlaas.system.broken_imports import find_broken_import


def compute_answer(order: JobRequest, *, limited: bool = True) -> list[bytes]:
    """Return the pieces of the answer to `order`. An exception that is not ours escapes.

    `limited` says that the order's memory limit applies to this process.
    """
    inside.is_in_job = True
    module, _, name = order.function.partition(":")
    try:
        arguments = pickle.loads(order.arguments)  # noqa: S301 - from outside, our own
        order.free_arguments()
        value = getattr(importlib.import_module(module), name)(*arguments)
        return [VALUE, *encoder.encode_in_pieces(value)]
    except MemoryError:
        pass  # answered below, once the traceback no longer holds the memory
    except Exception as error:
        if broken := find_broken_import(error):
            return [ERROR, error_transfer.encode_broken_import(broken).encode()]
        if isinstance(error, TinymlaasError):
            return [ERROR, error_transfer.encode(error).encode()]
        if isinstance(error, ModuleNotFoundError) and extras.extra_for_module(error.name):
            return [ERROR, error_transfer.encode_missing_library(str(error.name)).encode()]
        raise
    limit_text = f": it may use {order.limits.memory >> 20:,} MiB, which {VARIABLE} sets"
    message = f"{name} ran out of memory{limit_text * limited}"
    return [ERROR, error_transfer.encode(error_transfer.JobOutOfMemory(message)).encode()]
