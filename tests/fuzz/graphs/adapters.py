"""Gives the random graphs to the other compilers, through the stages of a worker's build.

A case ends in a module whose outputs are right by our own comparison, or in a refusal that the
manual lists for that compiler. The jobs of the sandbox run in this process, which saves their
imports.
"""

from __future__ import annotations

import contextlib
import io
import re
import runpy
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cache, lru_cache
from itertools import count
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np

from tests.fuzz.graphs import cases, tflite_moves
from tests.fuzz.graphs.cases import (
    CRASHED,
    MISJUDGED,
    NO_REFERENCE,
    REFUSED,
    RIGHT,
    UNEXPLAINED,
    WRONG,
    Case,
    Verdict,
)
from tests.fuzz.graphs.comparison import difference
from tests.fuzz.graphs.graph import Graph, NoReference
from tests.fuzz.graphs.npu_moves import grown_with_branches
from tinymlaas import sandbox
from tinymlaas.compiler.pipeline import to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Failure, Rejection, UnsupportedModel
from tinymlaas.contract.job.jobs import CandidateJob, Inspection
from tinymlaas.contract.progress import Silent
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite import tflm_host
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.run import run_module
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import list_candidates
from tinymlaas.scheduler.rules.rejections import find_rejection
from tinymlaas.storage.keys import LOCAL_POOL
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.system.settings import from_environment
from tinymlaas.targets import catalog
from tinymlaas.workers.build.build_stages import Stages
from tinymlaas.workers.build.verification.output_verification import promises_exactness
from tinymlaas.workers.build.verification.stand_in_build import HOST, link_stand_ins
from tinymlaas.workers.compilers import external_compiler, external_job, plugin_program, registry
from tinymlaas.workers.compilers.ethos_u import vela
from tinymlaas.workers.compilers.interface import TASK_FILE, Compiler, CompilerOutput

VERIFIED = "verification passed"
_MANUAL = Path(__file__).parents[3] / "docs" / "reference" / "refusals.md"
_EVERY_COMPILER = "Every compiler"
_M4 = "nucleo-l4r5zi"
_M55 = "corstone-300-u55-128"
_RV32 = "esp32-c3-devkitm-1"
_MAX_DRAWS = 10
_WITH_OUR_KERNELS = ("ethos-u", "cmsis-nn", "gpu")


@dataclass(frozen=True)
class Adapter:
    """A compiler with one of its kernel libraries, and the cases that suit it.

    Attributes:
        compiler: Its name.
        kernels: The library, if the compiler has several.
        boards: Those of which each case draws one.
        accelerators: The same for the NPU, which replaces the board's.
        formats: The endings of the files that it is given.
        integers: Whether it takes only quantised graphs.
        verified_share: The share of the cases that also pass the product's own verification.
    """

    compiler: str
    kernels: str = ""
    boards: tuple[str, ...] = (_M4, _M55, _RV32)
    accelerators: tuple[str, ...] = ("",)
    formats: tuple[str, ...] = ("tflite", "onnx")
    integers: bool = False
    verified_share: float = 0.5


def _ethos_u(product: str, *sizes: int) -> Adapter:
    accelerators = tuple(f"ethos-{product}-{size}" for size in sizes)
    return Adapter(
        "ethos-u",
        boards=(_M55,),
        accelerators=accelerators,
        formats=("tflite", "tflite", "tflite", "onnx"),
        integers=True,
        verified_share=0.1,
    )


ADAPTERS = {
    "ethos-u55": _ethos_u("u55", 32, 64, 128, 256),
    "ethos-u65": _ethos_u("u65", 256, 512),
    "ethos-u85": _ethos_u("u85", 128, 256, 512, 1024, 2048),
    "tvm/alone": Adapter("tvm", boards=("host", _M4, _M55, _RV32), verified_share=1),
    "iree": Adapter("iree"),
    "emx": Adapter("emx", formats=("onnx", "onnx", "onnx", "tflite")),
    "cmsis-nn/source": Adapter("cmsis-nn", "source", integers=True),
    "gpu": Adapter("gpu", boards=("gpu",), accelerators=("gpu",), verified_share=0.2),
    "tflm/source": Adapter("tflm", "source", formats=("tflite", "tflite", "tflite", "onnx")),
}


@cache
def _find_compilers() -> dict[str, Compiler]:
    return registry.discover().compilers | registry.discover_accelerators().compilers


def list_installed() -> list[str]:
    """Return the names of the `ADAPTERS` whose compiler is installed."""
    return [name for name, adapter in ADAPTERS.items() if adapter.compiler in _find_compilers()]


