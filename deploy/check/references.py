"""Checks references between objects: by name, key, label or port."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

from deploy.check.model import Finding, Object, Overlay, Pod, name_of, selects, title
from deploy.check.settings import TOKENS, environment_of, module, option
from deploy.secrets import POOLS, keys_made
from tinymlaas.broker.topology import Names, topology
from tinymlaas.contract.job.pool_messages import PREPARE_POOL
from tinymlaas.farm.environment import POOLS_VARIABLE, REMOVED_VARIABLE
from tinymlaas.farm.roles import SCHEDULER, tenant_role, worker_role
from tinymlaas.farm.web.api.tokens import READDED_VARIABLE
from tinymlaas.system.settings import PREFIX_VARIABLE, TENANT_VARIABLE

_PROXY = "outbound-proxy"  # a Secret that all roles share
# Created by hand for a cluster (docs/farm/kubernetes-install.md), besides what `deploy.secrets`
# creates.
BY_HAND = {("Secret", name) for name in ("registry", "status-page-tls", "farm-tls", _PROXY)}
OF_THE_CLUSTER = {
    "Namespace",
    "PriorityClass",
    "RuntimeClass",
    "SeccompProfile",
    "SecurityContextConstraints",
}
_REQUIRED_POOLS = {"native", PREPARE_POOL}
_AMQPS = 5671
_BROKER_MONITOR = "PodMonitor/tinymlaas-rabbitmq"
_STORE_MONITOR = "PodMonitor/tinymlaas-seaweedfs"
_OPERATORS_METRICS_PORT = "prometheus"
_TENANT = "tinymlaas.dev/tenant"
_KEY = "signing-key-"
_EVICTION = "unhealthyPodEvictionPolicy"
_PRIORITIES = {"system-cluster-critical", "system-node-critical"}
_SCALER_KEYS = {"protocol", "mode", "value", "queueName", "excludeUnacknowledged", "vhostName"}

_Reference = tuple[str, str, str, str | None]
"""The field with the reference, the kind and name of its target, and the key in the target."""


def check(overlay: Overlay) -> Iterator[Finding]:
    """Yield every reference to something that does not exist."""
    for thing, times in Counter(map(title, overlay.objects)).items():
        if times > 1:
            yield overlay.finding(thing, "metadata.name", f"exists {times} times")
    yield from _namespaces(overlay)
    for secret in overlay.of("Secret"):
        why = "is readable in the manifests: create it with python -m deploy.secrets"
        yield overlay.finding(secret, "(whole)", why)
    for pod in overlay.pods:
        yield from _sources(overlay, pod)
        yield from _mounts(overlay, pod)
        yield from _placing(overlay, pod)
        yield from _roles(overlay, pod)
    yield from _selectors(overlay)
    yield from _services(overlay)
    yield from _routes(overlay)
    yield from _scrapes(overlay)
    yield from _scaled(overlay)
    yield from _users(overlay)
    yield from _pools(overlay)


def _namespaces(overlay: Overlay) -> Iterator[Finding]:
    """Check that every object is in the overlay's namespace, not in kubectl's current one."""
    own = {name_of(each) for each in overlay.of("Namespace")}
    for thing in overlay.objects:
        named = str(thing["metadata"].get("namespace"))
        if thing["kind"] not in OF_THE_CLUSTER and named not in own:
            why = f"is {named}, not {', '.join(own)}: give the overlay `namespace:`"
            yield overlay.finding(thing, "metadata.namespace", why)


def missing(overlay: Overlay, kind: str, name: str, key: str | None) -> str | None:
    """Return the error in a reference to a ConfigMap or Secret, or to its key, if there is one."""
    thing = overlay.get(kind, name)
    if thing is not None:
        keys = {*(thing.get("data") or {}), *(thing.get("stringData") or {})}
    elif (kind, name) in _made(overlay):
        keys = _made(overlay)[kind, name]
    elif (kind, name) in BY_HAND:
        return None
    else:
        return f"there is no {kind} {name}, and python -m deploy.secrets makes none"
    return f"{kind} {name} has no key {key}" if key is not None and key not in keys else None


def _made(overlay: Overlay) -> Mapping[tuple[str, str], set[str]]:
    """Return what `deploy.secrets` creates for the pools of this overlay."""

    def made() -> dict[tuple[str, str], set[str]]:
        pools, tenants = (
            {pod.labels[label] for pod in overlay.pods if label in pod.labels}
            for label in ("tinymlaas.dev/pool", _TENANT)
        )
        return keys_made({*POOLS, *pools}, tenants)

    return overlay.once("made", made)


def _sources(overlay: Overlay, pod: Pod) -> Iterator[Finding]:
    """Check the ConfigMaps and Secrets that a pod's variables and volumes refer to."""
    wanted = [each for path, container in pod.containers() for each in _read(path, container)]
    for volume in pod.spec.get("volumes") or ():
        field = f"volumes[{volume.get('name')}]"
        if to := volume.get("configMap"):
            wanted += _items(field, "ConfigMap", to.get("name", "?"), to)
        if to := volume.get("secret"):
            wanted += _items(field, "Secret", to.get("secretName", "?"), to)
    for each in pod.spec.get("imagePullSecrets") or ():
        wanted.append(("imagePullSecrets", "Secret", each.get("name", "?"), None))
    for where, kind, name, key in wanted:
        if why := missing(overlay, kind, name, key):
            yield overlay.finding(pod, where, why)


