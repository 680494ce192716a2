"""`tinymlaas.train`: has a job train a model on recordings and compile it, here or on a farm.

A model's `design` is its architecture, with its window and its features. A stream detects events in
a live signal, and takes a hop of readings in each call. An updatable module takes new weights as an
image (.tmi), and keeps its code.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any, Unpack

from pydantic import ValidationError

from tinymlaas.client.compiled_model import CompiledModel, JobRecord, load_compiled_model
from tinymlaas.client.delivery.module_files import check_directory, move_module
from tinymlaas.client.delivery.trained_files import (
    check_training_outputs,
    features_path,
    write_trained_files,
)
from tinymlaas.client.orders.class_files import classes_of
from tinymlaas.client.orders.data_set_summary import load_index, to_read_options
from tinymlaas.client.orders.keywords import Keywords
from tinymlaas.client.reports.progress.automatic import open_progress
from tinymlaas.client.reports.reproduction import find_typed_values
from tinymlaas.client.workflows import compilation
from tinymlaas.client.workflows.compilation import CompileOutcome
from tinymlaas.contract.codes import Code, CodeLevel
from tinymlaas.contract.errors import Failure, Rejection, UsageError
from tinymlaas.contract.job.order import MAX_FILE_BYTES
from tinymlaas.contract.job.training import Training, TrainingGoal
from tinymlaas.contract.levels import level_of, raise_stops
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.contract.names import module_name
from tinymlaas.contract.prepared import Prepared
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.python_interface import python_interface, warn
from tinymlaas.contract.requests.options import (
    COST_LIMITS,
    OPTIONS,
    TRAINING,
    Options,
    flag,
    refuse_for_training,
    unalias,
)
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.data_set_summary import DataSetSummary
from tinymlaas.contract.results.report import ResultStatus
from tinymlaas.contract.wire import format_error
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.column_names import check_same_order
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record
from tinymlaas.module.updatable import read_capacity
from tinymlaas.scheduler.rules.nearest_miss import needs_smaller_model
from tinymlaas.scheduler.rules.training import list_shortfalls, make_training_goal
from tinymlaas.system import guardian, sandbox_choice
from tinymlaas.system.sandbox_choice import is_disabled
from tinymlaas.targets import catalog
from tinymlaas.targets.overrides import Overrides

if TYPE_CHECKING:
    from tinymlaas.client.inference.modules import CheckedModule
    from tinymlaas.client.jobs.http.client import HttpClient
    from tinymlaas.data.samples import DataSet
    from tinymlaas.module.exports.systems import BuildSystem

# A training searches for a network whose estimated needs meet the limits. If the compiled module
# misses one, each retry aims at the next of these shares of every limit.
_HEADROOMS = (0.75, 0.5)


@dataclass(frozen=True)
class TrainingJob:
    """A training job that is ready to be submitted.

    Attributes:
        recordings: The packed recordings.
        board: The board to compile for.
        options: The job's options.
        directory: Where the module and the model are written.
        min_accuracy: The accuracy below which the result is rejected.
        earlier: The module whose architecture is kept (``--for``), if any.
        has_predecessor: Whether `directory` has a module that the new one would replace.
        data_set: How the recordings were read.
        has_one_class: Whether they give an anomaly detector, although no class is named as normal.
    """

    recordings: UserFile
    board: str
    options: Options
    directory: Path
    min_accuracy: float | None
    earlier: CheckedModule | None
    has_predecessor: bool = False
    data_set: DataSetSummary | None = None
    has_one_class: bool = False


@python_interface
@sandbox_choice.takes_choice
def train(  # type: ignore[misc]  # `Keywords` has `index` too, but the manual names it here
    recordings: Any,
    board: str | Path | None = None,
    directory: Path | str = ".",
    *,
    axes: int | None = None,
    window: int | None = None,
    normal: str | int | None = None,
    background: Sequence[str | int] | str | int | None = None,
    table: bool = False,
    regression: str | int | bool | None = None,
    index: Path | str | None = None,
    ignore_split: bool = False,
    untested: bool = False,
    effort: float = 1.0,
    seed: int = 0,
    for_module: CompiledModel | Path | str | None = None,
    farm: str | None = None,
    token: str | Path | Callable[[], str] | None = None,
    progress: Progress | bool | None = None,
    sandbox: bool | None = None,
    accept_worse: bool = False,
    accept_magnitude: bool = False,
    **keywords: Unpack[Keywords],
) -> CompiledModel:
    """Train a model on recordings, compile it for `board`, and write both into `directory`.

    The figures are in the module's ``result.training``.

    Args:
        recordings: A path as `inspect_data` takes it, or ``(x, y)``. `x` is an array of
            windows, one recording as an array or a DataFrame, or a list of recordings. Without
            `y`, or with one class, the module is an anomaly detector.
        board: As for `compile`; by default that of `for_module`.
        directory: Where the module and the model go.
        axes: The values in a reading, if a row is a window.
        window: The readings that one inference takes; by default it is chosen.
        normal: The normal class of an anomaly detector; the others only test it.
        background: With `stream`, the classes that are no events.
        table: Each row is a sample, and not a reading of a signal.
        regression: The column whose values the model predicts; True for those of `y`.
        index: A CSV file that describes the takes; `inspect_data` writes one.
        ignore_split: The data's own split into training and test does not count.
        untested: No accuracy is stated, for data that allows no fair test.
        effort: Multiplies the work of the search.
        seed: Another one gives another split and model.
        for_module: A trained module whose architecture is kept. If it is updatable,
            ``result.image`` is the path of the new image of weights.
        farm: As for `compile`, as are `token`, `progress` and `sandbox`.
        token: See `farm`.
        progress: See `farm`.
        sandbox: See `farm`.
        accept_worse: Take the new model even if it is worse than that of `for_module`.
        accept_magnitude: Take readings that are far larger or smaller than those of `for_module`,
            if they fit the range of its front end.
        keywords: `groups`, the person, machine or session of each row of `x`; `rate`, the readings
            a second; `stream`, True or a hop, for a detector of events in a live signal;
            and those options of `compile` that are not about a given model.

    Raises:
        Rejection: the recordings or an argument are not acceptable, no module fits, or the model
            has learnt nothing, misses `min_accuracy`, or is clearly worse than `for_module`.
        Failure: something broke on this machine or on the farm.
    """
    compilation.check_argument_types(directory, farm, progress)
    options = Options(None, None, index=index, **unalias(keywords))
    client = compilation.open_farm_client(farm, token)
    earlier = for_module.path if isinstance(for_module, CompiledModel) else for_module
    training_fields: dict[str, Any] = {
        "window": window,
        "normal": normal,
        "effort": effort,
        "seed": seed,
    }
    training_fields |= {"stream": options.stream, "background": background}
    training_fields |= {"table": table, "regression": regression}
    training_fields |= {"ignore_split": ignore_split, "untested": untested}
    options = replace(options, stream=None)
    problems = list[str]()

    def tell(notes: Iterable[str]) -> None:
        problems.extend(notes)
        warn(problems, stacklevel=6)

    job = prepare_training(
        recordings,
        board,
        options,
        training_fields,
        axes,
        earlier,
        Path(directory),
        tell,
        accept_worse=accept_worse,
        accept_magnitude=accept_magnitude,
    )
    with open_progress(progress) as display:
        outcome = train_anywhere(client, job, display)
    result = outcome.result
    if result.module is None or outcome.order is None or outcome.board is None:
        kind = Rejection if result.status is ResultStatus.REJECTED else Failure
        raise kind(*result.reasons)
    raise_stops(result.reasons)
    # Multiplying by a bool keeps the note or drops it.
    notes = (Code.NO_SANDBOX(flag=sandbox_choice.FLAG),) * (client is None and is_disabled())
    typed = find_typed_values(recordings, job.board, options)
    record = JobRecord(result, outcome.order, typed, {}, client, outcome.job_id)
    remarks = dict.fromkeys((*notes, *problems, *outcome.remarks))
    return load_compiled_model(record, outcome.board, tuple(remarks))


def prepare_training(
    source: Any,
    board: str | Path | None,
    options: Options,
    training_fields: dict[str, Any],
    axes: int | None,
    earlier: Path | str | None,
    directory: Path,
    tell: Callable[[Iterable[str]], None],
    *,
    accept_worse: bool = False,
    accept_magnitude: bool = False,
) -> TrainingJob:
    """Read, check and pack the recordings in `source`, and return a job that is ready to submit.

    `training_fields` are those of `Training`.
    `axes` is the number of values in a reading, if each row is a window.
    The architecture of the module `earlier` is kept. `tell` is called with notes on the
    recordings' problems and on how they were read. See `train` for the last two arguments.

    Raises:
        UsageError: the recordings or an argument are not acceptable.
    """
    from tinymlaas.client.orders.user_digests import digest_user_files
    from tinymlaas.data.samples import read_for_training, summarise_recordings
    from tinymlaas.prepare.training.units import check_units, restore_counts

    _refuse_other_options(options)
    # Check the options, and take over those of the earlier module.
    earlier_module = None
    if earlier is not None:
        from tinymlaas.client.inference.modules import verify

        earlier_module = verify(Path(earlier), None)
        options, training_fields, board = _follow_module(
            earlier_module, Path(earlier), options, training_fields, board
        )
    min_accuracy = OPTIONS["min_accuracy"].parse(options.min_accuracy) or None  # 0 is no limit
    options = replace(options, min_accuracy=None).checked(flag)
    check_directory(directory)
    if not isinstance(board, str | PathLike | None):
        raise UsageError(
            "`board` is a board's name, but another kind of value was given for it. If you meant "
            "to pass labels: labels go with their windows in the first argument, as in (x, y)"
        )
    if board is None:
        raise UsageError("name a board with --board; 'tinymlaas boards list' lists them")
    profile = catalog.get(str(board), Overrides.of(options))
    try:
        normal = training_fields["normal"]
        training = Training.model_validate(
            training_fields | {"normal": None if normal is None else str(normal)}
        )
    except ValidationError as error:
        raise UsageError(format_error(error)) from None
    goal = make_training_goal(training, Limits(seconds=options["max_time"]), profile)
    # Read the recordings, and check that they can be split for training.
    earlier_report = read_record(earlier_module.archive).training if earlier_module else None
    reading = replace(
        to_read_options(options, axes),
        kept_columns=earlier_report.columns if earlier_report else (),
        index=load_index(options.index),
    )
    classes = None
    if options.classes is not None:
        classes = classes_of(options.classes, options.classes_encoding)
    data = read_for_training(source, options.groups, reading, training, classes)
    problems, is_detector = _check_split(data, goal, min_accuracy)
    if earlier_report is not None:
        check_same_order(data.axes, earlier_report.columns, "the data set", "the module")
        data = restore_counts(data, earlier_report)
        problems += check_units(data, earlier_report, accepts_magnitude=accept_magnitude)
    tell((*data.notes, *problems))
    # Pack them into one file. The options on how to read them have then done their work.
    path = Path(source).absolute() if isinstance(source, str | PathLike) else Path("recordings")
    digest = digest_user_files(path) if isinstance(source, str | PathLike) else None
    facts = Prepared(min_accuracy=min_accuracy, user_files={"recordings": digest} if digest else {})
    prepared = None if facts == Prepared() else facts
    packed = _pack(data, earlier_module, accept_worse=accept_worse)
    file = replace(UserFile.of(packed, path.name), training=training, prepared=prepared)
    options = replace(
        options,
        name=options.name or module_name(path.stem if isinstance(source, str | PathLike) else ""),
        rate=None,  # a job's rate counts inferences, not readings
        classes=None,
        classes_encoding=None,
        file_pattern=None,
        groups=None,
        index=None,
    )
    module = directory / f"{options.name}-{profile.name}.zip"
    if earlier is not None and module.exists() and module.samefile(earlier):
        # Keep the earlier module: devices have its code, so later weights are made for it.
        directory /= "retrained"
    has_predecessor = (directory / module.name).exists()
    check_training_outputs(directory / module.name)
    return TrainingJob(
        file,
        str(board),
        options,
        directory,
        min_accuracy,
        earlier_module,
        has_predecessor,
        summarise_recordings(data),
        has_one_class=is_detector and training.normal is None,
    )


def _refuse_other_options(options: Options) -> None:
    for name, option in OPTIONS.items():
        if name not in TRAINING and options[name] is not option.default:
            raise refuse_for_training(name)


def _pack(data: DataSet, earlier: CheckedModule | None, *, accept_worse: bool) -> bytes:
    """Return a job's file: the recordings, and the model of `earlier` to compare with."""
    from tinymlaas.prepare.training.former_model import FormerModel, append_former_model
    from tinymlaas.prepare.training.packing import pack_data_set

    packed = pack_data_set(data)
    if earlier is None:
        return packed
    return append_former_model(packed, FormerModel.of(earlier.archive, accept_worse))