def draw_case(seed: int, name: str) -> Case:
    """Return the case of `seed` for the adapter `name`.

    A graph that the scheduler refuses would not reach the compiler, so another is drawn.
    """
    rng = np.random.default_rng(abs(seed))
    for _ in range(_MAX_DRAWS if seed < cases.FIRST_CONVERTED else 1):
        case = _draw_any_case(rng, seed, name)
        with contextlib.suppress(Rejection):
            _make_job(case, _inspect(case))
            break
    return case


@lru_cache(8)
def _draw_converted_graph(seed: int, form: str) -> tuple[Graph, Mapping[str, Any]]:
    """Return a model that all adapters share, and the state of its generator afterwards."""
    rng = np.random.default_rng(seed)
    return cases.converted.draw_graph(rng, form), rng.bit_generator.state


def _draw_any_case(rng: np.random.Generator, seed: int, name: str) -> Case:
    adapter = ADAPTERS[name]

    def pick(*items):
        return items[rng.integers(len(items))]

    quantised = adapter.integers or rng.random() < 0.5
    if seed >= cases.FIRST_CONVERTED:
        integer_form = "static_wi8_ai8" if seed >= cases.FIRST_BY_RECIPE else "int8"
        form = integer_form if adapter.integers else cases.choose_converted_form(seed)
        graph, rng.bit_generator.state = _draw_converted_graph(seed, form)
    elif (file_format := pick(*adapter.formats)) == "onnx" and quantised and seed % 4 == 3:
        graph = cases.float_gaps.draw_graph(rng)
    elif file_format == "onnx":
        graph = cases.onnx_moves.grown(rng, quantised=quantised, mixed=rng.random() < 0.3)
    elif quantised and rng.random() < 0.4:
        graph = grown_with_branches(rng)
    else:
        graph = tflite_moves.grown(rng, quantised=quantised, mixed=rng.random() < 0.3)
    return Case(
        graph,
        target=pick(*adapter.boards),
        options={
            "objective": pick("latency", "latency", "flash", "ram"),
            "separate-io": pick("on", "on", "on", "off"),
        },
        verified=seed >= cases.FIRST_CONVERTED or rng.random() < adapter.verified_share,
        adapter=name,
        accelerator=pick(*adapter.accelerators),
    )


def judge(case: Case) -> Verdict:
    """Build the case's module with its adapter, run it, and judge it by our own comparison."""
    graph = case.graph
    try:
        graph.reference()(graph.samples()[0])
    except NoReference as error:
        return Verdict(NO_REFERENCE, str(error))
    name = ADAPTERS[case.adapter].compiler
    compiler = _find_compilers()[name]
    with _run_jobs_here():
        try:
            files = _inspect(case)
            job = _make_job(case, files)
            cache_folder = from_environment().toolchain_cache
            stages = Stages(job, compiler, MemoryStore(), cache_folder, Silent(), LOCAL_POOL)
            output = stages._compile(files.static)
            outputs = _run(job, output, graph.samples())
        except Rejection as error:
            return _judge_refusal(case, error)
        except Exception as error:
            if isinstance(error, Failure) and not error.is_defect:  # a vendor's crash
                return _judge_refusal(case, error)
            return Verdict(CRASHED, cases.describe_crash(error))
        fault = difference(graph, outputs)
        is_exact = promises_exactness(compiler.describe(), files.summary, job.task.kernels)
        is_exact &= not output.compiled.emulated and "WHILE" not in graph.list_operators()
        if not fault and is_exact:
            fault = cases.unlike_tflm(graph, outputs)
        if fault or not case.verified:
            return Verdict(WRONG if fault else RIGHT, fault, (case.adapter,))
        try:
            with mock.patch.object(stages, "_compile", return_value=output):
                stages.run(files)
        except Rejection as error:
            return _judge_refusal(case, error)
        except Failure as error:
            return Verdict(MISJUDGED, str(error))
        except Exception as error:
            return Verdict(CRASHED, cases.describe_crash(error))
    return Verdict(RIGHT, ways=(case.adapter, VERIFIED))


def _inspect(case: Case) -> ModelFiles:
    source = case.graph.file()
    inspection = inspect(source, "model")
    return ModelFiles(inspection.summary, inspection.model, source)


def _make_job(case: Case, files: ModelFiles) -> CandidateJob:
    """Return the job that a scheduler makes of the case, or raise that scheduler's refusal."""
    description = _find_compilers()[ADAPTERS[case.adapter].compiler].describe()
    options = cases.options_for(case, description.options)
    candidate = list_candidates([description], options=options)[0]
    candidate = replace(candidate, kernels=ADAPTERS[case.adapter].kernels or candidate.kernels)
    target = catalog.get(case.target).capability_class()
    target = target.model_copy(update={"accelerator": case.accelerator})
    if report := find_rejection(candidate, files.summary, target):
        raise UnsupportedModel(*report.reasons)
    inspection = Inspection(
        source_digest=sha256(files.source or b""),
        static_digest=sha256(files.static),
        summary=files.summary,
    )
    return make_job(candidate, inspection, name="net", target=target, shapes={}, service="graphs")


