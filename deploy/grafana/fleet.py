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
    (_ROLLOUTS, _DEVICES),
)
