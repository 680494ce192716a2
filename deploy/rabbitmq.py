"""Builds users and permissions as objects of RabbitMQ's Messaging Topology Operator."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

import yaml

_CLUSTER = {"rabbitmqClusterReference": {"name": "rabbitmq"}}
_RIGHTS = ("configure", "write", "read")
_OF_TOPICS = ("exchange", "write", "read")


def user(name: str, *tags: str) -> dict[str, Any]:
    """Return a user whose credentials are in the Secret of the same name."""
    secret = {"importCredentialsSecret": {"name": name}}
    return _object("User", name, {**secret, **({"tags": list(tags)} if tags else {})})


def labelled(keys: Iterable[str]) -> dict[str, Any]:
    """Return the metadata that lets the operator see a Secret with `keys`, if it is a user's."""
    return {"labels": {"rabbitmq.com/topology-operator": "true"}} if "username" in keys else {}


def permission(name: str, rights: Mapping[str, str], kind: str = "Permission") -> dict[str, Any]:
    """Return the rights of the user `name` as ``Permission`` or ``TopicPermission``."""
    exchange = re.sub("[^a-z0-9]+", "-", rights.get("exchange", ""))
    spec = {"vhost": "/", "userReference": {"name": name}, "permissions": dict(rights)}
    return _object(kind, "-".join(filter(None, (name, exchange))), spec)


def permissions(found: Mapping[str, Iterable[Mapping[str, str]]]) -> list[dict[str, Any]]:
    """Return the permissions in RabbitMQ's definitions `found`."""
    made = []
    for each in found["permissions"]:
        made.append(permission(each["user"], {name: each[name] for name in _RIGHTS}))
    for each in found["topic_permissions"]:
        rights = {name: each[name] for name in _OF_TOPICS}
        made.append(permission(each["user"], rights, "TopicPermission"))
    return made


def written(made: Iterable[dict[str, Any]]) -> str:
    """Return objects as YAML, without anchors and aliases."""
    return yaml.dump_all(made, Dumper=_Plain, sort_keys=False, width=100, allow_unicode=True)


def _object(kind: str, name: str, spec: dict[str, Any]) -> dict[str, Any]:
    return {
        "apiVersion": "rabbitmq.com/v1beta1",
        "kind": kind,
        "metadata": {"name": name},
        "spec": {**spec, **_CLUSTER},
    }


class _Plain(yaml.SafeDumper):
    def ignore_aliases(self, data: object) -> bool:
        return True
