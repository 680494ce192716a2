"""A network of five layers for the tests of what happens between them, and how it is built."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from tests.support.compiler.operators.networks import (
    KIND,
    conv,
    depthwise,
    filter_of,
    int32,
    weights_of,
)
from tests.support.compiler.operators.options import FullyConnectedOptions, SVDFOptions
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.jobs import CandidateJob, Inspection, Outcome
from tinymlaas.contract.progress import Silent
from tinymlaas.models.summary import inspect
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.targets import catalog
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.candidate import build
from tinymlaas.workers.compilers.interface import Compiler
from tinymlaas.workers.compilers.registry import CompilerRegistry

BOARD = "nucleo-l4r5zi"


def five_layers(seed: int = 3) -> bytes:
    """CONV_2D, DEPTHWISE_CONV_2D, CONV_2D, RESHAPE, FULLY_CONNECTED; all of int8. The weights of
    the last are drawn by `seed`.
    """
    model = Model()
    one = conv(model, model.input(T((1, 6, 6, 3), *KIND)), weights_of((4, 3, 3, 3)), (1, 6, 6, 4))
    two = depthwise(model, one, weights_of((1, 3, 3, 4)), (1, 6, 6, 4))
    three = conv(model, two, weights_of((5, 1, 1, 4), 2), (1, 6, 6, 5))
    flat = model.op("RESHAPE", (three, int32(model, [1, 180])), T((1, 180), *KIND))
    numbers = (flat, *filter_of(model, weights_of((4, 180), seed), 0))
    options = FullyConnectedOptions(0, 0, False)
    model.outputs.append(model.op("FULLY_CONNECTED", numbers, T((1, 4), *KIND), options))
    return model.to_bytes()


def build_with(
    compiler: Compiler,
    data: bytes,
    name: str,
    cache: Path,
    kernels: str,
    board: str = BOARD,
    prefix: str = "net",
    options: dict[str, str] | None = None,
    store: MemoryStore | None = None,
) -> tuple[Outcome, MemoryStore, CandidateJob]:
    """Build the model `data`, of a file called `name`, with `compiler` alone.

    From the `store` of earlier builds it takes the reference's outputs and the steps that have the
    same inputs, but never the outcome.
    """
    store = MemoryStore() if store is None else store
    found = inspect(data, name)
    for blob in (data, found.model):
        store.put(keys.blob_of(blob), blob)
    inspection = Inspection(
        source_digest=sha256(data), static_digest=sha256(found.model), summary=found.summary
    )
    job = make_job(
        Candidate(compiler.describe(), kernels, options or {}),
        inspection,
        name=prefix,
        target=catalog.get(board).capability_class(),
        shapes={},
        service="test",
    )
    store.delete(keys.action_outcome(job.compiler, job.action_digest))
    registry = CompilerRegistry({compiler.describe().name: compiler}, {})
    bench = BuildTools(registry, store, LocalSigner.generate(), cache, Silent())
    return build(job, bench), store, job


def long_memory(*, wrong: bool = False) -> bytes:
    """An SVDF that remembers 200 calls, of which the oldest may have the `wrong` sign."""
    model, times = Model(), np.random.default_rng(0).integers(-3000, 3000, (2, 200))
    times[:, 0] *= -1 if wrong else 1
    operands = (
        model.input(T((1, 4), "int8", 1 / 128, 0)),
        model.add(T((2, 4), "int8", 1 / 512, 0, weights_of((2, 4)))),
        model.add(T(times.shape, "int16", 1e-4, 0, times)),
        model.add(T((2,), "int32", 1e-8, 0, np.zeros(2))),
        model.add(T((1, times.size), "int16", 1e-4, 0, variable=True)),
    )
    model.outputs.append(
        model.op("SVDF", operands, T((1, 2), "int8", 0.01, -128), SVDFOptions(1, 1))
    )
    return model.to_bytes()
