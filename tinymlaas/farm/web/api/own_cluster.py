"""Turns a rule for the issuer ``kubernetes`` into one for the cluster that the scheduler runs in.

A cluster's issuer is often a name that cannot be reached, and its API server shows the signing keys
only to callers with a token. By default every ServiceAccount may read them, so the scheduler asks
with its own token, which also tells the issuer's name.
https://kubernetes.io/docs/tasks/configure-pod-container/configure-service-account/
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import jwt

from tinymlaas.contract.errors import UsageError
from tinymlaas.farm.web.api.access_file import OWN_CLUSTER, OidcRule

MOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


def resolve_kubernetes_rule(rule: OidcRule, environment: Mapping[str, str]) -> OidcRule:
    """Return `rule` with the cluster's issuer, and with what is needed to fetch its keys.

    Raises:
        UsageError: the scheduler has no ServiceAccount token, or is not in a pod.
    """
    token_file = rule.token_file or MOUNT / "token"
    needs = f'the rule for the issuer "{OWN_CLUSTER}" needs'
    try:
        token = token_file.read_bytes().strip()
        issuer = jwt.decode(token, options={"verify_signature": False})["iss"]
    except (OSError, jwt.PyJWTError, KeyError) as error:
        reason = getattr(error, "strerror", None) or "it is no ServiceAccount token"
        raise UsageError(
            f"{needs} the scheduler's own token in {token_file} ({reason}): switch on the chart's "
            "component service-accounts"
        ) from None
    if rule.jwks_uri is not None and rule.token_file is None:
        # A public address, as on EKS and GKE: it must not get the scheduler's token.
        return rule.model_copy(update={"issuer": issuer})
    keys = rule.jwks_uri
    if keys is None and rule.jwks_file is None:
        host = environment.get("KUBERNETES_SERVICE_HOST")
        if not host:
            raise UsageError(
                f"{needs} jwks_uri when the scheduler is not in a pod. Set it in the access file"
            )
        host = f"[{host}]" if ":" in host else host
        keys = f"https://{host}:{environment.get('KUBERNETES_SERVICE_PORT', '443')}/openid/v1/jwks"
    ca_file = rule.ca_file or token_file.with_name("ca.crt")
    cluster_fields = {
        "issuer": issuer,
        "jwks_uri": keys,
        "token_file": token_file,
        "ca_file": ca_file,
    }
    return rule.model_copy(update=cluster_fields)
