"""Compiles a model once for each hardware class in a fleet, and signs the loadable images.

A hardware class is all devices with the same core and extensions. An image holds either a whole
module or only weights. Weights suit only the updatable module whose code has their code id.
A slot is the flash that a device has for an image, and the arena is a module's working RAM. A hop
is the readings that a streaming module takes in one call.
"""

from __future__ import annotations

import contextlib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from tinymlaas.client.fleet import images
from tinymlaas.client.fleet.fleet import with_class_names
from tinymlaas.client.fleet.rollout_images import Modules
from tinymlaas.client.jobs import module_download
from tinymlaas.client.orders.model_files import Source
from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.errors import Failure, Rejection, ToolchainError, UsageError
from tinymlaas.contract.fleets.device_keys import FleetKeys
from tinymlaas.contract.fleets.devices import DeviceFacts
from tinymlaas.contract.fleets.rollout_order import MAX_NAMED_CLASSES, RolloutPlan
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.job_status import JobStatus
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.module import image
from tinymlaas.module.archive import Archive
from tinymlaas.module.image import Image
from tinymlaas.module.image_sequence import fit_sequence
from tinymlaas.module.record import class_names_of, read_record
from tinymlaas.module.signing import image_signature
from tinymlaas.module.signing.image_keys import ImageKeys
from tinymlaas.module.signing.keys import Signer
from tinymlaas.module.signing.trust import Trust
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectNotFound
from tinymlaas.system.host import NeedsLinux
from tinymlaas.system.settings import from_environment
from tinymlaas.targets.reported import profile_of

if TYPE_CHECKING:
    from tinymlaas.client.fleet.fleet_preflight import RolloutSource

# The errors that mean that a job gives no image. The last two arise if the farm has linked none,
# and this machine cannot link one.
_NO_IMAGE = (Rejection, ToolchainError, NeedsLinux)
# The field of a candidate's report by which each objective ranks.
_COSTS: Mapping[str, str] = {
    Objective.LATENCY: "cycles",
    Objective.FLASH: "flash_bytes",
    Objective.RAM: "ram_bytes",
}


class _JobHandle(Protocol):
    def result(self) -> JobStatus: ...


