"""Reads RabbitMQ's version, and says whether it keeps tenants apart."""

from __future__ import annotations

import re

from tinymlaas.broker.connection import connect
from tinymlaas.broker.errors import wrap_errors
from tinymlaas.contract.errors import TinymlaasError

# The first release of each series without CVE-2026-57217, a bypass of topic permissions:
# https://github.com/rabbitmq/rabbitmq-server/security/advisories/GHSA-gpvw-75h5-3wvx
# Earlier series get no security fixes at all.
_FIRST_FIXED_PATCH = {(3, 13): 15, (4, 0): 21, (4, 1): 11, (4, 2): 6}

Version = tuple[int, int, int]


def read_version(url: str) -> Version | None:
    """Return the version of the node that answers, or None if it names no release of RabbitMQ.

    Raises:
        BrokerUnavailable: no node answers.
        BrokerError: all refuse the login.
    """
    with wrap_errors("read its version"), connect(url, "doctor", quick=True) as connection:
        properties = connection._impl.server_properties  # a BlockingConnection does not offer them
    version_match = re.search(r"(\d+)\.(\d+)\.(\d+)", str(properties.get("version")))
    if version_match is None or "RabbitMQ" not in str(properties.get("product")):
        return None
    return int(version_match[1]), int(version_match[2]), int(version_match[3])


def is_safe_for_tenants(version: Version) -> bool:
    """Return whether this release has the fix for topic permissions, which separate tenants."""
    series = version[:2]
    return series >= min(_FIRST_FIXED_PATCH) and version[2] >= _FIRST_FIXED_PATCH.get(series, 0)


def find_tenant_warning(url: str) -> str | None:
    """Return a warning if the node that answers cannot keep tenants apart; None if none answers."""
    try:
        return describe_tenant_risk(read_version(url))
    except TinymlaasError:
        return None


def describe_tenant_risk(version: Version | None) -> str | None:
    """Return why a RabbitMQ of this `version` cannot serve several tenants, or None if it can."""
    if version is None or is_safe_for_tenants(version):
        return None
    return (
        f"RabbitMQ {'.'.join(map(str, version))} is too old for several tenants: it lacks "
        "security fixes for the permissions that keep tenants apart. Upgrade it to 4.2.6 or later"
    )