def _read(path: str, container: Mapping[str, Any]) -> Iterator[_Reference]:
    for each in container.get("env") or ():
        source = each.get("valueFrom") or {}
        for kind, field in (("ConfigMap", "configMapKeyRef"), ("Secret", "secretKeyRef")):
            if to := source.get(field):
                yield f"{path}.env[{each['name']}]", kind, to.get("name", "?"), to.get("key")
    for each in container.get("envFrom") or ():
        for kind, field in (("ConfigMap", "configMapRef"), ("Secret", "secretRef")):
            if to := each.get(field):
                yield f"{path}.envFrom", kind, to.get("name", "?"), None


def _items(field: str, kind: str, name: str, source: Mapping[str, Any]) -> Iterator[_Reference]:
    yield field, kind, name, None
    for item in source.get("items") or ():
        yield field, kind, name, item.get("key")


def _mounts(overlay: Overlay, pod: Pod) -> Iterator[Finding]:
    volumes = {each.get("name"): each for each in pod.spec.get("volumes") or ()}
    owner = overlay.get(pod.kind, pod.name) or {}
    claimed = {name_of(c) for c in owner.get("spec", {}).get("volumeClaimTemplates") or ()}
    used = set()
    for path, container in pod.containers():
        for mount in container.get("volumeMounts") or ():
            name = mount.get("name")
            used.add(name)
            if name not in {*volumes, *claimed}:
                yield overlay.finding(
                    pod, f"{path}.volumeMounts[{name}]", "there is no such volume"
                )
            config = (volumes.get(name) or {}).get("configMap") or {}
            if (
                "subPath" in mount
                and config
                and (
                    why := missing(overlay, "ConfigMap", config.get("name", "?"), mount["subPath"])
                )
            ):
                yield overlay.finding(pod, f"{path}.volumeMounts[{name}]", why)
    for name in sorted(set(volumes) - used, key=str):
        yield overlay.finding(pod, f"volumes[{name}]", "no container mounts it")


def _placing(overlay: Overlay, pod: Pod) -> Iterator[Finding]:
    priority = pod.spec.get("priorityClassName")
    if priority is None or (
        overlay.get("PriorityClass", priority) is None and priority not in _PRIORITIES
    ):
        yield overlay.finding(pod, "priorityClassName", f"there is no PriorityClass {priority}")
    if pod.kind == "Deployment" and not pod.spec.get("topologySpreadConstraints"):
        why = "is missing: all pods could run on one node"
        yield overlay.finding(pod, "topologySpreadConstraints", why)
    for number, each in enumerate(pod.spec.get("topologySpreadConstraints") or ()):
        if not selects(each.get("labelSelector"), pod.labels):
            why = "its selector does not match the pod itself, so it has no effect"
            yield overlay.finding(pod, f"topologySpreadConstraints[{number}].labelSelector", why)
    budgets = [
        each
        for each in overlay.of("PodDisruptionBudget")
        if selects((each.get("spec") or {}).get("selector"), pod.labels)
    ]
    several = (pod.replicas or 1) > 1 or overlay.get("ScaledObject", pod.name)
    # Of a tenant's device servers only one is ever ready, so a budget would block its node.
    if pod.kind == "Deployment" and several and not budgets and _TENANT not in pod.labels:
        yield overlay.finding(pod, "(whole)", "no PodDisruptionBudget matches its pods")
    for each in budgets:
        if pod.kind == "Deployment" and each["spec"].get(_EVICTION) != "AlwaysAllow":
            why = "must be AlwaysAllow: without RabbitMQ no pod is ready, and no node could drain"
            yield overlay.finding(each, f"spec.{_EVICTION}", why)


