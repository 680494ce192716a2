"""The commands `tinymlaas store …`: remove old objects, pin modules, back up, erase."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli.arguments import FarmOption, JsonOption
from tinymlaas.cli.output import Output
from tinymlaas.contract import quantities
from tinymlaas.contract.errors import StoreError, UsageError, one_line

if TYPE_CHECKING:
    from tinymlaas.client.jobs.http.pins import HttpPins
    from tinymlaas.client.jobs.pins import Pins
    from tinymlaas.contract.job.pins import Pin
    from tinymlaas.contract.progress import Progress
    from tinymlaas.contract.results.store_report import CopyReport, StoreReport
    from tinymlaas.storage.port import AgedStore
    from tinymlaas.storage.s3 import S3Store

app = typer.Typer(
    help="Manage the store of compiled modules.", no_args_is_help=True, add_completion=False
)

LocalOption = Annotated[
    bool, typer.Option("--local", help="Use the local store, not the farm's bucket.")
]
_Target = Annotated[
    str, typer.Argument(metavar="JOB|MODULE", help="A job's id, or a module's file or SHA-256.")
]


@app.callback()
def store() -> None:
    """Keep the store of finished work in order."""


@app.command("gc")
def gc(
    older_than: Annotated[
        str,
        typer.Option(
            "--older-than",
            metavar="30d",
            help="The minimum age, such as 30d (s, m, h, d or w); at least 1h.",
        ),
    ],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list; remove nothing.")] = False,
    local: LocalOption = False,
    as_json: JsonOption = False,
) -> None:
    """Remove old, unreferenced objects from the farm's bucket or the local store."""
    from tinymlaas.client.reports.render import jobs as render_jobs

    output = Output(as_json)
    age = quantities.parse(quantities.parse_age, older_than, "--older-than")
    with output.progress() as progress:
        report = collect_garbage(age, dry_run=dry_run, local=local, progress=progress)
    if as_json:
        output.json(report)
        return
    for line in render_jobs.gc_report_lines(report):
        output.line(line)


@app.command("pin")
def pin(
    target: _Target,
    note: Annotated[
        str, typer.Option(metavar="TEXT", show_default=False, help="Why it is kept.")
    ] = "",
    farm: FarmOption = None,
    local: LocalOption = False,
    as_json: JsonOption = False,
) -> None:
    """Keep a module and its evidence in the store, whatever their age."""
    output = Output(as_json)
    with _open_pins(farm, local) as pins:
        new_pin = pins.add(_job_or_digest(target), note)
    if as_json:
        output.json(new_pin)
    else:
        _show_pins(output, [new_pin], "pinned")
    if note and new_pin.note != note:
        output.notices(["the module is pinned already: unpin it first to change its note"])


@app.command("unpin")
def unpin(
    target: _Target,
    farm: FarmOption = None,
    local: LocalOption = False,
    as_json: JsonOption = False,
) -> None:
    """Remove a job's pin, or all pins of a module; 8 digits of its SHA-256 are enough."""
    output = Output(as_json)
    with _open_pins(farm, local) as pins:
        removed = pins.remove(_job_or_digest(target))
    if as_json:
        output.json(removed)
    else:
        _show_pins(output, removed.pins, "unpinned")


@app.command("pins")
def list_pins(
    farm: FarmOption = None, local: LocalOption = False, as_json: JsonOption = False
) -> None:
    """List your pins."""
    output = Output(as_json)
    with _open_pins(farm, local) as pins:
        pin_list = pins.list()
    if as_json:
        output.json(pin_list)
    elif pin_list.pins:
        _show_pins(output, pin_list.pins)
    else:
        output.line("you have no pins")


@app.command("sign")
def sign(
    after_overlap: Annotated[
        bool, typer.Option("--after-overlap", help="Trust rotated keys whose overlap has ended.")
    ] = False,
    local: LocalOption = False,
    as_json: JsonOption = False,
) -> None:
    """Sign pinned and rolled-out modules with the new key, after a rotation."""
    from tinymlaas.client.audit.new_signatures import sign_pinned
    from tinymlaas.module.signing import key_report

    output = Output(as_json)
    report = sign_pinned(
        *open_store(local), *key_report.folder_and_time(), after_overlap=after_overlap
    )
    if as_json:
        output.json(report)
    else:
        output.line(f"store       {report.store}")
        output.line(f"signed      {report.signed:,} of {report.modules:,} kept modules")
    output.reasons("error", report.problems)
    if report.problems:
        raise typer.Exit(1)


