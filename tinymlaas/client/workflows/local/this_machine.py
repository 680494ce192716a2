"""Lists this machine's compilers, inspects models, and estimates what a module will take."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.client.orders.model_files import read_model
from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.models.board_limits import SMALL_BOARDS
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.names import module_name, symbol_prefix
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.model_limits import DEFAULT_LIMITS
from tinymlaas.module.signing.result_keys import open_local_results
from tinymlaas.module.source_digest import service_digest
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.scheduler.rules.fitting import CandidateEstimate
from tinymlaas.storage import keys
from tinymlaas.system.settings import from_environment
from tinymlaas.workers.build.inspection.model_inspection import ModelSource, inspect_cached
from tinymlaas.workers.compilers.registry import (
    CompilerRegistry,
    discover,
    discover_accelerators,
    source_trees,
)


class CompilerEntry(Model):
    """An installed compiler and where it was found; `sources` lists its vendor source trees."""

    description: CompilerDescription
    origin: str
    sources: tuple[str, ...] = omittable(())


class CompilerList(Model):
    """The output of `tinymlaas compilers --json`; `unavailable` maps names to reasons.

    Compilers for NPUs and GPUs are listed separately, in `for_accelerators` and `not_installed`.
    """

    compilers: tuple[CompilerEntry, ...]
    unavailable: dict[str, str]
    for_accelerators: tuple[CompilerEntry, ...] = omittable(())
    not_installed: dict[str, str] = omittable({})


def list_compilers() -> CompilerList:
    """Return all model compilers that are found on this machine.

    Raises:
        UsageError: a folder of compilers is malformed.
    """
    registry = discover(from_environment().compilers)
    optional = discover_accelerators()
    return CompilerList(
        compilers=_compiler_entries(registry),
        unavailable=registry.unavailable,
        for_accelerators=_compiler_entries(optional),
        not_installed=optional.unavailable,
    )


def _compiler_entries(registry: CompilerRegistry) -> tuple[CompilerEntry, ...]:
    named_compilers = sorted(registry.compilers.items())
    return tuple(
        CompilerEntry(
            description=compiler.describe(),
            origin=compiler.origin,
            sources=tuple(map(str, source_trees(compiler))),
        )
        for _, compiler in named_compilers
    )


class LocalMachine:
    """Inspects models and estimates their sizes locally, in the sandbox or from cached results."""

    def __init__(self, progress: Progress | None = None) -> None:
        """Use the store and the compilers that the environment names.

        Raises:
            UsageError: a variable or a folder of compilers is malformed.
            StoreError: the store cannot be used.
        """
        configure_sandbox()
        settings = from_environment()
        self._store = open_local_results(settings)
        self._registry = discover(settings.compilers)
        self._progress = progress or Silent()
        self._service = service_digest()

    def inspect(self, model: Path | UserFile, options: Options) -> Inspection:
        """Return a model's inputs, outputs and operators. The `options` must be validated.

        Raises:
            UsageError: there is no such file.
            Rejection: the model is not accepted; see `models.summary.inspect`.
        """
        return self.inspect_content(
            read_model(model, DEFAULT_LIMITS.file_bytes), model.name or "model", options
        )

    def inspect_content(
        self, data: bytes, name: str, options: Options, stream: StreamRequest | None = None
    ) -> Inspection:
        """Inspect a model that `read_model` has read from the file `name`; see `inspect`."""
        source = ModelSource(sha256(data), name, lambda: data)
        shapes = options["shapes"] or {}
        return inspect_cached(
            source,
            shapes=shapes,
            service=self._service,
            store=self._store,
            progress=self._progress,
            signature=options.signature,
            stream=stream,
        )

    def _inspect_for_small_boards(self, model: Path | UserFile, options: Options) -> Inspection:
        """Inspect a model, and refuse it if no board whose sizes are estimated would take it."""
        data = read_model(model, DEFAULT_LIMITS.file_bytes)
        SMALL_BOARDS.check_file(len(data))
        inspection = self.inspect_content(data, model.name or "model", options)
        SMALL_BOARDS.check_work(inspection.summary)
        return inspection

    def estimate_sizes(
        self, model: Path | UserFile, options: Options, groups: Sequence[Sequence[DeviceProfile]]
    ) -> dict[str, list[CandidateEstimate]]:
        """Estimate each candidate's flash and RAM, by board. A group's boards have the same core.

        Raises:
            Rejection: the model is not accepted.
        """
        from tinymlaas.client.orders.feature_files import read_features
        from tinymlaas.client.workflows.local.size_estimates import CandidateEstimator

        compilers = self._registry.select_compilers(options.compiler).values()
        # First, since this imports much, and the sandbox may still be starting.
        descriptions = [compiler.describe() for compiler in compilers]
        inspection = self._inspect_for_small_boards(model, options)
        data = self._store.get(keys.blob(inspection.static_digest))
        name = symbol_prefix(module_name(Path(model.name).stem))
        features = None if options.features is None else read_features(options.features)
        estimator = CandidateEstimator(self._registry, options, inspection, features, data, name)
        return estimator.estimate(descriptions, groups)

    def quantise_for_sizes(self, model: Path | UserFile, options: Options) -> Path | UserFile:
        """Return a float model as int8, with scales that are good only for its sizes.

        A model that has integer layers already is returned as it is.

        Raises:
            Rejection: the model is not accepted, or has no integer form.
        """
        inspection = self._inspect_for_small_boards(model, options)
        if inspection.summary.quantised:
            return model
        self._progress.stage("model", "quantising")
        data: bytes = sandbox.call(
            "tinymlaas.prepare.quantise.sizing_model:quantise_for_sizes",
            self._store.get(keys.blob(inspection.static_digest)),
            inspection.summary.format,
            returns=bytes,
            step=sandbox.WorkKind.QUANTISE,
            what="quantising",
        )
        self._progress.end("model", "quantised")
        return UserFile.of(data, model.name)
