"""Runs a module's golden inputs on this machine's GPU, which no sandbox can reach."""

from __future__ import annotations

import time
import warnings
from statistics import median

from tinymlaas.contract.accelerators import GPU
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.manifest import Level, Verification
from tinymlaas.models.library_output import suppress_output
from tinymlaas.module.archive import Archive
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.verify.gpu_runner import APIS, GpuError, Module
from tinymlaas.module.verify.replay.archive_run import verify_golden
from tinymlaas.module.verify.run_job import RunResult
from tinymlaas.sandbox import job_files
from tinymlaas.system import guardian


def replay_on_gpu(archive: Archive, api: str) -> Verification:
    """Run and time a module's golden inputs on this machine's GPU, through WebGPU or CUDA.

    A software device gives the verification level "simulated", and no time.

    Raises:
        UsageError: the module is not for a GPU, or this machine has no device for `api`.
        VerificationError: the outputs are beyond the tolerance.
    """
    if api not in APIS:
        raise UsageError(f"--gpu is {' or '.join(APIS)}, not {api!a}")
    if archive.manifest.target.accelerator != GPU:
        raise UsageError("this module has no GPU kernels: compile the model with --board gpu")
    golden = decode_golden(archive.members)
    outputs = []
    seconds = []
    try:
        with guardian.scratch_folder("gpu") as folder:
            manifest = {"manifest.json": archive.manifest.model_dump_json().encode()}
            job_files.write(folder, {**archive.members, **manifest})
            # Drivers complain of a missing display.
            with suppress_output(), warnings.catch_warnings(action="ignore"):
                module = Module(folder, api)
        for sample in split_samples(golden.inputs, golden.samples):
            began = time.perf_counter()
            outputs.append(tuple(module(*sample)))
            seconds.append(time.perf_counter() - began)
    except GpuError as error:
        if isinstance(error.__cause__, ModuleNotFoundError):
            raise error.__cause__ from None  # the command then names the extra to install
        advice = ". Without CUDA, give --gpu webgpu" if api == "cuda" else ""
        raise UsageError(f"{error}{advice}") from None
    run = RunResult(
        outputs=tuple(outputs),
        instructions=None,
        instructions_by_sample=(),
        stack_bytes=None,
        machine=module.device,
        simulator="software, no GPU" if module.software else "a GPU",
        level=Level.SIMULATED if module.software else Level.MEASURED,
        milliseconds=None if module.software else 1e3 * median(seconds),
    )
    return verify_golden(archive, golden, run)
