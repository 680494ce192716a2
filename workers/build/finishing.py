"""Adds a job's facts to the module that has won its race, and signs the result."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.job.jobs import Outcome
from tinymlaas.contract.job.pool_messages import FinishTask
from tinymlaas.contract.module.module_record import JobFacts
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.models.column_names import split_name
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.record import add_job_facts, read_record
from tinymlaas.samples.readers.table_headings import HEAD_BYTES, may_be_table, read_headings
from tinymlaas.signing import dsse
from tinymlaas.signing.provenance import Builder, Statement, decode_statement, sign_module
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.candidate import load_cached_outcome, load_samples
from tinymlaas.workers.build.signing import find_signature_envelope, load_module


def finish(work: FinishTask, action: str, bench: BuildTools) -> Outcome:
    """Store the module with the job's facts, or find it stored; return the outcome of `action`.

    Raises:
        Failure: this pool has not built the module, or it is no longer in the store.
    """
    job, store, signer = work.job, bench.store, bench.signer.public_key
    key = keys.action_outcome(job.compiler, action)
    stored = load_cached_outcome(key, bench)
    if stored and find_signature_envelope(signer, stored.archive_digest or "", store):
        return stored.model_copy(
            update={"report": stored.report.model_copy(update={"cached": True})}
        )
    # Only this pool writes its outcomes, so it signs nothing that another has built.
    built = load_cached_outcome(keys.action_outcome(job.compiler, job.action_digest), bench)
    if built is None or built.archive_digest != work.module:
        raise Failure("its build is no longer in the store: submit the job again")
    data, envelope = load_module(built, job, bench)
    archive = read_archive(data)
    finished = add_job_facts(archive, _with_headings(work.facts, archive, bench))
    digest = sha256(finished)
    store.put(keys.module_archive(digest), finished)
    if find_signature_envelope(signer, digest, store) is None:
        _copy_image(_statement_of(envelope), digest, bench)
        signed = sign_as_built(finished, envelope, bench)
        store.put_if_absent(keys.module_envelope(digest, signer.fingerprint), signed)
    report = CandidateReport(
        compiler=built.report.compiler,
        kernels=built.report.kernels,
        status=built.report.status,
        action_digest=action,
        module_digest=digest,
        sandbox=built.report.sandbox,
    )
    outcome = Outcome(report=report, archive_digest=digest)
    store.put_if_absent(key, outcome.model_dump_json().encode())
    return outcome


def sign_as_built(finished: bytes, envelope: bytes, bench: BuildTools) -> bytes:
    """Return the provenance of a `finished` module; `envelope` is this signer's for its build."""
    statement = _statement_of(envelope)
    definition = statement.predicate.build_definition
    return sign_module(
        finished,
        definition.external_parameters,
        bench.signer,
        Builder(id=bench.builder),
        sandbox=definition.internal_parameters.sandbox,
        image=statement.image_digest,
        image_layers=statement.image_layers,
    )


def _statement_of(envelope: bytes) -> Statement:
    return decode_statement(dsse.parse(envelope.removesuffix(b"\n")).payload)


def _copy_image(built: Statement, finished: str, bench: BuildTools) -> None:
    """Store a build's image for devices beside the finished module. No fact of a job is in it."""
    if (digest := built.image_digest) is None:
        return
    with contextlib.suppress(ObjectNotFound, ObjectDamaged):  # a client can link it too
        image = bench.store.get(keys.module_image(built.archive_digest, digest))
        bench.store.put(keys.module_image(finished, digest), image)


def _with_headings(facts: JobFacts, archive: Archive, bench: BuildTools) -> JobFacts:
    """Add the headings of the job's first table, unless the module knows its columns already."""
    sensor = read_record(archive).sensor
    if (sensor and sensor.columns) or any(split_name(x.spec) for x in archive.manifest.inputs):
        return facts.model_copy(update={"headings": ()})
    if facts.headings or facts.origin is None:
        return facts
    for digest in dict.fromkeys(filter(None, (facts.origin.calibration, facts.origin.data))):
        head = load_samples(digest, bench).head(HEAD_BYTES)
        if may_be_table(head) and (headings := _read_in_sandbox(head)):
            return facts.model_copy(update={"headings": headings})
    return facts


def _read_in_sandbox(head: bytes) -> tuple[str, ...]:
    step, what = sandbox.WorkKind.INSPECT, "reading the samples' headings"
    return tuple(sandbox.call(read_headings, head, step=step, what=what, log=Path(os.devnull)))