def _check_split(
    data: DataSet, goal: TrainingGoal, min_accuracy: float | None
) -> tuple[tuple[str, ...], bool]:
    """Check that `data` can be split for training, before the job is sent.

    Returns any notes, and whether it gives an anomaly detector. A `min_accuracy` is refused for
    that, for a regression and for an untested model.
    """
    from tinymlaas.prepare.training.data_checks import split_recordings
    from tinymlaas.prepare.training.sandboxed import make_request
    from tinymlaas.prepare.training.streams.recordings import split_for_stream

    if goal.asked.untested and min_accuracy is not None:
        raise UsageError(Code.NO_ACCURACY_TO_MEET())
    request = make_request(data, goal)
    if request.stream:
        return split_for_stream(request).notes, False
    try:
        parts = split_recordings(request)
    except UsageError as error:
        hints = filter(Code.LOOKS_LIKE_VALUES.matches, data.notes)
        raise UsageError(*error.reasons, *hints) from None
    if data.has_values and min_accuracy is not None:
        raise UsageError("a regression has no --min-accuracy to meet: leave it out")
    if parts.is_detector and min_accuracy is not None:
        raise UsageError(
            "these recordings give an anomaly detector, which has no --min-accuracy. Leave that "
            "option out, or add a second class"
        )
    return parts.notes, parts.is_detector