def _roles(overlay: Overlay, pod: Pod) -> Iterator[Finding]:
    """Check that a process has the credentials of its own role only."""
    for path, container in pod.main():
        program = module(container)
        if program not in {"scheduler", "workers", "devices"}:
            continue
        pool = option(container, "--pool") or "?"
        tenant = environment_of(overlay, container).plain.get(TENANT_VARIABLE, "default")
        role = {"scheduler": SCHEDULER, "workers": worker_role(pool)}.get(program)
        role = role or tenant_role(tenant)
        for variable, (name, _) in environment_of(overlay, container).secret.items():
            is_token = role == SCHEDULER and variable in (
                *TOKENS,
                REMOVED_VARIABLE,
                READDED_VARIABLE,
            )
            if name not in (role, _PROXY) and not is_token:
                why = f"{variable} belongs to the role {name}, not to {role}"
                yield overlay.finding(pod, f"{path}.env[{variable}]", why)
        for volume in pod.spec.get("volumes") or ():
            key = (volume.get("secret") or {}).get("secretName", "")
            if key.startswith(_KEY) and key != f"{_KEY}{pool}":
                why = f"{key} is the key of another pool: it would sign as that pool"
                yield overlay.finding(pod, f"volumes[{volume['name']}]", why)


def _selectors(overlay: Overlay) -> Iterator[Finding]:
    """Check that every selector matches some pods, and a Deployment's only its own."""
    labels = [pod.labels for pod in overlay.pods] + list(overlay.foreign_pods)
    for thing in overlay.of("Deployment", "StatefulSet", "DaemonSet"):
        spec = thing.get("spec") or {}
        own = ((spec.get("template") or {}).get("metadata") or {}).get("labels") or {}
        if not selects(spec.get("selector"), own):
            why = "does not match its own pods"
            yield overlay.finding(thing, "spec.selector", why)
        others = [p for p in overlay.pods if p.owner != title(thing)]
        if any(selects(spec.get("selector"), p.labels) for p in others):
            yield overlay.finding(thing, "spec.selector", "matches pods of another owner as well")
    fields = {"PodDisruptionBudget": "selector", "PodMonitor": "selector"}
    for thing in overlay.of(*fields, "NetworkPolicy", "Service"):
        if _monitors_absent_server(overlay, thing):
            continue
        field = fields.get(thing["kind"], "podSelector")
        selector = (thing.get("spec") or {}).get(field)
        if thing["kind"] == "Service":
            field = "selector"
            selector = {"matchLabels": (thing.get("spec") or {}).get("selector") or {"?": "?"}}
        if not any(selects(selector, each) for each in labels):
            yield overlay.finding(thing, f"spec.{field}", "matches no pod of this overlay")


def _monitors_absent_server(overlay: Overlay, thing: Object) -> bool:
    """Return whether `thing` is the PodMonitor of a server that runs outside the cluster."""
    if title(thing) == _STORE_MONITOR:
        return overlay.get("StatefulSet", "seaweedfs") is None
    return title(thing) == _BROKER_MONITOR and not _has_broker(overlay)


def _ports(overlay: Overlay, selector: Mapping[str, Any]) -> set[str | int]:
    """Return names and numbers of the ports of all pods that `selector` matches."""
    return {
        value
        for pod in overlay.pods
        if selects(selector, pod.labels)
        for _, container in pod.main()
        for port in container.get("ports") or ()
        for value in (port.get("name"), port.get("containerPort"))
        if value is not None
    }


def _services(overlay: Overlay) -> Iterator[Finding]:
    for thing in overlay.of("Service"):
        spec = thing.get("spec") or {}
        there = _ports(overlay, {"matchLabels": spec.get("selector") or {"?": "?"}})
        if any("tls" in each["spec"] for each in overlay.of("RabbitmqCluster")):
            there.add(_AMQPS)
        for port in spec.get("ports") or ():
            target = port.get("targetPort", port.get("port"))
            if target not in there:
                yield overlay.finding(thing, "spec.ports", f"its pods have no port {target}")
    for thing in overlay.of("Ingress"):
        for rule in (thing.get("spec") or {}).get("rules") or ():
            for path in (rule.get("http") or {}).get("paths") or ():
                backend = (path.get("backend") or {}).get("service") or {}
                service = overlay.get("Service", backend.get("name", "?")) or {}
                ports = (service.get("spec") or {}).get("ports") or ()
                port = backend.get("port") or {}
                if not any(
                    port.get("name") == each.get("name") or port.get("number") == each.get("port")
                    for each in ports
                ):
                    why = f"{path.get('path')} leads to {backend}, which does not exist"
                    yield overlay.finding(thing, "spec.rules", why)
        for each in (thing.get("spec") or {}).get("tls") or ():
            lost = missing(overlay, "Secret", each.get("secretName", "?"), None)
            if lost:
                yield overlay.finding(thing, "spec.tls", lost)