def _run(job: CandidateJob, output: CompilerOutput, samples):
    """Return a module's outputs: on its core, or on this machine if it stays source code."""
    compiled = output.compiled
    target = job.task.target
    if compiled.unlinked and not compiled.unlinked.stand_ins:
        # Only the user can compile this C++. So TFLM runs the model that it embeds, in the arena
        # that it states; the C++ itself is not run.
        (numbers,) = re.findall(rb"kModel\[\d+\] = \{([^}]*)", output.files["model.cc"])
        model = bytes(map(int, re.findall(rb"\d+", numbers)))
        return tflm_host.run_samples(model, samples, len(compiled.outputs), compiled.unlinked.arena)
    if compiled.unlinked:
        compiled = link_stand_ins(compiled)
        target = HOST
    cache_folder = from_environment().toolchain_cache
    library = build_library(output.files, compiled, "net", target, cache=cache_folder)
    return run_module(library, "net", target, compiled, samples, cache=cache_folder).outputs


def _judge_refusal(case: Case, error: Rejection | Failure) -> Verdict:
    compiler = ADAPTERS[case.adapter].compiler
    patterns = list_refusals(compiler)
    if compiler in _WITH_OUR_KERNELS:
        patterns += (re.compile(re.escape(text)) for text in _list_own_refusals(case))
    if "Vela cannot compile it" in str(error) and _is_our_file_refused(case):
        return Verdict(UNEXPLAINED, f"Vela refuses a file that we have written: {error}")
    unlisted = [text for text in error.reasons if not any(p.search(text) for p in patterns)]
    return Verdict(UNEXPLAINED if unlisted else REFUSED, "; ".join(unlisted or error.reasons))


def _is_our_file_refused(case: Case) -> bool:
    """Return whether Vela's refusal is of what we have made of the user's file."""
    if hasattr(case.graph, "opset"):  # Vela reads no ONNX, so its file is wholly ours
        return True
    try:
        vela.optimise(case.graph.file(), case.accelerator, room=1 << 20)
    except UnsupportedModel:
        return False
    return True


def _list_own_refusals(case: Case) -> tuple[str, ...]:
    """Return why `native/portable` refuses the case's graph, if it does."""
    try:
        files = _inspect(case)
        to_program(to_graph(files.static, files.summary.format, Switches()), Switches())
    except UnsupportedModel as error:
        return error.reasons
    return ()


def list_refusals(compiler: str) -> list[re.Pattern[str]]:
    """Return the messages that the manual lists for `compiler`; an ellipsis stands for any text."""
    patterns = []
    for section in _MANUAL.read_text().split("\n## ")[1:]:
        if section.partition("\n")[0] in (_EVERY_COMPILER, compiler):
            first_cells = " ".join(re.findall(r"^\|([^|]*)", section, re.MULTILINE))
            messages = re.findall(r"`([^`]+)`", first_cells)
            patterns += (".*".join(map(re.escape, text.split("…"))) for text in messages)
    return [*map(re.compile, patterns)]


@contextlib.contextmanager
def _run_jobs_here() -> Iterator[None]:
    """Run each job of the sandbox in this process, in an empty folder."""
    numbers = count()

    def call(function: Callable[..., Any], *arguments: Any, **_options: Any) -> Any:
        folder = Path(root, str(next(numbers)))
        folder.mkdir()
        with contextlib.chdir(folder), contextlib.redirect_stdout(io.StringIO()):  # their logs
            return function(*arguments)

    with (
        tempfile.TemporaryDirectory() as root,
        mock.patch.object(sandbox, "call", call),
        mock.patch.object(external_compiler, "run_program", _run_program_here),
    ):
        yield


def _run_program_here(command: list[str], _folder: str, verb: str, task) -> external_job.ProgramEnd:
    """Run a shipped program, whose command ends in its module's name, without a new process."""
    external_job.write_task(task)
    paths = [external_job.TASK / TASK_FILE, external_job.OUT]
    arguments = [command[-1], verb, *(str(path.resolve()) for path in paths)]
    answer = io.StringIO()
    status, complaint = 0, ""
    with mock.patch.object(sys, "argv", arguments), contextlib.redirect_stdout(answer):
        try:
            runpy.run_path(sys.modules[f"{command[-1]}.__main__"].__file__, run_name="__main__")
        except SystemExit as end:
            if end.code == plugin_program.EXIT_OWN_BUG:
                raise end.__context__ from None  # its place helps more than a status
            status, complaint = (end.code, "") if isinstance(end.code, int) else (1, str(end.code))
    return external_job.ProgramEnd(
        status, answer.getvalue().encode(), complaint, external_job.read_output_files()
    )
