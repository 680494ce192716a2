"""Dashboard of devices and rollouts."""

from __future__ import annotations

from deploy.grafana.panel import Dashboard, Panel, Query, Row, Show, rate

_ROLLOUTS = Row(
    "Rollouts",
    (
        Panel(
            "fleet.progress",
            "Newest rollout",
            "Its devices by their step, summed over all tenants.",
            (Query("sum by (step) (tinymlaas_rollout_devices)", "{{step}}"),),
            show=Show.STACK,
        ),
        Panel(
            "fleet.updates",
            "Updates",
            "Devices that installed a module, failed or rolled back, and rollouts that failed.",
            (
                rate("tinymlaas_device_updates_total", "", "outcome"),
                rate("tinymlaas_rollouts_failed_total", "", "job", "failed rollouts"),
            ),
            unit="ops",
        ),
        Panel(
            "fleet.rollouts",
            "Rollouts",
            "All rollouts by their state.",
            (Query("sum by (state) (tinymlaas_rollouts)", "{{state}}"),),
            show=Show.STACK,
        ),
        Panel(
            "fleet.conditions",
            "Devices of the newest rollout",
            "How many run its module, are on trial, cannot be reached or were excluded.",
            (
                Query(
                    "sum by (condition) (tinymlaas_rollout_devices_by_condition)", "{{condition}}"
                ),
            ),
        ),
        Panel(
            "fleet.held",
            "Rollouts that wait",
            "For their soak, an approval, devices or evidence; a halted one waits for a command.",
            (
                Query("sum by (reason) (tinymlaas_rollouts_held)", "{{reason}}"),
                Query("sum(tinymlaas_rollouts_in_memory)", "all in the servers' memory"),
            ),
        ),
        Panel(
            "fleet.verdict",
            "Verdict on the newest rollout",
            "Whether its module is worse than the former one, or there is not enough evidence.",
            (Query("sum by (verdict) (tinymlaas_rollout_verdict)", "{{verdict}}"),),
        ),
        Panel(
            "fleet.faults",
            "Modules that devices gave up",
            "By the fault that the device has reported.",
            (rate("tinymlaas_device_faults_total", "", "fault"),),
            unit="ops",
        ),
    ),
)
# Versions are a tenant's own, so the series of different servers are never added.
_VERSION = "{{version}} at {{instance}}"


def _per(counted: str, of: str, name: str) -> Query:
    return Query(f"tinymlaas_field_{counted} / (tinymlaas_field_{of} > 0)", f"{name}: {_VERSION}")


_FIELD = Row(
    "The model in the field, by version; a device counts since its last reset",
    (
        Panel(
            "fleet.versions",
            "Devices and inferences",
            "Devices that report counters, and their mean number of inferences.",
            (
                Query("tinymlaas_field_devices", f"devices: {_VERSION}"),
                _per("inferences", "devices", "inferences each"),
            ),
        ),
        Panel(
            "fleet.errors",
            "Errors and saturated inputs",
            "Share of inferences that returned an error, or whose input was clipped or not finite.",
            (
                _per("errors", "inferences", "errors"),
                _per("saturated_inputs", "inferences", "saturated"),
            ),
            unit="percentunit",
        ),
        Panel(
            "fleet.resets",
            "Resets for each device",
            "Since it activated the version. A crash is a reset by a fault or the watchdog.",
            (_per("resets", "devices", "resets"), _per("crashes", "devices", "crashes")),
        ),
        Panel(
            "fleet.seconds",
            "Time of an inference",
            "The mean over devices that have a clock.",
            (Query("tinymlaas_field_inference_seconds", _VERSION),),
            unit="s",
        ),
        Panel(
            "fleet.classes",
            "Classes",
            "Share of inferences by their best class, modulo 16. Compare it between versions.",
            (Query("tinymlaas_field_class_ratio > 0", f"class {{{{class}}}}: {_VERSION}"),),
            unit="percentunit",
        ),
        Panel(
            "fleet.confidence",
            "Confidence",
            "Share of inferences by their best score, in eighths.",
            (Query("tinymlaas_field_confidence_ratio", f"up to {{{{up_to}}}}: {_VERSION}"),),
            unit="percentunit",
        ),
    ),
)
_DEVICES = Row(
    "Devices",
    (
        Panel(
            "fleet.devices",
            "Devices",
            "A device is offline once its lifetime has passed or a request went unanswered.",
            (Query("sum by (state) (tinymlaas_devices)", "{{state}}"),),
            show=Show.STACK,
        ),
        Panel(
            "fleet.traffic",
            "Traffic",
            "Datagrams beside the images and deltas in them; the difference is mostly repetitions.",
            (
                rate("tinymlaas_device_traffic_bytes_total", "", "direction"),
                rate("tinymlaas_device_package_bytes_total", "", "kind"),
            ),
            unit="Bps",
        ),
        Panel(
            "fleet.handshakes",
            "DTLS handshakes",
            "A handshake fails if the name or key is wrong, or the device stops answering.",
            (rate("tinymlaas_device_handshakes_total", "", "outcome"),),
            unit="ops",
        ),
    ),
)
BOARD = Dashboard(
    "tinymlaas-fleet",
    "tinymlaas: fleet",
    "Devices and rollouts of all device servers.",
    (_ROLLOUTS, _FIELD, _DEVICES),
)