def _follow_module(
    module: CheckedModule,
    path: Path,
    options: Options,
    training_fields: dict[str, Any],
    board: str | Path | None,
) -> tuple[Options, dict[str, Any], str | Path | None]:
    """Return `options`, `training_fields` and `board`, adjusted to retrain `module` (``--for``).

    The module's architecture is kept. Its options fill in those that the user has not given.

    Raises:
        UsageError: the module was not made by ``train``, or `training_fields` contradict its
            training.
    """
    from tinymlaas.client.inference.profiles import board_of

    record = read_record(module.archive)
    if (report := record.training) is None:
        raise UsageError(
            f"{path} was not made by 'tinymlaas train', so it has no design to keep. Give a module "
            "that it made, or leave --for out"
        )
    if training_fields["window"] not in (None, report.design["window"]):
        raise UsageError(
            f"{path} has a window of {report.design['window']}, and training with --for must keep "
            "it: leave out --window"
        )
    module_options = module.asked.build_options() | {
        "name": module.archive.manifest.name,
        "rate": report.rate,
    }
    training_fields = training_fields | _follow_stream(report, path, training_fields)
    for name in ("stream", "time_axis", "detector"):  # the training sets these
        module_options.pop(name, None)
    module_options.pop("leave_out_classes", None)  # it was allowed for other recordings
    # Keep the room reserved for weights; by default it would follow the size of the new model.
    if record.updatable is not None:
        module_options["capacity"] = read_capacity(module.archive)
    module_options["columns"] = record.sensor and record.sensor.columns
    if report.is_table:
        module_options["columns"] = report.columns or module_options["columns"]
    for name, module_value in (("table", report.is_table), ("regression", report.regression)):
        if training_fields.get(name) and not module_value:
            raise UsageError(f"{path} was trained without --{name}: leave out --for or --{name}")
        training_fields[name] = training_fields.get(name) or module_value
    # Limits on cost carry over only for the same board, and if the user has given no `race`.
    limits = record.limits or Limits()
    module_options["min_accuracy"] = limits.accuracy
    profile = board_of(module.archive, path) if board is None or record.limits else None
    if profile and board in (None, profile.name) and options.race is None:
        for name in (*COST_LIMITS, "max_flash"):
            module_options[name] = getattr(limits, str(OPTIONS[name].limit))
    if board is None and profile:
        board = profile.name
        module_options |= {"clock": profile.clock_hz} if record.board else {}
    defaults = {
        name: x for name, x in module_options.items() if options[name] is OPTIONS[name].default
    }
    normal = report.normal if training_fields["normal"] is None else training_fields["normal"]
    return (
        replace(options, **defaults),
        training_fields | {"design": report.design, "normal": normal},
        board,
    )


