"""Declares which tests run when.

- `make test`, the short tier: `SHORT_INTEGRATION_TESTS`, and the unit tests other than
  `COSTLY_UNIT_FILES`. It leaves out the tests that are marked `slow` or `full_setup`.
- `make test-full`: all tests that are not marked `slow`.
- `make test-all AREA=NAME`: all tests of one of the `AREAS`.
"""

from __future__ import annotations

import re

# The files of each folder of tests/unit, without `test_` and `.py`, that take over three seconds
# or need the full set-up.
COSTLY_UNIT_FILES = {
    "cli": "cache_folder imports keys_commands",
    "client/audit": "new_signatures",
    "client/fleet": "agent_export fleet_keys large_fleet",
    "client/jobs": "following store_gc timeouts",
    "client/jobs/embedded": "race",
    "client/orders": "class_files known_samples orders",
    "client/reports": "render_catalog",
    "compiler": (
        "banded benchmark_networks binary_weights compact_weights float_layers fourier functions "
        "large_arrays long_sums loop_weights slow_layers"
    ),
    "compiler/kernels": (
        "any_weights any_window fast_kernels fitted_scales groups_pools_and_products "
        "integer_distances packed_pixels packing random_layers soft_float taps_and_attention "
        "templates transposed_f32 trees unusual_weights"
    ),
    "compiler/memory": "in_place resident_constants steps strips two_memories",
    "compiler/operators": (
        "claims composites converter_forms dilation_uint8_and_detection dynamic_range indexing "
        "int16 mlperf pools_and_sums refusals single_input_operators state weighted_operators"
    ),
    "compiler/passes": "axis_order dead_channels layer_norm padded_pools passes",
    "compiler/stream": "bad_readings caches sliding stacked_caches state",
    "compiler/updatable": "encoder floats layers programs trees",
    "contract": "asyncapi costly_texts",
    "data/evaluate": "box_layouts dependence detection evaluation task_metrics",
    "data/samples": (
        "array_layout compressed_sound copies generated_data_sets logs one_reader resampling "
        "role_rules several_sensors tables whole_data_set"
    ),
    "data/user_files": "excerpts",
    "deploy": "*",
    "devices": (
        "agent agent_comparison agent_counters agent_flash agent_keys agent_layers agent_trial "
        "agent_weights crypto delta firmware_overlap idle_server released_agent rollout_answers "
        "rollout_evaluation rollout_events"
    ),
    "docs": "*",
    "farm": "task_imports web",
    "farm/web": "reverse_proxy",
    "farm/web/api": "access requests schema sign_in",
    "farm/web/status": "pages reproduction",
    "models": "file_check integer_interpreter mlperf_tiny numerics summary",
    "models/features": "diagnosis filters libraries motion_axes scaling variants",
    "models/graph": "accumulators other_format quantised_conversion",
    "models/graph/from_onnx": (
        "classical decompositions dynamic early_rounding exported_forms int8_operators "
        "quantised_onnx selection trained_quantised"
    ),
    "models/onnx": "ml resampling upgrade",
    "models/tflite": "checks tensor_lists",
    "module": "archive_layout",
    "module/signing": "forgeries keyrings signer",
    "module/toolchain": "anomaly c_readings elf_image image_math kernel_objects",
    "module/toolchain/naming": "names",
    "module/verify": "clocks float64 plugins rare_classes search_limits tree_leaves",
    "module/verify/board": "lines",
    "module/verify/cycles": "xtensa_instructions",
    "module/verify/probe": "*",
    "prepare/compression": "*",
    "prepare/quantise": "fitted_weights input_units",
    "prepare/training": (
        "all_groups capacity former_model known_tables near_copies packing previews search tables "
        "time_order verdict whole_takes"
    ),
    "project": (
        "broken_imports browser_lookup docs extras layers packages parallel_runs setup skips "
        "test_run"
    ),
    "scheduler": (
        "backlog board_timing compiler_selection core cost fair_queue farm_properties job_retries "
        "lanes outages pools service stuck_jobs unrelated_worker_deaths waiting_samples"
    ),
    "scheduler/simulation": "cases search",
    "storage": "aws directory",
    "system": "routes tls",
    "system/observability": "logs tracing",
    "system/observability/metrics": "*",
    "targets": "find parts profiles",
    "workers/build": "reference_outputs",
    "workers/compilers": "external_compiler",
    "workers/compilers/cmsis_nn": "*",
    "workers/compilers/ethos_u": "*",
    "workers/compilers/fpga": "*",
    "workers/compilers/gpu": "*",
    "workers/compilers/native": "plugin",
    "workers/compilers/tflm": "arm_faults element_types",
    "workers/compilers/tvm": "supported_operators without_torch",
    "workers/compilers/tvm/schedule": "numerics structure",
    "workers/tasks": "pool_worker",
}