@app.command("backup")
def backup(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="A new folder.")],
    allow_empty: Annotated[
        bool, typer.Option("--allow-empty", help="Succeed even if the store has no object.")
    ] = False,
    local: LocalOption = False,
    as_json: JsonOption = False,
) -> None:
    """Copy the farm's bucket or the local store into a folder."""
    from tinymlaas.storage.backup import back_up

    output = Output(as_json)
    opened, name = open_store(local)
    with output.progress() as progress:
        report = back_up(opened, name, folder, allow_empty=allow_empty, progress=progress)
    _show_copy_report(output, report, "backed up", as_json)
    output.reasons("error", (f"{key} is damaged, and was left out" for key in report.skipped))
    if report.skipped:
        raise typer.Exit(1)


@app.command("restore")
def restore(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="A backup's folder.")],
    local: LocalOption = False,
    as_json: JsonOption = False,
) -> None:
    """Check a backup, and add its objects to the farm's bucket or the local store."""
    from tinymlaas.storage.backup import restore as restore_backup

    output = Output(as_json)
    opened, name = open_store(local)
    with output.progress() as progress:
        report = restore_backup(opened, name, folder, progress=progress)
    _show_copy_report(output, report, "restored", as_json)
    output.notices(
        f"{key} was not restored: the store already has it with different content"
        for key in report.skipped
    )


@app.command("erase")
def erase(
    tenant: Annotated[str, typer.Option(metavar="NAME", help="Whose data to delete.")],
    yes: Annotated[
        bool, typer.Option("--yes", help="Delete the data; without this, only list it.")
    ] = False,
    as_json: JsonOption = False,
) -> None:
    """Delete a tenant's jobs, files, modules, fleet and webhooks from the farm's bucket."""
    from tinymlaas.client.reports.render import erasure as render
    from tinymlaas.storage import erasure
    from tinymlaas.system import settings

    settings.valid_tenant(tenant, "--tenant")
    if not os.environ.get(settings.BUCKET_VARIABLE):
        raise UsageError(f"{settings.BUCKET_VARIABLE} is not set: load the farm's operator.env")
    output = Output(as_json)
    (bucket, name) = _open_bucket(os.environ)
    plan = erasure.plan_erasure(bucket, tenant, datetime.now(UTC))
    report = render.make_erasure_report(name, plan, erased=False)
    for line in () if as_json else render.plan_lines(report):
        output.line(line)
    if yes:
        plan = erasure.erase(bucket, plan, datetime.now(UTC))
        compacted, on_disk = _remove_deleted_bytes(bucket)
        remains = (*erasure.find_remains(bucket, plan), *on_disk)
        report = render.make_erasure_report(name, plan, erased=True)
        report = report.model_copy(update={"compacted": compacted, "remains": remains})
    if as_json:
        output.json(report)
    elif yes:
        for line in render.outcome_lines(report):
            output.line(line)
    elif report.keys:
        output.line("nothing was deleted: add --yes, which cannot be undone")
        output.notices(
            (f"remove the tenant {tenant} first, if it is served: docs/farm/tenants.md",)
        )


def _remove_deleted_bytes(bucket: S3Store) -> tuple[bool, tuple[str, ...]]:
    """Have a SeaweedFS compact its files. Return whether it has, and else what may remain.

    Raises:
        StoreError: its master is named, but does not compact.
    """
    from tinymlaas.storage.seaweedfs_compaction import MASTER_VARIABLE, compact

    if not bucket.server_name().startswith("SeaweedFS"):
        return False, (
            "whatever the S3 server keeps of deleted objects: replicas, snapshots, trash",
        )
    if not (master := os.environ.get(MASTER_VARIABLE)):
        return False, (
            f"their bytes in SeaweedFS's files: set {MASTER_VARIABLE} to its master's URL, and run "
            "this command again",
        )
    try:
        compact(master, bucket.bucket)
    except StoreError as error:
        left = "the objects are deleted, but their bytes remain in SeaweedFS's files"
        raise StoreError(left, *error.reasons) from None
    return True, ()


