"""Compiles the models of the working tree and of an earlier commit; unchanged ones are cached."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from tinymlaas.client.ci_gate.config import MAX_FILE_BYTES, Config, ModelEntry, read_config
from tinymlaas.client.ci_gate.detectors import DetectorEvaluator, detection_notes, with_detection
from tinymlaas.client.ci_gate.history import Repository
from tinymlaas.client.ci_gate.verdict import CheckReport, Figures, Row, regressions, untimed_notes
from tinymlaas.client.jobs.client import Client
from tinymlaas.client.jobs.job_client import Job
from tinymlaas.contract.errors import Failure, Rejection, UsageError
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.python_interface import with_cli_flags
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.wire import parse_stored
from tinymlaas.data.evaluate.mistakes import warn_of_chance
from tinymlaas.data.evaluate.text import headline
from tinymlaas.system import guardian
from tinymlaas.system.inputs import read_input
from tinymlaas.targets import catalog
from tinymlaas.targets.overrides import Overrides
from tinymlaas.targets.profile_files import file_of

RowKey = tuple[str, str]  # a model's label, and a board


@dataclass
class _Baseline:
    """The earlier size, time and accuracy figures that `tinymlaas check` compares with.

    `base` names their commit or report, and `notes` say why some are missing.
    """

    base: str | None = None
    figures: dict[RowKey, Figures | None] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)


def check(
    path: Path,
    client: Client,
    base: str | None,
    baseline: Path | None,
    progress: Progress | None = None,
) -> CheckReport:
    """Compile the models of a tinymlaas.toml, and compare them with a commit or an earlier report.

    `baseline` is the file of such a report. Without it, `base` names the commit. By default that is
    HEAD if the models' files have changed since, and else its parent.

    Raises:
        Rejection: a file is missing or malformed, or the commit is unknown.
        Failure: a compile broke, so there is no verdict.
    """
    config = read_config(path)
    detectors = DetectorEvaluator(config, path.parent, progress or Silent())
    if baseline is not None:
        earlier = _baseline_from_report(baseline)
    else:
        earlier = _load_baseline(path.parent.resolve() / path.name, config, client, base, detectors)
    jobs = {
        (entry.label, board): _submit(client, entry, board, _paths(entry, path.parent))
        for entry in config.model
        for board in entry.boards
    }
    with_data = {(e.label, board) for e in config.model for board in e.boards if e.data}
    rows = []
    notes = list(earlier.notes)
    for key, job in jobs.items():
        before = earlier.figures.get(key)
        now = None
        try:
            now = _read_job_metrics(job)
            remarks, faults = list(_job_notes(job, has_data=key in with_data)), tuple[str, ...]()
            if (detected := detectors.evaluate_job(key, job)) is not None:
                now = with_detection(now, detected)
                faults = detected.broken
                remarks += detection_notes(detected)
            notes += (f"{key[0]} on {key[1]}: {remark}" for remark in remarks)
            if before is not None:
                faults += tuple(regressions(before, now, config.allowed_regressions(*key)))
        except Rejection as error:
            faults = error.reasons
        rows.append(Row(model=key[0], board=key[1], now=now, before=before, faults=faults))
    return CheckReport(
        passed=not any(row.faults for row in rows),
        base=earlier.base,
        rows=tuple(rows),
        notes=(*notes, *untimed_notes(rows)),
    )


def _baseline_from_report(path: Path) -> _Baseline:
    try:
        # Unlike pydantic, `json` also reads the UTF-16 that PowerShell's > writes.
        document = json.loads(read_input(path, "baseline", MAX_FILE_BYTES))
        report = parse_stored(json.dumps(document).encode(), CheckReport)
    except (ValueError, RecursionError):
        raise UsageError(
            f"{path} is not the output of 'tinymlaas check --json'. Give a file that this command "
            "has written"
        ) from None
    return _Baseline(path.name, {(row.model, row.board): row.now for row in report.rows})


def _load_baseline(
    path: Path, config: Config, client: Client, base: str | None, detectors: DetectorEvaluator
) -> _Baseline:
    """Compile the models as they were in the commit `base`, and return their figures.

    `path` is the configuration's file, and `config` its content today. The earlier models get that
    commit's configuration, if it has one. A model that is rejected gets a note instead of figures.
    """
    folder = path.parent
    git = Repository.find_containing(folder)
    if git is None:
        if base is not None:
            raise UsageError(
                f"--base needs git, and {path.name} is not in a repository. For models outside "
                "git, use --baseline"
            )
        return _Baseline(notes=[f"{path.name} is not in a git repository"])
    watched = [path, *(file for entry in config.model for file in _paths(entry, folder).values())]
    watched += [weight_file for file in watched for weight_file in _external_weight_files(file)]
    commit = git.find_baseline_commit(watched) if base is None else git.resolve_commit(base)
    if commit is None:
        return _Baseline(notes=["there is no previous commit"])
    earlier = _Baseline(commit[:12])
    current_pairs = {(entry.label, board) for entry in config.model for board in entry.boards}
    with guardian.scratch_folder("check") as scratch:
        copy = git.copy_from_commit(commit, path, scratch)
        try:
            entries = (read_config(copy) if copy else config).model
        except UsageError as error:
            earlier.notes.append(
                "the earlier models are compiled with today's options, because the earlier "
                f"configuration cannot be read: {error}"
            )
            entries = config.model
        for entry, board in [
            (model_entry, name) for model_entry in entries for name in model_entry.boards
        ]:
            if (entry.label, board) not in current_pairs:
                earlier.notes.append(f"{entry.label} on {board} is no longer checked")
                continue
            try:
                files = _files_at_commit(entry, folder, git, commit, scratch)
                key, job = (entry.label, board), _submit(client, entry, board, files)
                earlier.figures[key] = figures = _read_job_metrics(job)
                if (detected := detectors.evaluate_job(key, job)) is not None:
                    earlier.figures[key] = with_detection(figures, detected)
            except Rejection as error:
                reason = error.reasons[0].replace(f"{scratch}/", "")
                missing_part = (
                    "detections" if (entry.label, board) in earlier.figures else "figures"
                )
                earlier.notes.append(
                    f"{entry.label} on {board} has no earlier {missing_part}: {reason}"
                )
    return earlier


def _paths(entry: ModelEntry, folder: Path) -> dict[str, Path]:
    return {name: folder / name for name in entry.files()}


def _external_weight_files(file: Path) -> list[Path]:
    """Return the external weight files of an ONNX model, which can change while it does not."""
    if file.suffix.lower() != ".onnx" or not file.is_file():
        return []
    model = file.read_bytes()
    sibling_files = filter(Path.is_file, file.parent.iterdir())
    return [sibling for sibling in sibling_files if sibling.name.encode(errors="replace") in model]


def _files_at_commit(
    entry: ModelEntry, folder: Path, git: Repository, commit: str, scratch: Path
) -> dict[str, Path]:
    """Return a model's files as of `commit`; for samples not in git, the current files."""
    now = _paths(entry, folder)
    copies = {name: git.copy_from_commit(commit, file, scratch) for name, file in now.items()}
    if copies[entry.file] is None:
        raise Rejection(
            f"{entry.file} is not in that commit, the baseline, so there is no earlier model to "
            "compare with; for models outside git use --baseline"
        )
    return {name: copy or now[name] for name, copy in copies.items()}


