"""Links a compiled module into an image that devices can load over the air, and signs it.

An image holds a module's code and weights. An *updatable* module keeps its code in the firmware,
so its image has only weights, and a `code_id` that names the code they belong to. A stream's *hop*
is the time between two inferences.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.client.delivery.module_files import check_directory, write_file
from tinymlaas.contract.codes import Code
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Failure, Rejection, UsageError
from tinymlaas.contract.models.evaluation import Meaning, TaskName
from tinymlaas.contract.module.module_record import OutputTask
from tinymlaas.contract.results.image_report import ImageReport
from tinymlaas.module import image
from tinymlaas.module.archive import Archive
from tinymlaas.module.image import Image
from tinymlaas.module.record import read_record
from tinymlaas.module.signing import image_signature
from tinymlaas.module.signing.image_keys import ImageKeys
from tinymlaas.module.signing.ready import new_key_notice
from tinymlaas.module.signing.signer_process import UserSigner
from tinymlaas.sandbox.configuration import configure_sandbox, has_job_runner
from tinymlaas.system.settings import from_environment
from tinymlaas.targets.cores import record_of

if TYPE_CHECKING:
    from tinymlaas.client.inference.modules import CheckedModule
    from tinymlaas.module.signing.keys import PublicKey
    from tinymlaas.module.verify.run import RunResult
    from tinymlaas.workers.build.delivery.device_image import UnsignedImage

StatedMeaning = tuple[Meaning, TaskName | None]
_MAX_VERSION = (1 << 32) - 1


def link_image(archive: Archive, address: int | None = None) -> UnsignedImage:
    """Link a module into a loadable image on this machine; see `make_image`."""
    configure_sandbox()
    from tinymlaas.workers.build.delivery.device_image import make_image

    return make_image(archive, from_environment().toolchain_cache, address)


def refuse_rejected_training(archive: Archive) -> None:
    """Keep a module that `train` has rejected, and written only to be looked at, off devices.

    Raises:
        Rejection: it is such a module.
    """
    from tinymlaas.scheduler.rules.training import list_recorded_shortfalls

    if shortfalls := list_recorded_shortfalls(read_record(archive)):
        raise Rejection(*shortfalls, "its training was rejected, so it gets no image: train again")


def describe_image(module_image: Image, archive: Archive, output_task: OutputTask | None) -> Image:
    """Return an image that says whether its module keeps state, and what its job knew of it.

    The signer adds this, so that the image in a farm's provenance is the same for every job.
    """
    from tinymlaas.module import image_meaning
    from tinymlaas.module.golden_vectors import decode_golden
    from tinymlaas.module.verify.replay.archive_run import may_keep_state

    module_image = image_meaning.with_inferred_task(
        module_image, archive.manifest, decode_golden(archive.members)
    )
    if output_task is not None:
        module_image = image_meaning.with_meaning(
            module_image, output_task.meaning, output_task.task
        )
    keeps_state = may_keep_state(archive) or archive.manifest.is_streaming
    return replace(
        module_image,
        stateless=not keeps_state,
        short_hop=bool(warn_of_short_hop(archive)),
        takes_frame=image.can_take_frame(archive.manifest),
    )


def warn_of_short_hop(archive: Archive) -> tuple[str, ...]:
    """Return a warning if a stream's hop has no time for the two modules that an update runs."""
    limits = read_record(archive).limits
    pace = limits.pace if limits else None
    if pace is None or pace.allows_two_inferences:
        return ()
    return (Code.NO_TIME_TO_COMPARE(took_ms=2 * pace.milliseconds, hop_ms=pace.most_milliseconds),)


def find_ota_obstacle(archive: Archive) -> str | None:
    """Return why a module cannot be updated over the air, although its core supports that.

    The result is None if there is no such reason. If that is not known for the module's compiler, a
    trial link finds out, provided that the toolchain is installed.
    """
    target = archive.manifest.target
    compiler = archive.manifest.compiler.name
    if archive.manifest.compiler.calls_users_cmsis_nn:
        return image.find_module_obstacle(archive.manifest)
    if compiler in image.COMPILERS or target.core.hosted or record_of(target.core).small:
        return None
    if reason := image.unsupported_reason(target, compiler):
        return reason
    with contextlib.suppress(Failure, ImportError):  # a farm's client may have no toolchain
        if has_job_runner():
            configure_sandbox()
            from tinymlaas.workers.build.delivery.device_image import link_image

            try:
                link_image(archive, cache=from_environment().toolchain_cache)
            except Rejection as refusal:
                return str(refusal)
    return None