def _routes(overlay: Overlay) -> Iterator[Finding]:
    there = {
        (name_of(each), port.get("port"))
        for each in overlay.of("Service")
        for port in (each.get("spec") or {}).get("ports") or ()
    }
    for route in overlay.of("HTTPRoute"):
        for rule in route["spec"]["rules"]:
            for to in rule.get("backendRefs") or ():
                if (to["name"], to["port"]) not in there:
                    why = f"there is no Service {to['name']} with the port {to['port']}"
                    yield overlay.finding(route, "spec.rules", why)


def _has_broker(overlay: Overlay) -> bool:
    return bool(overlay.foreign_pods or overlay.get("StatefulSet", "rabbitmq"))


def _scrapes(overlay: Overlay) -> Iterator[Finding]:
    for thing in overlay.of("PodMonitor"):
        if _monitors_absent_server(overlay, thing):
            continue
        spec = thing.get("spec") or {}
        there = _ports(overlay, spec.get("selector") or {})
        endpoints = spec.get("podMetricsEndpoints") or ()
        if title(thing) == _BROKER_MONITOR:  # it has endpoints for both kinds of broker
            if overlay.foreign_pods:
                there.add(_OPERATORS_METRICS_PORT)
            if any(each.get("port") in there for each in endpoints):
                continue
        for each in endpoints:
            if each.get("port") not in there:
                why = f"none of its pods has a port called {each.get('port')}"
                yield overlay.finding(thing, "spec.podMetricsEndpoints", why)


def _scaled(overlay: Overlay) -> Iterator[Finding]:
    """Check that an autoscaler watches a queue of the farm, and scales an existing Deployment."""
    plain = _of_the_scheduler(overlay)
    names = Names(plain.get(PREFIX_VARIABLE, ""))
    queues = {each.name for each in topology(_expected(plain), names).queues}
    for thing in overlay.of("ScaledObject"):
        spec = thing.get("spec") or {}
        target = (spec.get("scaleTargetRef") or {}).get("name", "?")
        if overlay.get("Deployment", target) is None:
            yield overlay.finding(thing, "spec.scaleTargetRef", f"there is no Deployment {target}")
        for trigger in spec.get("triggers") or ():
            yield from _trigger(overlay, thing, trigger, queues)
        if target != worker_role(PREPARE_POOL) and not spec.get("initialCooldownPeriod"):
            why = "is missing: a pool would scale to zero before its worker has described itself"
            yield overlay.finding(thing, "spec.initialCooldownPeriod", why)
        replicas = (overlay.get("Deployment", target) or {}).get("spec", {}).get("replicas")
        if replicas is not None:
            why = f"Deployment {target} has replicas too: every apply would undo the scaling"
            yield overlay.finding(thing, "spec.scaleTargetRef", why)
    for thing in overlay.of("TriggerAuthentication"):
        references = (thing.get("spec") or {}).get("secretTargetRef") or ()
        if not any(each.get("parameter") == "host" for each in references):
            why = "has no host: KEDA needs the address and password of RabbitMQ"
            yield overlay.finding(thing, "spec.secretTargetRef", why)
        for each in references:
            lost = missing(overlay, "Secret", each.get("name", "?"), each.get("key"))
            if lost:
                yield overlay.finding(thing, "spec.secretTargetRef", lost)


def _pools(overlay: Overlay) -> Iterator[Finding]:
    """Check that the scheduler's pools are those that have workers."""
    expected = set(_expected(_of_the_scheduler(overlay)))
    there = {
        option(container, "--pool"): pod
        for pod in overlay.pods
        for _, container in pod.main()
        if module(container) == "workers"
    }
    for name, pod in there.items():
        if name not in expected:
            why = f"the scheduler's {POOLS_VARIABLE} does not name {name}: it has no queue"
            yield overlay.finding(pod, "containers[worker].args", why)
    for name in sorted(_REQUIRED_POOLS - expected - set(there)):
        why = f"every farm needs the pool {name}, but no Deployment runs its workers"
        yield overlay.finding(f"Deployment/{SCHEDULER}", "containers[scheduler].env", why)
    for name in sorted(expected - set(there)):
        why = f"{POOLS_VARIABLE} names {name}, but no Deployment runs its workers"
        yield overlay.finding(f"Deployment/{SCHEDULER}", "containers[scheduler].env", why)