class ImageMaker:
    """Has a farm compile a model into loadable images for a fleet's devices."""

    def __init__(
        self,
        submit: Callable[..., _JobHandle],
        reader: Callable[[JobStatus, Trust], module_download.Read],
        trust: Callable[[], Trust],
        remarks: list[str],
    ) -> None:
        """Submit jobs with a client's `submit`, and download their modules with `reader`."""
        self._submit = submit
        self._reader = reader
        self._trust = trust
        self._remarks = remarks
        self._archives: dict[str, Archive] = {}  # the last rollout's modules, by `_identify`
        self._codes: dict[str, Archive] = {}  # the updatable modules that it is for, by code id

    def make(
        self,
        model: Source,
        devices: Iterable[DeviceFacts],
        arguments: Mapping[str, Any],
        say: Callable[[str], None],
        meaning: str | None = None,
    ) -> list[Image]:
        """Return one unsigned image per hardware class, small enough for every device of the class.

        Raises:
            Rejection: there is none for some class; the reasons name it.
        """
        # It needs NumPy, which the other fleet commands do without.
        from tinymlaas.module import image_meaning

        stated_meaning = None if meaning is None else image_meaning.parse_meaning(meaning)
        classes = _group_by_hardware(devices)
        self._archives = {}
        for facts, count in classes:
            plural = "s" if count > 1 else ""
            say(f"compiling for {facts.board or facts.core}: {count:,} device{plural}")
        jobs = [self._submit_job(model, facts, arguments) for facts, _ in classes]
        class_images = []
        for (facts, _), job in zip(classes, jobs, strict=True):
            try:
                class_images.append(self._make_image_that_fits(model, facts, arguments, job))
            except Rejection as error:
                which = facts.board or facts.core
                raise Rejection(*(f"{which}: {reason}" for reason in error.reasons)) from None
        return [
            image_meaning.with_meaning(class_image, *stated_meaning)
            if stated_meaning
            else class_image
            for class_image in class_images
        ]

    def make_weights(
        self,
        model: Source,
        devices: Iterable[DeviceFacts],
        modules: Modules,
        options: Options,
        say: Callable[[str], None],
        meaning: str | None = None,
    ) -> list[Image]:
        """Return an unsigned image of the model's weights for the code of each of the `modules`.

        Raises:
            Rejection: no device has such code, or the model does not suit one; names the module.
        """
        from tinymlaas.client.fleet.weights.new_weights import make_weights
        from tinymlaas.module import image_meaning

        stated_meaning = images.parse_stated_meaning(meaning)
        weight_images = []
        self._use_modules(modules)
        devices = list(devices)
        counts = Counter(device.code_id for device in devices if device.code_id)
        if not counts.keys() & self._codes.keys():
            have = ", ".join(code[:12] for code, _ in counts.most_common(3))
            raise UsageError(
                f"no device has the code of --for ({', '.join(code[:12] for code in self._codes)})"
                + (f", but {have}: give their firmware's module" if have else ": leave --for out")
            )
        for code, module in self._codes.items():
            which = f"{module.manifest.name} ({code[:12]})"
            say(f"making weights for {which}: {counts[code]:,} device{'s' * (counts[code] != 1)}")
            try:
                new = make_weights(model, module, options)
            except Rejection as error:
                raise type(error)(
                    *(about_file(which, reason) for reason in error.reasons)
                ) from None
            self._remarks += new.notes
            self._archives[_identify(new.image)] = new.module
            slots = [device.slot_bytes for device in devices if device.code_id == code]
            fitted = fit_sequence(new.image, min(slots)) if slots else new.image
            weight_images.append(
                image_meaning.with_meaning(fitted, *stated_meaning) if stated_meaning else fitted
            )
        return weight_images

    def check_weights(
        self, new_images: Iterable[Image], modules: Modules, options: Options
    ) -> None:
        """Hold ready images of weights to the limits of those `modules` that have their code.

        Any image whose hop has no time for two modules gets a remark.

        Raises:
            Rejection: one breaks a limit on the options' `data`, or a file is no updatable module.
        """
        self._archives = {}
        self._codes = {}
        if modules:
            self._use_modules(modules)
        for new_image in new_images:
            if (code := self._codes.get(new_image.code_id or "")) is not None:
                from tinymlaas.client.fleet.weights.new_weights import check_ready_weights

                module, notes = check_ready_weights(new_image, code, options)
                self._remarks += notes
                self._archives[_identify(new_image)] = module
            elif (
                new_image.short_hop
                and (remark := Code.SHORT_HOP(name=new_image.name)) not in self._remarks
            ):
                self._remarks.append(remark)

    def _use_modules(self, modules: Modules) -> None:
        """Verify updatable modules, with whose code images of weights are then made and compared.

        Raises:
            UsageError: a file is no such module.
            VerificationError: it is not signed by a key that is trusted here.
        """
        from tinymlaas.client.inference.modules import verify
        from tinymlaas.module.updatable import require_updatable

        self._archives = {}
        self._codes = {}
        for path in [modules] if isinstance(modules, str | Path) else modules:
            archive = verify(Path(path)).archive
            self._codes.setdefault(require_updatable(archive).code_id, archive)

    def compare_with_running(
        self,
        fleet: RolloutSource,
        new_images: Iterable[Image],
        devices: Iterable[DeviceFacts],
        plan: RolloutPlan,
        options: Options,
    ) -> RolloutPlan:
        """Compare new images with the running module on the options' `data`, or else `calibration`.

        Return the plan with the names of the classes, and with what devices are to expect.
        """
        data = options.data
        samples = options.calibration if data is None else data
        devices = list(devices)
        new_images = list(new_images)
        archives = [self._archives.get(_identify(new_image)) for new_image in new_images]
        if not plan.classes and archives[0] is not None:
            names = class_names_of(read_record(archives[0]))
            plan = plan.model_copy(
                update={"classes": tuple(names) if len(names) <= MAX_NAMED_CLASSES else ()}
            )
        plan = with_class_names(plan, new_images[0])
        # A device's version is 0 until it has installed an image.
        if samples is None or (data is None and not any(device.version for device in devices)):
            return plan
        from tinymlaas.client.fleet.fleet_preflight import check_before_start
        from tinymlaas.client.inference.former_module import CandidateImage
        from tinymlaas.client.orders.known_samples import has_trained_on
        from tinymlaas.module.verify.replay.archive_run import get_io_tensors

        tensors = (get_io_tensors(archive) if archive else None for archive in archives)
        candidates = [
            *map(
                CandidateImage,
                new_images,
                tensors,
                (self._codes.get(x.code_id or "") for x in new_images),
            )
        ]
        reading = Options(
            data=samples,
            # Samples for calibration were not given as a test, so they may have other classes.
            leave_out_classes=options.leave_out_classes or data is None,
            average_channels=options.average_channels,
        )
        expectations = check_before_start(
            fleet,
            candidates,
            devices,
            plan,
            reading,
            is_requested=data is not None,
            has_trained_on=has_trained_on,
        )
        return plan.model_copy(update={"expected": expectations})

    def sign(
        self, new_images: Iterable[Image], version: int, signers: Iterable[Signer]
    ) -> list[bytes]:
        """Encode the module images with this version number, signed once by each signer."""
        versioned = [replace(new_image, version=version) for new_image in new_images]
        return [
            image.encode(image_signature.sign(new_image, by))
            for by in signers
            for new_image in versioned
        ]

    def check_keys(self, files: Iterable[bytes], fleet_keys: Callable[[], FleetKeys]) -> None:
        """Refuse images signed by a revoked key, and add a remark if a key cannot be checked here.

        `fleet_keys` is called only if an image's key is not in the keyring.

        Raises:
            VerificationError: the user's or the farm's keyring revokes an image's signing key.
        """
        local_keys = ImageKeys(from_environment(), self._remarks)
        signers = [image_signature.recover_key_ids(data) for data in files]
        local_keys.refuse_revoked(key_id for ids in signers for key_id in ids)
        unknown = any(ids and not local_keys.has_any_key(ids) for ids in signers)
        if unknown and not any(group.keys for group in fleet_keys().groups):
            self._remarks.append(
                "the signature cannot be checked here: its key is not in your keyring, and no "
                "device reports its keys. Each device checks it for itself"
            )

    def _submit_job(
        self, model: Source, facts: DeviceFacts, arguments: Mapping[str, Any]
    ) -> _JobHandle:
        # Each class must get the same types of inputs and outputs, so the job is not free to
        # choose between a float and a quantised build.
        quantised = arguments["calibration"] is not None
        device = profile_of(facts).model_copy(update={"flash": None})  # it has its slots already
        return self._submit(model, device=device, quantised_only=quantised, **arguments)

    def _make_image_that_fits(
        self, model: Source, facts: DeviceFacts, arguments: Mapping[str, Any], job: _JobHandle
    ) -> Image:
        """Return the image of `job`; if it is too large, compile again for less RAM or flash."""
        new_image = self._best_image(model, facts, arguments, job.result())
        new_image = fit_sequence(new_image, facts.slot_bytes)
        if (shortage := _memory_shortage(new_image, facts)) is not None:
            # A slower module may be smaller.
            arguments = {**arguments, "objective": shortage[0]}
            new_image = self._best_image(
                model, facts, arguments, self._submit_job(model, facts, arguments).result()
            )
            new_image = fit_sequence(new_image, facts.slot_bytes)
        if (shortage := _memory_shortage(new_image, facts)) is not None:
            raise Rejection(
                f"{shortage[1]}: quantise it (--calibration), or choose other devices (--to)"
            )
        return new_image

    def _best_image(
        self, model: Source, facts: DeviceFacts, arguments: Mapping[str, Any], race: JobStatus
    ) -> Image:
        """Return the loadable image of the best candidate build that can be made into one."""
        try:
            return self._download_or_build_image(race)
        except _NO_IMAGE:
            # An objective that is a set of weights ranks by cycles too.
            cost = _COSTS.get(str(arguments["objective"]).lower(), "cycles")
            losers = (
                report for index, report in enumerate(race.candidates) if index != race.chosen
            )
            verified = [report for report in losers if report.status is CandidateStatus.VERIFIED]
            for candidate in sorted(verified, key=lambda report: getattr(report, cost) or 0):
                compiler = "/".join(filter(None, (candidate.compiler, candidate.kernels)))
                one_candidate = {**arguments, "compiler": compiler, "options": candidate.options}
                with contextlib.suppress(*_NO_IMAGE):
                    return self._download_or_build_image(
                        self._submit_job(model, facts, one_candidate).result()
                    )
            raise

    def _download_or_build_image(self, job: JobStatus) -> Image:
        """Download a job's image if its provenance lists one, or else link the image here."""
        if job.status is not JobState.DONE:
            raise (Rejection if job.status is JobState.REJECTED else Failure)(*job.reasons)
        trust = self._trust()
        read = self._reader(job, trust)
        loaded = module_download.load(read, job, trust)
        module = loaded.verified
        images.refuse_rejected_training(module.archive)
        new_image = None
        digest = module.statement.image_digest
        if digest is not None:
            key = keys.tenant_copy(job.tenant, keys.module_image(module.archive.digest, digest))
            with contextlib.suppress(ObjectNotFound):
                new_image = image.decode(read(key))
        new_image = new_image or images.link_image(module.archive).image
        self._archives[_identify(new_image)] = module.archive
        return images.describe_image(
            new_image, module.archive, read_record(loaded.verified.archive).task
        )


