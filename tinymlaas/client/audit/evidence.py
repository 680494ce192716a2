"""Creates and verifies a module's audit evidence: a ZIP with a signed index of its members."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Literal

from pydantic import ValidationError

from tinymlaas import __version__
from tinymlaas.client.audit.rebuild import module_rebuild
from tinymlaas.client.audit.rebuild.model_origin import GivenFiles, list_needed_options
from tinymlaas.client.inference import modules
from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Rejection, UsageError, VerificationError
from tinymlaas.contract.module.manifest import Verification
from tinymlaas.contract.module.module_record import RECORD_PATH
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.results.rebuild import RebuildReport
from tinymlaas.contract.wire import parse_stored
from tinymlaas.module import stored_zip
from tinymlaas.module.record import read_record
from tinymlaas.module.sbom import SBOM_PATH
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keys import Signer
from tinymlaas.module.signing.permission import EVIDENCE_TYPE
from tinymlaas.module.signing.provenance import LOCAL_BUILDER, builder_name, envelope_name
from tinymlaas.module.signing.trust import default_trust, key_trust
from tinymlaas.system.inputs import read_input
from tinymlaas.system.settings import from_environment

SIGNATURE = "evidence.dsse.json"
_INDEX = "evidence.json"
_MODULE = "module.zip"
_KEY = "builder.pub"
_UNPACKED = ("verify/", SBOM_PATH, RECORD_PATH)
_README = """\
# Evidence for the module {name}

Made by tinymlaas {version} at {made:%Y-%m-%d %H:%M} UTC.
The module's SHA-256 is {digest}, the model's {model}.{sources}

| check | outcome | command |
| --- | --- | --- |
| test vectors | {tests.outcome} | `{tests.command}` |
| rebuild, byte for byte | {rebuild.outcome} | `{rebuild.command}` |

| file | content |
| --- | --- |
| evidence.json | the results with their reasons, and the SHA-256 of the other files |
| evidence.dsse.json | evidence.json, signed: `tinymlaas evidence FILE --verify --key SIGNER.pub` |
| module.zip | the module |
| module.zip.intoto.jsonl, builder.pub | its SLSA provenance, and the key that signed it |
| record.json | what it means, and the SHA-256 of the files that it was made from |
| sbom.cdx.json | its bill of materials, CycloneDX |
| verify/ | the test vectors, described by golden.json |