def _of_the_scheduler(overlay: Overlay) -> Mapping[str, str]:
    for pod in overlay.pods:
        for _, container in pod.main():
            if module(container) == "scheduler":
                return environment_of(overlay, container).plain
    return {}


def _expected(plain: Mapping[str, str]) -> list[str]:
    return [each.strip() for each in plain.get(POOLS_VARIABLE, "").split(",") if each.strip()]


def _trigger(
    overlay: Overlay, thing: Object, trigger: Mapping[str, Any], queues: set[str]
) -> Iterator[Finding]:
    metadata = trigger.get("metadata") or {}
    if trigger.get("type") == "metrics-api":
        yield from _backlog(overlay, thing, metadata)
        return
    name = (trigger.get("authenticationRef") or {}).get("name", "?")
    if overlay.get("TriggerAuthentication", name) is None:
        why = f"there is no TriggerAuthentication {name}"
        yield overlay.finding(thing, "spec.triggers.authenticationRef", why)
    if trigger.get("type") != "rabbitmq":
        return
    for key in sorted(set(metadata) - _SCALER_KEYS):
        why = f"{key} is not one of the scalers' settings: {', '.join(sorted(_SCALER_KEYS))}"
        yield overlay.finding(thing, "spec.triggers.metadata", why)
    if metadata.get("queueName") not in queues:
        why = f"the farm declares no queue {metadata.get('queueName')}"
        yield overlay.finding(thing, "spec.triggers.metadata.queueName", why)
    wanted = {"protocol": "http", "mode": "QueueLength", "excludeUnacknowledged": "false"}
    for key, value in wanted.items():
        if metadata.get(key) != value:
            why = f"must be {value}, or running tasks do not count"
            yield overlay.finding(thing, f"spec.triggers.metadata.{key}", why)
    if not 0 < _number(metadata.get("value")) < 1:
        why = "must be between 0 and 1: a queue is never longer than the number of workers"
        yield overlay.finding(thing, "spec.triggers.metadata.value", why)


def _backlog(overlay: Overlay, thing: Object, metadata: Mapping[str, str]) -> Iterator[Finding]:
    """Check that KEDA asks this farm's schedulers about the pool that it scales."""
    target = (thing["spec"].get("scaleTargetRef") or {}).get("name", "?")
    wanted = {
        "url": f"http://{SCHEDULER}.{thing['metadata'].get('namespace')}.svc:9100/backlog",
        "valueLocation": f"pools.{target.removeprefix(worker_role(''))}",
    }
    for key, value in wanted.items():
        if metadata.get(key) != value:
            yield overlay.finding(thing, f"spec.triggers.metadata.{key}", f"must be {value}")


def _number(text: Any) -> float:
    try:
        return float(text)
    except (TypeError, ValueError):
        return 0.0


def _users(overlay: Overlay) -> Iterator[Finding]:
    """Check that users and permissions refer to a cluster, a user and credentials."""
    clusters = {name_of(each) for each in overlay.of("RabbitmqCluster")}
    budgets = [each.get("spec") or {} for each in overlay.of("PodDisruptionBudget")]
    for labels in overlay.foreign_pods:
        if not any(selects(each.get("selector"), labels) for each in budgets):
            why = "no PodDisruptionBudget matches its pods: losing two at once stops it"
            named = f"RabbitmqCluster/{labels['app.kubernetes.io/name']}"
            yield overlay.finding(named, "(whole)", why)
    for thing in overlay.of("User", "Permission", "TopicPermission"):
        spec = thing.get("spec") or {}
        cluster = (spec.get("rabbitmqClusterReference") or {}).get("name")
        if cluster not in clusters:
            why = f"there is no RabbitmqCluster {cluster}"
            yield overlay.finding(thing, "spec.rabbitmqClusterReference", why)
        secret = str((spec.get("importCredentialsSecret") or {}).get("name"))
        if thing["kind"] == "User":
            for key in ("username", "password"):
                if lost := missing(overlay, "Secret", secret, key):
                    yield overlay.finding(thing, "spec.importCredentialsSecret", lost)
        user = (spec.get("userReference") or {}).get("name")
        if thing["kind"] != "User" and overlay.get("User", str(user)) is None:
            yield overlay.finding(thing, "spec.userReference", f"there is no User {user}")
