"""Does in a worker's fork server, once, what every task's process would do at its start.

Nothing here may start a thread or a process, or open a connection: all tasks would share it.
"""

import contextlib

from tinymlaas.system import startup

with startup.pause_gc_for_imports():
    import encodings.cp437  # for archives
    import encodings.idna  # noqa: F401 - for host names

    import cryptography.hazmat.backends.openssl  # noqa: F401

    import tinymlaas.farm.workbench
    import tinymlaas.sandbox.decoder
    import tinymlaas.workers.build.build_stages
    import tinymlaas.workers.build.compiling.calibration_samples
    import tinymlaas.workers.build.delivery.device_image
    import tinymlaas.workers.build.evaluation.anomaly_threshold
    import tinymlaas.workers.compilers.sandbox_jobs
    import tinymlaas.workers.tasks.task_process  # noqa: F401
    from tinymlaas.contract.base import prebuild_validators
    from tinymlaas.contract.errors import TinymlaasError
    from tinymlaas.module.materials import build_package_versions
    from tinymlaas.module.source_digest import service_sources_digest, source_digest
    from tinymlaas.sandbox import seccomp
    from tinymlaas.storage.s3_client import preload_service_model
    from tinymlaas.workers.compilers.built_in_compiler import preload_imported_compilers

    # These calls fill caches that every task inherits, so their results are not needed here.
    prebuild_validators()
    preload_service_model()
    build_package_versions()
    service_sources_digest()
    preload_imported_compilers()
    source_digest.cache_clear()  # each task looks whether its compiler's files have changed
    with contextlib.suppress(TinymlaasError):  # a worker without a sandbox needs no libseccomp
        for profile in seccomp.Profile:
            seccomp.compile_filter(profile)
