"""Where the modules of earlier releases are now; programs and pickles have their former names."""

from __future__ import annotations

# The modules that kept their names, by their former and their present package.
_MOVED = {
    ("models", "samples"): "features user_files",
    ("models", "frameworks"): (
        "classical conversion keras_objects network_samples pytorch pytorch_calls "
        "pytorch_comparison pytorch_files pytorch_names pytorch_state"
    ),
    ("quantise", "frameworks"): (
        "fixed_inputs from_keras from_saved_model from_tensorflow keras_state libraries "
        "tensorflow_converter warm"
    ),
    ("contract", "contract.front_ends"): (
        "feature_keys feature_names feature_reports features image_front_end image_keys sensor "
        "stream"
    ),
    ("contract", "contract.models"): "class_texts classes evaluation heads label_map model",
    ("contract", "contract.requests"): (
        "activations objective option_warnings options options_model race spelling wire_options"
    ),
    ("contract", "contract.module"): (
        "abilities anomaly board_times chips compiler compressed_modules compression coverage "
        "export_check manifest measurement module_record own_arithmetic scales stand_in timing "
        "variants"
    ),
    ("contract", "contract.results"): (
        "compiler_check detection erasure_report fit history image_report key_report quantisation "
        "rebuild report store_report"
    ),
    ("contract", "contract.job"): (
        "delivery faults job_filter job_status jobs load messages pins pool_messages "
        "queue_messages usage"
    ),
    ("contract", "contract.fleets"): "device_conditions device_keys device_report field fleet",
    ("client", "tools"): (
        "audit detect features inputs model_tools module_tools modules outputs python_interface "
        "running"
    ),
    ("tools", "checks"): "audit detect",
    ("tools", "contract"): "python_interface",
    ("tools", "running"): "modules",
    ("tools.model_tools", "checks"): "chip_check",
    ("tools.module_tools", "devices"): "images probe_runs",
    ("client", "reports"): "progress report_text",
    ("cli", "reports"): "render terminal",
    ("client.devices", "client"): "fleet_images",
    ("client", "devices.management"): "fleet",
    ("client", "checks"): "conformance doctor gate",
    ("workers.build", "workers.build.inspection"): (
        "framework_check model_inspection stream_inspection sum_overflows unpacked_files"
    ),
    ("workers.build", "workers.build.models"): (
        "compressed_model quantised_model rounded_model rounding_estimate task_keys trained_model"
    ),
    ("workers.build", "workers.build.compiling"): (
        "calibration_samples format_conversion shared_objects size_estimate static_data "
        "updatable_code vendor_chip weights_section wrapped_network"
    ),
    ("workers.build", "workers.build.verification"): (
        "accelerator_work arena_comparison converted_verification layer_batches layer_probe "
        "layerwise_verification measured_tolerance output_verification plausible_outputs "
        "reference_outputs undefined_answers verification_stages weak_checks"
    ),
    ("workers.build", "workers.build.evaluation"): (
        "anomaly_threshold module_loss sample_check sample_selection task_loss"
    ),
    ("workers.build", "workers.build.delivery"): (
        "device_image image_self_test signing stored_image"
    ),
    ("workers.build", "workers.build.updates"): "image_of_weights new_weights weights_cost",
    ("scheduler.race", "scheduler.rules"): (
        "early_choice fallback_candidates missed_candidates nearest_miss slow_flash unrun_wrapper "
        "waiting_variants"
    ),
    ("scheduler.race", "scheduler.phases"): "compression_goals measured_times skipped_compilers",
    ("scheduler.jobs", "scheduler.rules"): "plan",
}
# The readers' modules, by the subpackage that now has them.
_READERS = {
    "tables": (
        "clocks column_roles headings logs number_notation parsed_table table_dialect "
        "table_headings table_text takes text_columns time_stamps"
    ),
    "formats": (
        "clips edge_impulse file_formats iterables picture_files picture_truth pictures "
        "python_objects subsampling wav"
    ),
    "labels": "answers foreign_labels truth_arrays",
    "folders": (
        "annotations data_sets event_files file_labels log_files log_reading zipped_folders"
    ),
    "training_sets": (
        "array_recordings given_recordings log_survey recording_order recording_reader "
        "whole_data_set"
    ),
}
_MOVED |= {
    (former, f"samples.readers.{package}"): names
    for former in ("models.samples", "samples.readers")
    for package, names in _READERS.items()
}
# The present name of each module or package that has moved, by its former name.
# A name that moved twice leads to its second name, which the import hook then resolves in turn.
_PRESENT_NAMES = {
    "models.samples": "samples.readers",
    "models.samples.folders": "samples.readers.folder_samples",
    "samples.readers.folders.log_files": "samples.readers.log_samples",
    "models.samples.labels": "samples.readers.labels.class_labels",
    "models.samples.tables": "samples.readers.tables.parsing",
    "client.inputs.frameworks": "frameworks.dispatch",
    "compiler.memory.taps": "compiler.memory.debug_copies",
    "graph.from_onnx.decompositions.places": "graph.from_onnx.decompositions.given_indices",
    "client.errors": "contract.client_errors",
    "client.reports": "reports",
    "client.devices": "devices.management",
    "scheduler.race": "scheduler.rules",
    "module.former_places": "module.former_files",
    "tools": "running",
    "tools.features": "features",
    "tools.inputs": "inputs",
    "tools.model_tools": "model_preparation",
    "tools.module_tools": "rebuild",
    "tools.outputs": "outputs",
    "tools.running": "running",
} | {
    f"{former}.{name}": f"{present}.{name}"
    for (former, present), names in _MOVED.items()
    for name in names.split()
}
# The parts of each module that was split, by the name that it had last.
_SPLIT = {
    "contract.job.messages": "contract.envelope contract.job.order contract.job.client_messages",
    "contract.fleets.fleet": (
        "contract.fleets.devices contract.fleets.rollout_order contract.fleets.rollout_status"
    ),
}


def find_present_names(name: str) -> list[str]:
    """Return the current names of the modules that replace module `name`; empty if not moved."""
    name = name.removeprefix("tinymlaas.")
    moved = _find_name_after_move(name)
    return [f"tinymlaas.{part}" for part in _SPLIT.get(moved or name, moved).split()]


def _find_name_after_move(name: str) -> str:
    """Return `name` with its longest moved prefix replaced; empty if no prefix has moved."""
    parts = name.split(".")
    for length in range(len(parts), 0, -1):
        if present := _PRESENT_NAMES.get(".".join(parts[:length])):
            return ".".join((present, *parts[length:]))
    return ""
