"""Mistakes between objects: selectors, networks, operators."""

from tests.support.deploy.planting import (
    SCHEDULER,
    WORKER,
    drop_policy,
    find,
    metadata,
    pod,
    renamed,
)

# What is changed in which overlay; at which object and field it is told; words of the reason.
OTHERS = {
    "a selector that selects nothing": (
        "production",
        lambda o: find(o, "PodMonitor/workers")["spec"]["selector"]["matchLabels"].update(
            {"app.kubernetes.io/component": "wroker"}
        ),
        "PodMonitor/workers",
        "spec.selector",
        "matches no pod of this overlay",
    ),
    "a Service of nobody": (
        "dev",
        lambda o: find(o, "Service/scheduler")["spec"].update(selector={"app": "scheduler"}),
        "Service/scheduler",
        "spec.selector",
        "matches no pod of this overlay",
    ),
    "a budget that selects nothing": (
        "production",
        lambda o: find(o, "PodDisruptionBudget/scheduler")["spec"].pop("selector"),
        SCHEDULER,
        "(whole)",
        "no PodDisruptionBudget",
    ),
    "a Service of a port that is not there": (
        "dev",
        lambda o: find(o, "Service/scheduler")["spec"]["ports"][0].update(targetPort="web"),
        "Service/scheduler",
        "spec.ports",
        "its pods have no port web",
    ),
    "a spread that spreads others": (
        "production",
        lambda o: pod(find(o, WORKER))["topologySpreadConstraints"][0].update(
            labelSelector={"matchLabels": {"app": "x"}}
        ),
        WORKER,
        "topologySpreadConstraints[0].labelSelector",
        "its selector does not match the pod itself, so it has no effect",
    ),
    "a way from workers to everywhere": (
        "production",
        lambda o: find(o, "NetworkPolicy/to-s3")["spec"]["egress"][0].pop("to"),
        "NetworkPolicy/to-s3",
        "spec.egress",
        "allows every destination: name those that are needed",
    ),
    "a scaler that nobody answers": (
        "production",
        lambda o: drop_policy(o, "rabbitmq-from-keda"),
        "ScaledObject",
        "(whole)",
        "no NetworkPolicy lets KEDA reach RabbitMQ (port 15672)",
    ),
    "a secret among the manifests": (
        "dev",
        lambda o: o.objects.append(
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "x"}, "stringData": {}}
        ),
        "Secret/x",
        "(whole)",
        "is readable in the manifests: create it with python -m deploy.secrets",
    ),
    "an object outside of the namespace": (
        "production",
        lambda o: find(o, "PodMonitor/workers")["metadata"].pop("namespace"),
        "PodMonitor/workers",
        "metadata.namespace",
        "is None, not tinymlaas",
    ),
    "a scaler without an address": (
        "production",
        lambda o: find(o, "TriggerAuthentication/rabbitmq")["spec"].pop("secretTargetRef"),
        "TriggerAuthentication/rabbitmq",
        "spec.secretTargetRef",
        "has no host: KEDA needs the address and password of RabbitMQ",
    ),
    "nothing denied": (
        "dev",
        lambda o: drop_policy(o, "default-deny"),
        "NetworkPolicy",
        "(whole)",
        "none of them denies everything to all pods, in both directions",
    ),
    "no way to the broker": (
        "dev",
        lambda o: drop_policy(o, "to-rabbitmq"),
        WORKER,
        "(whole)",
        "lets it reach RabbitMQ",
    ),
    "a broker that lets nobody in": (
        "dev",
        lambda o: drop_policy(o, "rabbitmq"),
        SCHEDULER,
        "(whole)",
        "lets it reach RabbitMQ",
    ),
    "no way to S3 outside": (
        "production",
        lambda o: drop_policy(o, "to-s3"),
        WORKER,
        "(whole)",
        "lets it reach S3 (port 443)",
    ),
    "no way to the collector": (
        "production",
        lambda o: drop_policy(o, "to-collector"),
        WORKER,
        "(whole)",
        "the collector (port 4318)",
    ),
    "no names": (
        "dev",
        lambda o: drop_policy(o, "names"),
        WORKER,
        "(whole)",
        "no NetworkPolicy lets it reach DNS (port 53)",
    ),
    "nobody may scrape": (
        "production",
        lambda o: drop_policy(o, "scrapes"),
        "PodMonitor/workers",
        "spec.selector",
        "no NetworkPolicy lets Prometheus reach its pods",
    ),
    "an open door": (
        "dev",
        lambda o: find(o, "NetworkPolicy/scrapes")["spec"]["ingress"][0].pop("from"),
        "NetworkPolicy/scrapes",
        "spec.ingress",
        "allows every source: name those needed",
    ),
    "somebody may talk to workers": (
        "dev",
        lambda o: find(o, "NetworkPolicy/scrapes")["spec"]["ingress"][0]["from"].append(
            {"namespaceSelector": {"matchLabels": {"team": "ml"}}}
        ),
        "NetworkPolicy/scrapes",
        "spec.ingress",
        "lets more than Prometheus connect to Deployment/worker-cmsis-nn",
    ),
    "a way out of the closed cluster": (
        "air-gapped",
        lambda o: find(o, "NetworkPolicy/to-seaweedfs")["spec"]["egress"][0]["to"].append(
            {"ipBlock": {"cidr": "0.0.0.0/0"}}
        ),
        "NetworkPolicy/to-seaweedfs",
        "spec.egress",
        "leads out of the cluster",
    ),
    "a misspelt field of KEDA": (
        "production",
        lambda o: renamed(
            find(o, "ScaledObject/worker-tvm")["spec"], "cooldownPeriod", "coolDownPeriod"
        ),
        "ScaledObject/worker-tvm",
        "spec",
        "'coolDownPeriod' was unexpected",
    ),
    "a misspelt setting of the scaler": (
        "production",
        lambda o: renamed(metadata(o), "excludeUnacknowledged", "excludeUnacked"),
        "ScaledObject/worker-tvm",
        "spec.triggers.metadata",
        "excludeUnacked is not one of the scalers' settings:",
    ),
    "a scaler of a queue that is not there": (
        "production",
        lambda o: metadata(o).update(queueName="pool.tmv"),
        "ScaledObject/worker-tvm",
        "spec.triggers.metadata.queueName",
        "declares no queue pool.tmv",
    ),
    "a scaler that never adds a worker": (
        "production",
        lambda o: metadata(o).update(value="1"),
        "ScaledObject/worker-tvm",
        "spec.triggers.metadata.value",
        "must be between 0 and 1: a queue is never longer than the number of",
    ),
    "a pool that ends before it is known": (
        "production",
        lambda o: find(o, "ScaledObject/worker-tvm")["spec"].pop("initialCooldownPeriod"),
        "ScaledObject/worker-tvm",
        "spec.initialCooldownPeriod",
        "is missing: a pool would scale to zero before its worker has described",
    ),
    "a budget that keeps a node from being drained": (
        "production",
        lambda o: find(o, "PodDisruptionBudget/worker-tvm")["spec"].pop(
            "unhealthyPodEvictionPolicy"
        ),
        "PodDisruptionBudget/worker-tvm",
        "spec.unhealthyPodEvictionPolicy",
        "must be AlwaysAllow: without RabbitMQ no pod is ready, and no node",
    ),
    "a cluster that may lose its majority": (
        "production",
        lambda o: o.objects.remove(find(o, "PodDisruptionBudget/rabbitmq")),
        "RabbitmqCluster/rabbitmq",
        "(whole)",
        "no PodDisruptionBudget matches its pods: losing two at once stops it",
    ),
    "a scaled Deployment with a number": (
        "production",
        lambda o: find(o, WORKER)["spec"].update(replicas=3),
        "ScaledObject/worker-tvm",
        "spec.scaleTargetRef",
        "every apply would undo the scaling",
    ),
    "a misspelt field of a rule": (
        "production",
        lambda o: renamed(
            next(o.of("PrometheusRule"))["spec"]["groups"][0]["rules"][0], "expr", "exrp"
        ),
        "PrometheusRule/",
        "spec.groups[0].rules[0]",
        "exrp",
    ),
    "a misspelt field of RabbitMQ's operator": (
        "production",
        lambda o: renamed(
            find(o, "RabbitmqCluster/rabbitmq")["spec"]["rabbitmq"], "additionalConfig", "config"
        ),
        "RabbitmqCluster/rabbitmq",
        "spec.rabbitmq",
        "'config' was unexpected",
    ),
    "rights of a user that is not there": (
        "production",
        lambda o: find(o, "Permission/worker-tvm")["spec"].update(userReference={"name": "tvm"}),
        "Permission/worker-tvm",
        "spec.userReference",
        "there is no User tvm",
    ),
    "a kind that Kubernetes does not have": (
        "dev",
        lambda o: find(o, "PriorityClass/tinymlaas-worker").update(
            apiVersion="scheduling.k8s.io/v1beta1"
        ),
        "PriorityClass/tinymlaas-worker",
        "apiVersion",
        "has no scheduling.k8s.io/v1beta1 PriorityClass",
    ),
    "two of one name": (
        "dev",
        lambda o: o.objects.append(find(o, "Service/scheduler")),
        "Service/scheduler",
        "metadata.name",
        "exists 2 times",
    ),
}
