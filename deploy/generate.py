"""Generates files of ``deploy/k8s/``, ``helm/`` and ``compose/``; ``--check`` reports stale ones.

The component prometheus-operator contains the rules of ``deploy/prometheus/rules/``, because
kustomize cannot copy a file into an object's field. The component rabbitmq-operator contains the
roles of ``deploy/roles.json``, and that of KEDA, as objects of RabbitMQ's operator. Two
more contain the seccomp profile of ``deploy/node/``, and the list of Secrets. The component keda
has an autoscaler for each pool. The wheel gets a copy of that seccomp profile, for containers.
The component seaweedfs gets a copy of the script that runs that server.
Two pools and a device server are filled in from templates. The chart gets all of this as data.
The Compose file is made from the overlay dev.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from deploy import chart_data, rabbitmq
from deploy.compose import from_manifests
from deploy.placeholders import DEVICES_TEMPLATE, IMAGE, POOL, POOL_TEMPLATE, TENANT
from deploy.pool_objects import external_secret, scaled_object
from deploy.secrets import OPERATOR, POOLS, SCALER, keys_made
from tinymlaas.farm.roles import tenant_role
from tinymlaas.sandbox.namespace_rights import CONTAINER_PROFILE

_HERE = Path(__file__).parent
_COMPONENTS = _HERE / "k8s" / "components"
_SECCOMP_PROFILE = "deploy/node/seccomp/tinymlaas-worker.json"
_SEAWEEDFS_KEEPER = _HERE.parent / "tinymlaas" / "farm" / "services" / "seaweedfs_keeper.sh"
_TEMPLATE_POOLS = ("tflm", "cmsis-nn")  # the others have sizes of their own
_HEAD = "# Written by `python -m deploy.generate` from {source}.\n"


def main(arguments: Sequence[str] | None = None) -> int:
    """Write the files, or compare them; return the process's status."""
    parser = argparse.ArgumentParser(prog="python -m deploy.generate", description=__doc__)
    parser.add_argument(
        "--check",
        action="store_true",
        help="only report outdated files",
    )
    check = parser.parse_args(arguments).check
    different = [path for path, made in files().items() if _differs(path, made(), write=not check)]
    for path in different:
        result = "is outdated; run python -m deploy.generate" if check else "written"
        print(f"{path.relative_to(_HERE.parent)}: {result}", file=sys.stderr)
    return 1 if check and different else 0


def files() -> dict[Path, Callable[[], str]]:
    """Return the function that generates each file. Later files are made from earlier ones."""
    return {
        _COMPONENTS / "prometheus-operator" / "rules.yaml": rules,
        _COMPONENTS / "rabbitmq-operator" / "users.yaml": users,
        _COMPONENTS / "security-profiles-operator" / "profile.yaml": seccomp_profile,
        _COMPONENTS / "external-secrets" / "secrets.yaml": external_secrets,
        _COMPONENTS / "keda" / "scaled.yaml": scaled,
        _HERE.parent / "tinymlaas" / "sandbox" / CONTAINER_PROFILE.name: _read_seccomp_profile,
        _COMPONENTS / "seaweedfs" / "keeper.sh": partial(_fill, _SEAWEEDFS_KEEPER, {}),
        **_pool_files(),
        DEVICES_TEMPLATE.with_name("devices.yaml"): partial(
            _fill, DEVICES_TEMPLATE, {TENANT: "acme"}
        ),
        **chart_data.files(),
        **from_manifests.files(),
    }


def rules(folder: Path = _HERE / "prometheus" / "rules") -> str:
    """Return a PrometheusRule for each file of rules in `folder`."""
    made = []
    for path in sorted(folder.glob("*.yaml")):
        groups = yaml.safe_load(path.read_text(encoding="utf-8"))["groups"]
        made.append(
            {
                "apiVersion": "monitoring.coreos.com/v1",
                "kind": "PrometheusRule",
                "metadata": {"name": f"tinymlaas-{path.stem}"},
                "spec": {"groups": groups},
            }
        )
    return _written(made, "deploy/prometheus/rules/")


def users(roles: Path = _HERE / "roles.json") -> str:
    """Return the users of the farm and their permissions. `deploy.secrets` writes the tenants."""
    found = json.loads(roles.read_text(encoding="utf-8"))["rabbitmq"]
    own = {
        kind: [each for each in entries if not each["user"].startswith(tenant_role(""))]
        for kind, entries in found.items()
    }
    names = [each["user"] for each in own["permissions"]]
    made = [rabbitmq.user(OPERATOR, "administrator"), rabbitmq.user(SCALER, "management")]
    made += map(rabbitmq.user, names)
    made.append(rabbitmq.permission(OPERATOR, dict.fromkeys(("configure", "write", "read"), ".*")))
    made.append(rabbitmq.permission(SCALER, dict.fromkeys(("configure", "write", "read"), "^$")))
    return _written([*made, *rabbitmq.permissions(own)], "deploy/roles.json")


def _read_seccomp_profile() -> str:
    return (_HERE.parent / _SECCOMP_PROFILE).read_text(encoding="utf-8")


def seccomp_profile() -> str:
    """Return the workers' profile as an object of the Security Profiles Operator."""
    spec = json.loads(_read_seccomp_profile())
    del spec["defaultErrnoRet"]  # the operator has no such field; EPERM is the runtimes' default
    for rule in spec["syscalls"]:
        del rule["comment"]
    made = {
        "apiVersion": "security-profiles-operator.x-k8s.io/v1",
        "kind": "SeccompProfile",
        "metadata": {"name": "tinymlaas-worker"},
        "spec": spec,
    }
    return _written([made], _SECCOMP_PROFILE)


def external_secrets() -> str:
    """Return an ExternalSecret for each Secret of the farm itself."""
    made = [
        external_secret(name, keys)
        for (kind, name), keys in keys_made().items()
        if kind == "Secret"
    ]
    return _written(made, "deploy/secrets.py")


def scaled() -> str:
    """Return KEDA's ScaledObject for each pool."""
    return _written([*map(scaled_object, POOLS)], "deploy/generate.py")


def _pool_files() -> dict[Path, Callable[[], str]]:
    found: dict[Path, Callable[[], str]] = {}
    for pool in _TEMPLATE_POOLS:
        values = {POOL: pool, IMAGE: f"tinymlaas/worker-{pool}"}
        for template in sorted(POOL_TEMPLATE.glob("*.yaml")):
            found[POOL_TEMPLATE.parent / pool / template.name] = partial(_fill, template, values)
    return found


def _fill(template: Path, values: Mapping[str, str]) -> str:
    """Return the text of `template` with `values` for its placeholders."""
    text = template.read_text(encoding="utf-8")
    for placeholder, value in values.items():
        text = text.replace(placeholder, value)
    return _HEAD.format(source=template.relative_to(_HERE.parent).as_posix()) + text


def _written(made: list[dict[str, Any]], source: str) -> str:
    return _HEAD.format(source=source) + rabbitmq.written(made)


def _differs(path: Path, made: str, *, write: bool) -> bool:
    if path.exists() and path.read_text(encoding="utf-8") == made:
        return False
    if write:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(made, encoding="utf-8")
    return True


if __name__ == "__main__":
    sys.exit(main())
