"""The manifests from which pools and device servers are made, and their placeholders.

`deploy.generate` fills them in for kustomize, and the chart for its pools and tenants.
"""

from __future__ import annotations

from pathlib import Path

POOL = "__POOL__"
IMAGE = "__IMAGE__"
TENANT = "__TENANT__"

_K8S = Path(__file__).parent / "k8s"
POOL_TEMPLATE = _K8S / "base" / "pools" / "template"
DEVICES_TEMPLATE = _K8S / "components" / "devices" / "template.yaml"