def _follow_stream(
    report: TrainingReport, path: Path, training_fields: dict[str, Any]
) -> dict[str, Any]:
    """Return the ``stream`` and ``background`` settings for retraining the module at `path`.

    Raises:
        UsageError: `training_fields` have a stream that the module lacks, or another hop.
    """
    requested_hop = training_fields.get("stream")
    if report.stream is None:
        if requested_hop:
            raise UsageError(f"{path} was trained without --stream: leave out --for or --stream")
        return {}
    hop = report.stream.hop
    if requested_hop and requested_hop is not True and str(requested_hop) not in ("auto", str(hop)):
        raise UsageError(
            f"{path} has a hop of {hop}, and training with --for must keep it: leave out --stream"
        )
    background = training_fields.get("background")
    return {
        "stream": hop,
        "background": report.stream.background if background is None else background,
    }


def train_anywhere(
    farm: HttpClient | None,
    job: TrainingJob,
    progress: Progress,
    systems: Sequence[BuildSystem] = (),
) -> CompileOutcome:
    """Run a training on `farm` or here, and write the module and its model.

    A module that has learnt nothing, or too little, is written too, but its result is rejected.
    It never replaces another module, but then goes into the folder ``rejected`` beside that.

    Raises:
        TinymlaasError: see `compile_anywhere`.
    """
    if not job.has_predecessor:
        return _train_and_write(farm, job, progress, systems)
    with guardian.scratch_folder("train", job.directory) as scratch:
        done = _train_and_write(farm, replace(job, directory=scratch), progress, systems)
        result = done.result
        if result.module is None:
            return done
        is_rejected = result.status is ResultStatus.REJECTED
        directory = job.directory / "rejected" if is_rejected else job.directory
        check_training_outputs(directory / Path(result.module).name)
        move_module(Path(result.module), directory)
    paths = {"module": result.module, "model": result.model, "image": result.image}
    moved = {name: str(directory / Path(path).name) for name, path in paths.items() if path}
    return replace(done, result=result.model_copy(update=moved))