def open_store(local: bool, environment: Mapping[str, str] = os.environ) -> tuple[AgedStore, str]:
    """Return a store and its name: the bucket that `environment` names, or else the local folder.

    If nobody has asked for the folder, a note says that it is used.

    Raises:
        UsageError: a farm's servers are named, but no bucket.
        StoreError: the folder cannot be used, or boto3 is missing.
    """
    from tinymlaas.storage.directory import DirectoryStore
    from tinymlaas.system import settings

    if environment.get(settings.BUCKET_VARIABLE) and not local:
        return _open_bucket(environment)
    folder = settings.from_environment(environment).store
    if not local:
        unset = f"{settings.BUCKET_VARIABLE} is not set"
        advice = "load the farm's operator.env, or add --local"
        servers = settings.ENDPOINT_VARIABLE, settings.AMQP_VARIABLE, settings.AMQP_FILE_VARIABLE
        for server in filter(environment.get, servers):
            raise UsageError(f"{unset}, although {server} is set: {advice} for your own store")
        if environment.get(settings.API_URL_VARIABLE) or not environment.get(
            settings.STORE_VARIABLE
        ):
            Output(False).notices([f"{unset}, so this is your own store, not a farm's: {advice}"])
    return DirectoryStore(folder), str(folder)


def _open_bucket(environment: Mapping[str, str]) -> tuple[S3Store, str]:
    from tinymlaas.storage.s3 import reopen_s3
    from tinymlaas.system import settings

    endpoint = environment.get(settings.ENDPOINT_VARIABLE) or None
    bucket_store = reopen_s3(environment[settings.BUCKET_VARIABLE], endpoint=endpoint)
    bucket_store.may_list_everything = True
    return bucket_store, f"s3://{bucket_store.bucket}/{bucket_store.prefix}".rstrip("/")


def collect_garbage(
    older_than: timedelta,
    *,
    dry_run: bool = False,
    local: bool = False,
    environment: Mapping[str, str] = os.environ,
    progress: Progress | None = None,
) -> StoreReport:
    """Remove stored objects that are older than `older_than` and that no kept object refers to.

    The store is the one that `open_store` returns.

    Raises:
        UsageError: `older_than` is too short.
        StoreError: the store cannot be read or written.
    """
    from tinymlaas.contract.results.store_report import StoreReport
    from tinymlaas.storage.retention import sweep
    from tinymlaas.storage.s3 import S3Store

    now = datetime.now(UTC)
    (opened, name) = open_store(local, environment)
    sweep_report = sweep(opened, older_than, now, dry_run=dry_run, progress=progress)
    aborted = 0
    if isinstance(opened, S3Store) and not dry_run:
        aborted = opened.abort_uploads(now - older_than)
    return StoreReport(
        store=name,
        dry_run=dry_run,
        removed=len(sweep_report.removed),
        removed_bytes=sweep_report.removed_bytes,
        kept=sweep_report.kept,
        kept_bytes=sweep_report.kept_bytes,
        aborted_uploads=aborted,
        keys=tuple(key.path for key in sweep_report.removed),
    )


@contextlib.contextmanager
def _open_pins(farm: str | None, local: bool) -> Iterator[Pins | HttpPins]:
    from tinymlaas.cli.fleet_options import open_client

    if local and farm is not None:
        raise UsageError("give --farm or --local, not both")
    with open_client(farm, local=local) as client:
        yield client.pins


def _job_or_digest(target: str) -> str:
    """Return `target`, or its SHA-256 if it is a path; no job's id has a dot or a slash."""
    from tinymlaas.contract.digest import sha256
    from tinymlaas.module.stored_zip import MAX_ARCHIVE_BYTES
    from tinymlaas.system.inputs import read_input

    if set(target).isdisjoint("./\\"):
        return target
    return sha256(read_input(Path(target), "module", MAX_ARCHIVE_BYTES))


def _show_pins(output: Output, pins: Sequence[Pin], *verb: str) -> None:
    output.columns(
        (
            *verb,
            f"{stored_pin.kind} {stored_pin.digest[:16]}",
            f"job {stored_pin.job_id}" if stored_pin.job_id else "",
            f"{stored_pin.time:%Y-%m-%d}" if stored_pin.time else "",
            one_line(stored_pin.note),
        )
        for stored_pin in pins
    )


def _show_copy_report(output: Output, report: CopyReport, verb: str, as_json: bool) -> None:
    if as_json:
        output.json(report)
        return
    output.line(f"store       {report.store}")
    output.line(f"{verb:<12}{report.objects:,} objects, {report.bytes:,} B")