def own_public_key() -> tuple[PublicKey, tuple[str, ...]]:
    """Return the user's public signing key, with a notice if the key was just generated."""
    signer = UserSigner(from_environment())
    return signer.public_key, new_key_notice(signer.new_key_report)


def sign(module_image: Image, key: str | None = None) -> tuple[bytes, tuple[str, ...]]:
    """Sign a module's loadable image; return the encoded file, and notes for the user.

    `key` is a key's name, fingerprint or file, or a signer's socket; by default the user's own key.

    Raises:
        UsageError: its version is out of range, or there is no such key.
        VerificationError: the key is revoked.
    """
    min_version = 1 if module_image.code_id is None else 2  # the linked weights count as version 1
    if not min_version <= module_image.version <= _MAX_VERSION:
        raise UsageError(
            f"an image's version is a whole number from {min_version} to {_MAX_VERSION:,}. Give a "
            "--version in that range"
        )
    remarks: list[str] = []
    signer = ImageKeys(from_environment(), remarks).find_signers(key)[0]
    return image.encode(image_signature.sign(module_image, signer)), tuple(remarks)


def write_image(
    checked: CheckedModule,
    target: Path,
    version: int | None = None,
    address: int | None = None,
    *,
    meaning: str | None = None,
    sign_with: str | None = None,
    module: Path | None = None,
) -> ImageReport:
    """Write the signed image of a verified module to `target`; of an updatable one, its weights.

    A device accepts only a higher `version` than it has run; by default it is the time in seconds.
    `meaning` says what the first output is. By default that is taken from the record of the
    module, whose file is `module`, or else inferred.
    `sign_with` is the `key` of `sign`.

    Raises:
        Rejection: the module cannot be an image.
        UsageError: the file cannot be written, or `version` is out of range.
    """
    check_directory(target.parent)
    stated_meaning = parse_stated_meaning(meaning)
    archive = checked.archive
    refuse_rejected_training(archive)
    record = read_record(archive, module)
    if record.updatable is None:
        linked = link_image(archive, address)
        unsigned = linked.image
        test_run = linked.ran
    elif address is not None:
        raise UsageError(
            "this module is updatable, so its image holds only weights, and an image of weights "
            "works at any address: leave --address out"
        )
    else:
        configure_sandbox()
        from tinymlaas.workers.build.updates.image_of_weights import make_own_weights_image

        unsigned, test_run = make_own_weights_image(archive, from_environment().toolchain_cache)
    module_image = describe_image(unsigned, archive, record.task)
    notes = (*checked.remarks, *warn_of_short_hop(archive))
    report = sign_and_write(
        module_image, test_run, target, version, stated_meaning, sign_with, notes
    )
    return report.model_copy(update={"unsigned_digest": sha256(image.encode(unsigned))})


def parse_stated_meaning(meaning: str | None) -> StatedMeaning | None:
    """Return what ``--meaning`` says, if it is given. Raises UsageError if it is invalid."""
    from tinymlaas.module import image_meaning

    return None if meaning is None else image_meaning.parse_meaning(meaning)


def sign_and_write(
    module_image: Image,
    test_run: RunResult,
    target: Path,
    version: int | None,
    stated_meaning: StatedMeaning | None,
    sign_with: str | None,
    notes: Sequence[str],
) -> ImageReport:
    """Write an image that `test_run` has verified to `target`; see `write_image`."""
    from tinymlaas.module import image_meaning

    versioned = replace(module_image, version=int(time.time()) if version is None else version)
    if stated_meaning is not None:
        versioned = image_meaning.with_meaning(versioned, *stated_meaning)
    data, remarks = sign(versioned, sign_with)
    write_file(target, data)
    return ImageReport(
        file=str(target),
        name=module_image.name,
        version=versioned.version,
        bytes=len(data),
        digest=sha256(data),
        # This digest leaves out the fields that `describe_image` adds.
        unsigned_digest=sha256(
            image.encode(
                replace(module_image, task=0, stateless=False, short_hop=False, takes_frame=False)
            )
        ),
        machine=test_run.machine,
        instructions=test_run.instructions,
        remarks=(*notes, *remarks),
        code_id=module_image.code_id,
    )