def _train_and_write(
    farm: HttpClient | None, job: TrainingJob, progress: Progress, systems: Sequence[BuildSystem]
) -> CompileOutcome:
    """Run the training job, and repeat it for a smaller model if the module misses a limit."""
    file = job.recordings
    training = job.recordings.training or Training()
    if farm is not None and file.size > MAX_FILE_BYTES:
        raise UsageError(
            f"the recordings take {file.size:,} bytes, and a farm at most {MAX_FILE_BYTES:,}. Give "
            "fewer or a lower --rate, or train on this machine with --farm none"
        )

    def run_job(headroom: float) -> CompileOutcome:
        sent = replace(file, training=training.model_copy(update={"headroom": headroom}))
        return compilation.compile_anywhere(
            farm, sent, job.board, job.directory, job.options, progress, systems=systems
        )

    # The first attempt aims at the whole of each limit.
    outcome = run_job(1.0)
    # A given `design` fixes the architecture, so a retry could not make it smaller.
    for headroom in () if training.design else _HEADROOMS:
        if outcome.order is None or not needs_smaller_model(
            outcome.result, outcome.order.race.limits
        ):
            break
        progress.stage(
            "train", f"the module missed a limit; training again for {headroom:.0%} of each limit"
        )
        retry_outcome = run_job(headroom)
        if (
            retry_outcome.result.status is ResultStatus.REJECTED
            and not retry_outcome.result.candidates
        ):
            break  # the search has refused lowered limits, which are not the user's
        outcome = retry_outcome
    if outcome.result.module is not None:
        return _with_training(outcome, job)
    notes, remarks = (
        tuple(x for x in lines if not Code.TRY_COMPRESSING.matches(x))  # train has no --max-loss
        for lines in (outcome.result.notes, outcome.remarks)
    )
    return replace(
        outcome, result=outcome.result.model_copy(update={"notes": notes}), remarks=remarks
    )


