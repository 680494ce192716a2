"""Compares a finished module with the reference layer by layer."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.client.audit.rebuild.model_origin import GivenFiles, find_built_model
from tinymlaas.client.audit.rebuild.module_rebuild import compiler_and_kernels_of, make_rebuild_job
from tinymlaas.client.inference.modules import CheckedModule
from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.progress import Progress
from tinymlaas.models.integer_interpreter import interpreter
from tinymlaas.models.tflite import tflm_host
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.signing.signer_process import UserSigner
from tinymlaas.module.verify.replay import archive_run
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.system.settings import from_environment
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.verification.layer_batches import ProbeResult
from tinymlaas.workers.build.verification.layer_probe import LayerProbe, can_probe
from tinymlaas.workers.build.verification.output_verification import promises_exactness
from tinymlaas.workers.compilers.registry import discover


def compare_layers(checked: CheckedModule, model: Path | None, progress: Progress) -> ProbeResult:
    """Recompile a module so that it keeps its tensors, and compare each with the reference.

    The recompiled program must give the same outputs as the archived module, or the comparison is
    meaningless. `model` is the model's file, needed if the store no longer has it.

    Raises:
        UsageError: the model is missing or is another one, or the compiler cannot show its layers.
        CannotProbe: what is compiled today is not the module in the archive.
        Failure: a step of ours broke.
    """
    archive = checked.archive
    configure_sandbox()
    settings = from_environment()
    registry = discover(settings.compilers)
    compiler = registry.get(compiler_and_kernels_of(archive)[0])
    if not can_probe(compiler):
        raise UsageError(
            f"{archive.manifest.compiler.name} made this module and cannot show its layers: "
            f"compile the model again with --compiler {NATIVE}, and verify that module"
        )
    signer = UserSigner(settings)
    cache = settings.toolchain_cache
    tools = BuildTools(registry, MemoryStore(), signer, cache, progress)
    source = find_built_model(archive, GivenFiles(model), tools, takes_samples=False)
    job = make_rebuild_job(archive, checked.asked, source, tools)
    # The golden inputs are the test inputs that the module stores.
    golden = decode_golden(archive.members)
    progress.stage("module", "running it")
    golden_run = archive_run.run_archive(
        archive, split_samples(golden.inputs, golden.samples), cache
    )
    progress.stage("module", "comparing layer by layer")
    verification = archive.manifest.verification
    # Layers must match bit for bit only if the reference is exact and the compiler promises it.
    exact_references = tflm_host.DISTRIBUTION, interpreter.NAME
    has_exact_reference = verification is not None and verification.reference.startswith(
        exact_references
    )
    exact = has_exact_reference and promises_exactness(
        compiler.describe(), job.task.summary, job.task.kernels
    )
    static_model = tools.store.get(keys.blob(job.static_digest))
    comparison = LayerProbe(job, compiler, static_model, exact, cache).compare_by_layer(
        golden, golden_run.outputs
    )
    progress.end("module", "compared")
    return comparison