def _submit(client: Client, entry: ModelEntry, board: str, files: Mapping[str, Path]) -> Job:
    """Start the compile of `entry` for `board`; `files` maps the entry's file names to paths."""
    options = entry.to_job_options(files.__getitem__)
    # A board may be given as a file, and a PlatformIO project's may be followed by an environment.
    if file := file_of(board):
        board = f"{files[file]}{board.removeprefix(file)}"
    board_match = catalog.find(board, Overrides.of(options))
    if entry.class_file:
        options = replace(options, classes=files[entry.class_file])
    paths = {name: files[file] for name, file in entry.toml_files.items()}
    options = Options(**vars(options) | paths)
    # A farm knows the boards that ship with tinymlaas by name. Others are sent whole.
    return with_cli_flags(client.submit)(
        files[entry.file],
        board_match.profile.name if board_match.shipped else None,
        device=None if board_match.shipped else board_match.profile,
        **options,
    )


def _job_notes(job: Job, *, has_data: bool) -> Iterator[str]:
    """Yield notes on a compiled model that the table of `tinymlaas check` does not show."""
    final_status = job.result()
    assert final_status.chosen is not None  # noqa: S101 - for the type checker: it has figures
    winner = final_status.candidates[final_status.chosen]
    yield from winner.doubts or ()
    yield from warn_of_chance(winner.evaluation)
    # A candidate's shortfalls are the reasons for which it was not allowed to win.
    quantised_shortfalls = [
        candidate.shortfalls
        for candidate in final_status.candidates
        if candidate.quantised and candidate.shortfalls
    ]
    if quantised_shortfalls and not winner.quantised:  # which explains a module that has grown
        yield f"the quantised model was not chosen: {headline(quantised_shortfalls[0])}"
    if has_data and winner.accuracy is None and winner.evaluation is not None:
        yield (
            "there is no accuracy to compare with the baseline; use `limits` to check the other "
            "metrics"
        )
    elif has_data and winner.accuracy is None:
        yield "accuracy is not checked: it needs a classifier, and samples with labels"


def _read_job_metrics(job: Job) -> Figures:
    """Wait for `job`, and return the figures of its chosen module; raise if it has none."""
    final_status = job.result()
    if final_status.chosen is None:
        kind = Rejection if final_status.status is JobState.REJECTED else Failure
        raise kind(*final_status.reasons or (f"the job was {final_status.status}",))
    winner = final_status.candidates[final_status.chosen]
    return Figures.model_validate(winner.model_dump(include=set(Figures.model_fields)))