WHOLE_FILE = ()
# By file below tests/, the test functions that run.
SHORT_INTEGRATION_TESTS: dict[str, tuple[str, ...]] = {
    # A laptop: a compile under QEMU, its export, and a quantisation
    "integration/cli/test_compile.py": ("test_verify_and_rerun_from_the_archive_alone",),
    "integration/module/exports/test_systems.py": ("test_cmake_export_builds_and_runs",),
    "integration/prepare/quantise/test_every_function.py": WHOLE_FILE,
    "integration/prepare/quantise/test_quantise.py": WHOLE_FILE,
    # Each family of fast kernels, in a simulator
    "integration/compiler/operators/sweep/test_families.py": WHOLE_FILE,
    # A farm, on real RabbitMQ and S3
    "integration/scheduler/test_farm_promises.py": (
        "test_each_job_has_one_result_when_every_process_is_killed",
    ),
    # A device's update
    "integration/devices/test_resume.py": WHOLE_FILE,
    # The sandbox and signatures
    "integration/sandbox/test_sandbox.py": (
        "test_sandbox_job_sees_only_its_own_resources",
        "test_sandbox_enforces_the_memory_limit",
    ),
    "security/forged/test_envelopes.py": WHOLE_FILE,
    "security/forged/test_trust.py": WHOLE_FILE,
}

# Folders of tests/unit and tests/integration, or of tests; or single files, without `.py`.
AREAS = {
    "farm": "broker farm scheduler workers/tasks",
    "cluster": "cluster",
    "storage": "contract farm/webhooks module/signing storage system",
    "codegen": "compiler models/graph",
    "operators": "compiler/operators",
    "commands": "cli client/audit client/ci_gate client/diagnostics client/reports",
    "max_loss": "cli/test_max_loss cli/test_max_loss_combined",
    "clients": "client farm/web journeys portable",
    "modules": "module stored_data stored_modules",
    "builds": "module/toolchain module/verify targets workers/boards workers/build",
    "training": "accuracy data models prepare",
    "devices": "client/fleet devices",
    "vendors": "workers/compilers",
    "project": "docs examples project",
    "deploy": "deploy",
    "security": "fuzz sandbox security",
}


def find_short_tests(file: str) -> tuple[str, ...] | None:
    """Return the names of a file's tests in the short tier, `WHOLE_FILE`, or None for none."""
    if unit := re.fullmatch(r"tests/unit/(.*)/test_(\w+)\.py", file):
        is_costly = {"*", unit[2]} & set(COSTLY_UNIT_FILES.get(unit[1], "").split())
        return None if is_costly else WHOLE_FILE
    return SHORT_INTEGRATION_TESTS.get(file.removeprefix("tests/"))


def find_areas(file: str) -> list[str]:
    """Return the areas of the innermost listed folder that holds a file; there should be one."""
    path = re.sub(r"^tests/(unit/|integration/)?", "", file)
    listed = (folder for folders in AREAS.values() for folder in folders.split())
    holders = [folder for folder in listed if path.startswith((f"{folder}/", f"{folder}.py"))]
    innermost = max(holders, key=len, default=None)
    return [area for area, folders in AREAS.items() if innermost in folders.split()]


def is_in_area(file: str, word: str) -> bool:
    """Return whether `AREA=word` selects a file: by the name of its area, or a part of its path."""
    return word in file or word in find_areas(file)