This is about one component.
It is not a conformity assessment: the test vectors show correct results, not security.
"""


class Check(Model):
    """The outcome of one check in an evidence file. `command` repeats it in the unpacked file."""

    command: str
    outcome: Literal["passed", "failed", "not run"]
    reasons: tuple[str, ...] = ()
    result: Verification | RebuildReport | None = None


class Evidence(Model):
    """The signed index of an evidence file, which `tinymlaas evidence --json` also prints.

    `files` maps the path of each member to its SHA-256.
    """

    # The version of the file's format.
    format: Literal[1] = 1
    name: str
    # When the file was made.
    made: datetime
    # The version of tinymlaas that has made it.
    tinymlaas: str
    # The fingerprint of the key that has signed it.
    signer: str
    # The outcome of running the module's test vectors.
    tests: Check
    # The outcome of rebuilding the module.
    rebuild: Check
    # The SHA-256 of each member, by its path.
    files: dict[str, str]


def make_evidence(
    checked: modules.CheckedModule,
    module: Path,
    source_files: GivenFiles,
    signer: Signer,
    progress: Progress,
) -> tuple[Evidence, bytes]:
    """Run a verified module's test vectors, rebuild it, and return the signed evidence file.

    Raises:
        UsageError: one of the `source_files` is not the module's, or needs another.
        Failure: a tool is missing or broke, which says nothing of the module.
    """
    archive = checked.archive
    (key, envelope) = checked.signed[0]
    content = read_input(module, "module", stored_zip.MAX_ARCHIVE_BYTES)
    if sha256(content) != archive.digest:
        raise VerificationError(f"{module} has changed while it was read. Run the command again")
    builder = shlex.quote(builder_name(checked.builder) or checked.builder)
    trust = f"{_MODULE} --key {_KEY} --builder {builder}"
    record = read_record(archive)
    rebuild = _run_rebuild_check(
        f"tinymlaas rebuild {trust} {list_needed_options(record)}",
        lambda: module_rebuild.rebuild(archive, checked.asked, source_files, progress),
    )
    if source_files != GivenFiles() and rebuild.outcome == "not run":
        raise UsageError(*rebuild.reasons)
    tests = _run_test_vector_check(f"tinymlaas verify {trust} --rerun", checked)
    creation_time = datetime.now(UTC).replace(microsecond=0)
    readme = _README.format(
        name=archive.manifest.name,
        version=__version__,
        made=creation_time,
        digest=archive.digest,
        model=archive.manifest.model_digest,
        sources="".join(
            f"\nIts provenance names {name}: {d}." for name, d in record.sources.items()
        ),
        tests=tests,
        rebuild=rebuild,
    )
    members = {p: c for p, c in archive.members.items() if p.startswith(_UNPACKED)}
    members |= {_MODULE: content, envelope_name(_MODULE): envelope, _KEY: key.pem}
    members["README.md"] = readme.encode()
    evidence = Evidence(
        name=archive.manifest.name,
        made=creation_time,
        tinymlaas=__version__,
        signer=signer.public_key.fingerprint,
        tests=tests,
        rebuild=rebuild,
        files=_member_digests(members),
    )
    index = evidence.model_dump_json(indent=1).encode() + b"\n"
    signed = {_INDEX: index, SIGNATURE: dsse.sign(EVIDENCE_TYPE, index, signer)}
    return evidence, stored_zip.write(members | signed)


def verify(path: Path, key: Path | None) -> Evidence:
    """Check that `key` (default: the user's own) signed a whole evidence file; return its index.

    Raises:
        VerificationError: the signature is not trusted, or a member was changed.
    """
    members = stored_zip.read(read_input(path, "evidence", stored_zip.MAX_ARCHIVE_BYTES))
    if SIGNATURE not in members:
        raise VerificationError(
            f"{path.name} is not an evidence file: it has no {SIGNATURE}. 'tinymlaas evidence "
            "MODULE.zip' makes one"
        )
    trust = key_trust(key) if key else default_trust(replace(from_environment(), keyring=None))
    keys = [e.key for e in trust.trusted if e.refusal is None and LOCAL_BUILDER in e.builders]
    index, signer = dsse.verify_envelope(members.pop(SIGNATURE), EVIDENCE_TYPE, keys)
    try:
        evidence = parse_stored(index, Evidence)
    except ValidationError:
        raise VerificationError(
            f"{path.name} was made by a newer tinymlaas: upgrade tinymlaas"
        ) from None
    signed = evidence.files | {_INDEX: sha256(index)}
    actual_digests = _member_digests(members)
    if changed := sorted({name for name, _ in signed.items() ^ actual_digests.items()}):
        raise VerificationError(
            f"evidence files changed, added or removed after signing: {', '.join(changed)}. Do not "
            "trust this copy: get the file again from its maker"
        )
    return evidence.model_copy(update={"signer": signer.fingerprint})


def _member_digests(members: Mapping[str, bytes]) -> dict[str, str]:
    return {path: sha256(members[path]) for path in sorted(members)}


def _run_test_vector_check(command: str, checked: modules.CheckedModule) -> Check:
    proven = checked.archive.manifest.verification
    if proven is None or proven.level == "host":
        return Check(command=command, outcome="not run", reasons=("no simulator runs this module",))
    try:
        return Check(command=command, outcome="passed", result=modules.rerun(checked))
    except VerificationError as error:
        return Check(command=command, outcome="failed", reasons=error.reasons)


def _run_rebuild_check(command: str, rebuild: Callable[[], RebuildReport]) -> Check:
    try:
        report = rebuild()
    except UsageError as error:  # model or compiler are not here
        return Check(command=command, outcome="not run", reasons=error.reasons)
    except Rejection as error:
        return Check(command=command, outcome="failed", reasons=error.reasons)
    differing = (f"{d.what}: was {d.before}, is {d.now}" for d in report.differences)
    return Check(
        command=command,
        outcome="passed" if report.identical else "failed",
        reasons=(*differing, *module_rebuild.describe_skipped_steps(report)),
        result=report,
    )