def _identify(module_image: Image) -> str:
    """Return a key that tells images apart: their model, and for weights also their code."""
    return module_image.model_digest + (module_image.code_id or "")


def _group_by_hardware(devices: Iterable[DeviceFacts]) -> list[tuple[DeviceFacts, int]]:
    """Group devices by core and extensions; return each group's minimum memory and its size.

    The float ABI does not matter here: no float is passed between firmware and image.
    """
    classes: dict[object, list[DeviceFacts]] = defaultdict(list)
    for facts in devices:
        classes[facts.core, facts.fpu, facts.mve, facts.dsp].append(facts)
    groups = []
    for members in classes.values():
        least = {
            "arena_bytes": min(device.arena_bytes for device in members),
            "slot_bytes": min(device.slot_bytes for device in members),
            "board": members[0].board if len({device.board for device in members}) == 1 else "",
        }
        groups.append((members[0].model_copy(update=least), len(members)))
    return groups


def _memory_shortage(new_image: Image, facts: DeviceFacts) -> tuple[Objective, str] | None:
    """If an image does not fit a device, return what to minimise (RAM or flash) and a message."""
    size = image.HEADER_BYTES + len(new_image.content)
    arena = new_image.arena_bytes
    if arena > facts.arena_bytes:
        return (
            Objective.RAM,
            f"the arena needs {arena:,} bytes, but a device has {facts.arena_bytes:,}",
        )
    if size > facts.slot_bytes:
        return (
            Objective.FLASH,
            f"the image has {size:,} bytes, but a slot holds {facts.slot_bytes:,}",
        )
    return None
