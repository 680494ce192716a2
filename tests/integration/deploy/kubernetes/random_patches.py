"""Generates strategic merge patches for rendered objects. It does not know which lists merge."""

from __future__ import annotations

import random
from typing import Any

import yaml

# What a patch may add to a map, by a field that such a map has.
_ADDITIONS = yaml.safe_load("""
namespace:
  labels: {team: ml, absent: null}
  annotations: {example.com/note: "7", absent: null}
  finalizers: [example.com/a, example.com/b, example.com/c]
  ownerReferences: [{uid: a, name: x, kind: K}, {uid: b, name: x, kind: K}]
automountServiceAccountToken:
  imagePullSecrets: [{name: one}, {name: two}, {name: three}]
containers:
  containers: [{name: proxy, image: proxy, env: [{name: A, value: b, valueFrom: null}]}]
  initContainers: [{name: wait, image: wait}]
  volumes: [{name: extra, emptyDir: {}}, {name: absent, $patch: delete}]
  hostAliases: [{ip: 192.0.2.1, hostnames: [a]}, {ip: 192.0.2.2, hostnames: [b]}]
  tolerations: [{key: a, operator: Exists}, {key: b, operator: Exists}]
  dnsConfig: {options: [{name: ndots, value: "2"}], searches: null}
  topologySpreadConstraints:
    - {topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, maxSkew: 2}
    - {topologyKey: rack, whenUnsatisfiable: ScheduleAnyway, maxSkew: 3}
image:
  env: [{name: ONE, value: "1"}, {name: TINYMLAAS_AMQP_URL, value: url, valueFrom: null}]
  envFrom: [{secretRef: {name: more}}]
  args: [--one, --two]
  ports: [{containerPort: 7000}, {containerPort: 7001, name: debug}]
  volumeMounts: [{name: tmp, mountPath: /var/tmp}, {name: other, mountPath: /tmp}]
  volumeDevices: [{name: disk, devicePath: /dev/a}, {name: disk, devicePath: /dev/b}]
targetPort: {nodePort: 30100, appProtocol: http}
policyTypes:
  ingress: [{ports: [{port: 1}]}, {ports: [{port: 2}]}]
""")
_IDENTIFYING = {
    *("name", "namespace", "kind", "apiVersion", "uid", "ip", "mountPath", "devicePath"),
    *("port", "containerPort", "protocol", "topologyKey", "whenUnsatisfiable"),
}
_STRUCTURE = {"metadata", "spec", "template", "jobTemplate", "containers"}
_WITH_DIRECTIVES = {"env", "volumes", "volumeMounts", "hostAliases"}


def patch_map(old: dict[str, Any], rng: random.Random) -> dict[str, Any]:
    """Return a patch that changes, deletes and adds some fields of `old`, at any depth."""
    patch = {}
    for field, value in old.items():
        if field in _STRUCTURE or (field not in _IDENTIFYING and rng.random() < 0.4):
            patch[field] = _patch_value(field, value, rng)
    for marker, additions in _ADDITIONS.items():
        for field, value in additions.items():
            if marker in old and rng.random() < 0.2:
                patch[field] = _pick_some(value, rng) if isinstance(value, list) else value
    return patch


def _patch_value(field: str, old: Any, rng: random.Random) -> Any:
    is_drastic = field not in _STRUCTURE and rng.random() < 0.25
    if isinstance(old, dict):
        if is_drastic:
            return rng.choice([None, {"$patch": "delete"}, {"$patch": "replace", "only": "this"}])
        return patch_map(old, rng)
    if is_drastic:
        return None
    if isinstance(old, list):
        return _patch_list(field, old, rng) if old else []
    if isinstance(old, bool):
        return not old
    return old + 20_000_000 if isinstance(old, int) else f"{old}-x"


def _patch_list(field: str, old: list[Any], rng: random.Random) -> list[Any]:
    # The chart never reorders init containers; a test of its own shows that.
    chosen = old if field == "initContainers" else _pick_some(old, rng)
    if not isinstance(old[0], dict):
        return chosen
    if field in _WITH_DIRECTIVES and rng.random() < 0.15:
        return [*chosen, {"$patch": "replace"}]
    items = []
    for item in chosen:
        keys = {key: value for key, value in item.items() if key in _IDENTIFYING}
        if field == "ports" and rng.random() < 0.5:
            keys.pop("name", None)
        is_deleted = field in _WITH_DIRECTIVES and rng.random() < 0.3
        items.append(keys | ({"$patch": "delete"} if is_deleted else patch_map(item, rng)))
    return items


def _pick_some(items: list[Any], rng: random.Random) -> list[Any]:
    return rng.sample(items, rng.randint(1, len(items)))
