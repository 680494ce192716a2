"""`tinymlaas.compile`: compiles a model on this machine and writes the module into a folder."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tinymlaas.boards import catalog
from tinymlaas.client.client import Client
from tinymlaas.client.delivery import check_directory
from tinymlaas.client.orders import Samples, Source, Wish
from tinymlaas.client.written_modules import Output
from tinymlaas.contract.errors import Failure, Rejection
from tinymlaas.contract.job_status import JobStatus
from tinymlaas.contract.messages import CompileOrder, JobState
from tinymlaas.contract.names import chosen_name, module_name, symbol_prefix
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.quantisation import Activations
from tinymlaas.contract.race import Race
from tinymlaas.contract.report import CandidateReport, CompileResult, Objective, ResultStatus
from tinymlaas.settings import Settings, from_environment
from tinymlaas.storage.provenance import envelope_name
from tinymlaas.workers.toolchains.toolchain import check_installed

_STATUS = {JobState.DONE: ResultStatus.DONE, JobState.REJECTED: ResultStatus.REJECTED}


@dataclass(frozen=True)
class CompiledModel:
    """A module on the disk. `path` is its archive, `provenance` the signed statement beside it.

    `report` has the numbers of the candidate that was chosen, `result` those of all others too.
    `remarks` are lines that the user should read.
    """

    path: Path
    provenance: Path
    report: CandidateReport
    result: CompileResult = field(repr=False)
    remarks: tuple[str, ...] = ()


@dataclass(frozen=True)
class Answer:
    """How a compile ended, well or not, and lines that the user should read."""

    result: CompileResult
    remarks: tuple[str, ...]
    order: CompileOrder | None = None


def compile(
    model: Source,
    board: str | Path,
    directory: Path | str = ".",
    *,
    name: str | None = None,
    compiler: str = "auto",
    objective: Objective | str = Objective.LATENCY,
    race: Race | None = None,
    first: bool = False,
    budget: float | None = None,
    shapes: Mapping[str, Sequence[int]] | None = None,
    options: Mapping[str, str] | None = None,
    calibration: Samples | None = None,
    activations: Activations | str = Activations.INT8,
    quantised_only: bool = False,
    data: Samples | None = None,
    signature: str | None = None,
    sequence: bool = False,
) -> CompiledModel:
    """Compile `model` for `board` on this machine and write the module into `directory`.

    Args:
        model: The model's file, its bytes, or an ONNX model in memory.
        board: A board's name, its MCU's name, or the path of a profile that ends in .toml.
        directory: Where the module goes; made if it is missing.
        name: Prefix of the module's symbols; by default made of the file's name.
        compiler: ``auto`` tries all; or a name, perhaps with kernels: ``cmsis-nn/portable``.
        objective: What to make small: ``latency``, ``flash`` or ``ram``.
        race: Weights and limits, where the objective alone does not say what is wanted.
        first: Take the first verified module within the limits.
        budget: Seconds of building after which no more candidates are tried.
        shapes: Shapes of inputs that the model leaves open, by name.
        options: Options of compilers, by name.
        calibration: Samples of the input: the model is tried as int8, too. A NumPy array, arrays
            by input name, or a file.
        activations: ``int8`` or ``int16x8``, for the integer form.
        quantised_only: Compile the integer form alone.
        data: Labelled samples to judge candidates by: ``{"x": samples, "labels": classes}``.
        signature: Which of a TFLite model's signatures is meant.
        sequence: The samples of `data` continue each other: a module with state is not reset.

    Raises:
        Rejection: model, board or an argument is not acceptable, or no module fits.
        Failure: something broke on this machine.
    """
    arguments = Wish(
        name=name,
        compiler=compiler,
        objective=objective,
        race=race,
        first=first,
        budget=budget,
        shapes=shapes,
        options=options,
        calibration=calibration,
        activations=activations,
        quantised_only=quantised_only,
        data=data,
        signature=signature,
        sequence=sequence,
    )
    answer = compile_here(model, str(board), Path(directory), arguments)
    result = answer.result
    if result.module is None or result.chosen is None:
        kind = Rejection if result.status is ResultStatus.REJECTED else Failure
        raise kind(*result.reasons)
    path = Path(result.module)
    beside = path.with_name(envelope_name(path.name))
    return CompiledModel(path, beside, result.candidates[result.chosen], result, answer.remarks)


def compile_here(
    model: Source,
    board: str,
    directory: Path,
    wish: Wish,
    progress: Progress | None = None,
    settings: Settings | None = None,
) -> Answer:
    """Compile `model` as `compile` does, and return how that ended.

    Raises:
        TinymlaasError: nothing was tried: an argument is malformed, or the store cannot be used.
    """
    settings = settings or from_environment()
    found = catalog.find(board)
    device = found.profile
    check_installed(device.core)
    check_directory(directory)
    file = Path(model) if isinstance(model, str | Path) else None
    name = chosen_name(wish.name) if wish.name else module_name(file.stem if file else "")
    if file is not None:  # another model's module is in the way before the work, too
        module = directory / f"{name}-{device.name}.zip"
        Output(settings.store, module, file, named=wish.name is not None).check()
    where = {"board": device.name} if found.shipped else {"device": device}
    with Client.local(settings, progress=progress) as client:
        job = client.submit(model, **(vars(wish) | where))
        status = job.result()
        order = client.order(job.id)
        path = job.fetch(directory).module if status.status is JobState.DONE else None
    result = _result(status, path, file)
    warnings = result.quantisation.warnings if result.quantisation else ()
    own = (*found.remarks, *client.remarks, *_renamed(name))
    return Answer(result, tuple(dict.fromkeys((*result.notes, *warnings, *own))), order)


def _result(status: JobStatus, module: str | None, model: Path | None) -> CompileResult:
    """Return what a job on this machine has come to; its `module` is the file's path."""
    quantisation = status.quantisation
    if quantisation is not None and model is not None:
        quantisation = quantisation.model_copy(update={"model": model.name})
    return CompileResult(
        status=_STATUS.get(status.status, ResultStatus.FAILED),
        reasons=status.reasons,
        module=module,
        action_digest=status.action_digest,
        chosen=status.chosen,
        candidates=status.candidates,
        quantisation=quantisation,
        notes=status.notes,
    )


def _renamed(name: str) -> tuple[str, ...]:
    """Say so where the symbols of the module `name` cannot begin with its name."""
    prefix = symbol_prefix(name)
    if prefix == name:
        return ()
    return (f"{name} is a name of C or of a platform: the header is {prefix}.h",)