def _with_training(done: CompileOutcome, job: TrainingJob) -> CompileOutcome:
    """Write the trained model beside its module, and add the training report to the outcome.

    A model that is not good enough makes the result rejected. Otherwise, if the job retrained an
    updatable module, a weights image is written too.
    """
    path = Path(done.result.module or "")
    archive = read_archive(path.read_bytes())
    record = read_record(archive)
    if record.training is None:
        raise Failure(
            "the module's record has no report of its training. Train again; if this repeats, "
            "report it as a bug"
        )
    report = done.result.training or record.training  # only the result has the preview
    model = write_trained_files(archive, path)
    has_features = bool(report.design.get("features"))
    changes: dict[str, object] = {"training": report, "model": str(model)}
    if job.earlier is not None:
        done = replace(done, remarks=(*done.remarks, *_warn_of_comparison(report)))
    if reasons := list_shortfalls(report, job.min_accuracy):
        changes |= {"status": ResultStatus.REJECTED, "reasons": reasons}
    elif job.earlier is not None and read_record(job.earlier.archive).code_id is not None:
        from tinymlaas.client.fleet.weights.new_weights import write_weights_image

        weights_options = Options(
            classes=report.classes or None, features=features_path(model) if has_features else None
        )
        weights_options = replace(
            weights_options, **{name: job.options[name] for name in (*COST_LIMITS, "race")}
        )
        if report.stream is not None:
            weights_options = replace(weights_options, detector=report.stream.detector.model_dump())
        target = path.with_suffix(".tmi")
        image = write_weights_image(model, job.earlier, target, weights_options, is_tested=True)
        changes["image"], done = image.file, replace(done, remarks=(*done.remarks, *image.remarks))
    return replace(done, result=done.result.model_copy(update=changes))


def _warn_of_comparison(report: TrainingReport) -> list[str]:
    """Return a warning if a retrained model was not compared, or is delivered though worse."""
    if report.comparison is not None:
        message = report.comparison.to_message()
        return [message] if level_of(message) is CodeLevel.WARNS else []
    if report.untested:
        return [Code.NOT_COMPARED(why="it is untested")]
    if report.known_recordings:
        return [Code.NOT_COMPARED(why="no held-out recording is new to it")]
    return [Code.NOT_COMPARED(why="the farm is of an earlier version")]
