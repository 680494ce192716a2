"""Helm renders the same farm as kustomize, and each value does what values.yaml says."""

import re
import shutil
import tomllib
from functools import partial

import pytest
import yaml

from deploy.chart_data import CHART, read_yaml, unhashed
from deploy.check import images, render
from deploy.check.__main__ import check
from deploy.check.model import Overlay, selects, title
from deploy.check.settings import environment_of
from tests.integration.deploy.kubernetes.programs import output, program, run
from tests.support.deploy.planting import SCHEDULER, WORKER, container, find, pod, variable

pytestmark = pytest.mark.slow

HELM_LABELS = {
    *("app.kubernetes.io/instance", "app.kubernetes.io/managed-by"),
    *("app.kubernetes.io/version", "helm.sh/chart"),
}
FOLDERS = {each.name: each for each in render.overlays()}
VALUES = {path.stem: path.read_text() for path in sorted((CHART / "examples").iterdir())}
VALUES["outside"] = VALUES["dev"] + (
    "components: {rabbitmq-tls: true, seaweedfs-tls: true, ipv6: true, openshift: true}"
)
VALUES["company"] = """
components: {rabbitmq: false, rabbitmq-operator: true, seaweedfs: false, external-s3: true,
             ingress: true, gateway: true, outbound-proxy: true}
host: tinymlaas.example.com
pathPrefix: /tinymlaas/
ingress: {className: nginx}
gateway: {parentRefs: [{name: gateway, namespace: gateway, sectionName: https}]}
outboundProxy: {url: "http://proxy.example.com:3128"}
network: {proxy: {cidrs: [10.0.0.0/8]}}
"""


def rendered(chart, values: str, namespace: str = "tinymlaas", closed: bool = False) -> Overlay:
    template = ("template", "farm", chart, "-n", namespace, "--skip-tests")
    text = output("helm", *template, "-f", "-", given=values)
    objects = list(filter(None, yaml.load_all(text, yaml.CSafeLoader)))
    return Overlay("chart", render.completed(objects), closed=closed)


def plain(value, field=""):
    """Without what may differ: images, checksums, Helm's labels, comments, and mere orders."""
    if field == "policy.toml":
        return tomllib.loads(value)
    if isinstance(value, list):
        found = [plain(each) for each in value]
        unordered = {"env", "volumes", "volumeMounts", "ports", "topologySpreadConstraints"}
        return sorted(found, key=str) if field in unordered else found
    if not isinstance(value, dict):
        return value
    own = ("checksum/", "checkov.io/", "app.kubernetes.io/part-of")
    if field == "labels":
        value = {k: v for k, v in value.items() if k not in HELM_LABELS and v != "tinymlaas"}
    kept = {k: plain(v, k) for k, v in sorted(value.items()) if not k.startswith(own)}
    if kept.get("kind") in ("SeccompProfile", "SecurityContextConstraints"):
        kept["metadata"].pop("namespace", None)  # kustomize does not know that they have none
    for subject in kept.get("subjects", ()):
        subject.setdefault("namespace", kept["metadata"]["namespace"])  # as RBAC reads it
    empty = [name for name in ("annotations", "labels") if not kept.get(name)]
    return {k: v for k, v in kept.items() if k not in ("image", "imagePullPolicy", *empty)}


def by_title(objects) -> dict:
    return {title(each): plain(each) for each in objects}


@pytest.mark.parametrize("name", VALUES)
def test_chart_with_overlay_settings_renders_the_same_as_the_overlay(chart, name):
    overlay = render.render(FOLDERS[name])
    made = rendered(chart, VALUES[name], closed=overlay.closed)
    assert [each.line() for each in check(made)] == []
    ours, theirs = by_title(made.objects), by_title(unhashed(overlay.objects))
    if name in ("dev", "outside"):  # the overlay deletes the budgets, the chart lets them allow all
        assert ours["PodDisruptionBudget/scheduler"]["spec"]["minAvailable"] == 0
        ours = {k: v for k, v in ours.items() if v["kind"] != "PodDisruptionBudget" or k in theirs}
    assert sorted(ours) == sorted(theirs)
    for key, each in ours.items():
        assert yaml.safe_dump(each) == yaml.safe_dump(theirs[key]), key


def test_profiles_reach_the_nodes_as_with_the_overlay(chart):
    made = rendered(chart, "components: {node-seccomp: true, node-apparmor: true, apparmor: true}")
    ours = [each for each in made.objects if each["metadata"].get("namespace") == "kube-system"]
    assert by_title(ours) == by_title(unhashed(render.objects(FOLDERS["nodes"])))


def test_helm_values_reach_the_rendered_manifests(chart):
    values = """
    components: {rabbitmq: false, external-rabbitmq: true, seaweedfs: false, external-s3: true,
                 irsa: true, ingress: true, company-ca: true, external-secrets: true, keda: true}
    roleArnPrefix: "arn:aws:iam::1:role/x-"
    companyCa: "a: {{ b }}\\n'c\\" <ü>"
    host: farm.example.org
    proxyNamespace: traefik
    registry: mirror.example.org:5000/x/
    labels: {team: "007"}
    settings: {OTEL_EXPORTER_OTLP_TIMEOUT: 20000000}
    network: {s3: {cidrs: ["fd00:1::/64"]}, rabbitmq: {cidrs: [10.1.0.0/16]}}
    externalSecrets: {store: {kind: ClusterSecretStore}, keyPrefix: farm-}
    workers: {maxReplicas: 7, nodeSelector: {pool: builds}}
    pools: {tvm: {minReplicas: 1, resources: {limits: {memory: 8Gi}},
                  env: [{name: TINYMLAAS_JOB_MEMORY, value: 5GiB}]}}
    patches: [{target: {kind: Deployment, name: s.*}, patch: {spec: {revisionHistoryLimit: null}}}]
    """
    made = rendered(chart, values, "farm")
    assert [each.line() for each in check(made)] == []
    assert all(i.startswith("mirror.example.org:5000/x/") for _, _, i in images.named(made))
    assert all(each.labels["team"] == "007" for each in made.pods)
    account = find(made, "ServiceAccount/worker-tvm")["metadata"]
    assert account["namespace"] == "farm"
    assert (
        account["annotations"]["eks.amazonaws.com/role-arn"] == "arn:aws:iam::1:role/x-worker-tvm"
    )
    assert "AWS_ACCESS_KEY_ID" not in str(made.objects)
    assert find(made, "ConfigMap/company-ca")["data"]["ca.crt"] == "a: {{ b }}\n'c\" <ü>"
    assert find(made, "ConfigMap/farm")["data"]["OTEL_EXPORTER_OTLP_TIMEOUT"] == "20000000"
    ingress = find(made, "Ingress/status-page")["spec"]
    assert "ingressClassName" not in ingress
    assert [ingress["rules"][0]["host"]] == ingress["tls"][0]["hosts"] == ["farm.example.org"]
    assert "traefik" in str(find(made, "NetworkPolicy/status-page"))
    for name, cidr in (("s3", "fd00:1::/64"), ("rabbitmq", "10.1.0.0/16")):
        (rule,) = find(made, f"NetworkPolicy/to-{name}")["spec"]["egress"]
        assert rule["to"] == [{"ipBlock": {"cidr": cidr}}]
    secret = find(made, "ExternalSecret/scaler")["spec"]
    assert secret["dataFrom"] == [{"extract": {"key": "farm-scaler"}}]
    for name, least, memory in (("tvm", 1, "8Gi"), ("tflm", 0, "6Gi")):
        scaled = find(made, f"ScaledObject/worker-{name}")["spec"]
        assert (scaled["minReplicaCount"], scaled["maxReplicaCount"]) == (least, 7)
        worker = find(made, f"Deployment/worker-{name}")
        assert container(worker)["resources"]["limits"]["memory"] == memory
        assert {"pool", "kubernetes.io/arch"} < set(pod(worker)["nodeSelector"])
    assert variable(find(made, WORKER), "TINYMLAAS_JOB_MEMORY")["value"] == "5GiB"
    assert "revisionHistoryLimit" not in find(made, SCHEDULER)["spec"]


@pytest.mark.parametrize("pool", ["xmos", "nncase"])
def test_vendors_pool_runs_the_operators_own_image(pool, chart):
    image = f"registry.example.org/worker-{pool}@sha256:{64 * 'a'}"
    made = rendered(chart, f'pools: {{{pool}: {{image: "{image}"}}}}', "farm")
    assert [each.line() for each in check(made)] == []
    assert variable(find(made, SCHEDULER), "TINYMLAAS_POOLS")["value"].endswith(f",{pool}")
    assert image in str(find(made, f"Deployment/worker-{pool}"))


def test_pools_are_added_and_removed(chart):
    own = f"registry.example.org/tflm-plus@sha256:{64 * 'a'}"
    values = f"""
    components: {{rabbitmq: false, rabbitmq-operator: true, keda: true, openshift: true,
                 external-secrets: true}}
    pools:
      tflm: {{enabled: false}}
      ethos-u: {{}}
      gpu: {{maxReplicas: 2}}
      tflm-plus: {{image: "{own}", env: [{{name: TINYMLAAS_COMPILERS, value: /opt/plus}}]}}
    """
    made = rendered(chart, values, "farm")
    assert [each.line() for each in check(made)] == []
    pools = variable(find(made, SCHEDULER), "TINYMLAAS_POOLS")["value"].split(",")
    assert pools == ["native", "tvm", "cmsis-nn", "prepare", "ethos-u", "gpu", "tflm-plus"]
    assert not re.search(r"tflm(?!-plus)", str(made.objects))
    for pool, image in (("ethos-u", "worker-ethos-u@"), ("gpu", "worker-tvm@"), ("tflm-plus", own)):
        (found,) = (each for each in made.pods if each.name == f"worker-{pool}")
        assert [image in each["image"] for _, each in found.containers()] == [True] * 3
        assert find(made, f"ExternalSecret/signing-key-{pool}")
    assert find(made, "ScaledObject/worker-gpu")["spec"]["maxReplicaCount"] == 2
    subjects = find(made, "RoleBinding/sandbox")["subjects"]
    assert [each["name"] for each in subjects] == [f"worker-{pool}" for pool in pools]


def test_device_servers_and_the_sweep_get_what_other_pods_get(chart):
    values = """
    components: {seaweedfs: false, external-s3: true, irsa: true, company-ca: true, store-gc: true,
                 outbound: true, prometheus-operator: true}
    roleArnPrefix: "arn:aws:iam::1:role/x-"
    companyCa: pem
    apiAccess: "# tokens"
    registry: mirror.example.org
    imagePullSecrets: [{name: registry}]
    labels: {team: ml}
    network: {outbound: {cidrs: [10.2.0.0/16], port: 8443}}
    storeGc: {olderThan: 2w, schedule: "@weekly"}
    devices:
      "7": {}
      lab-tls: {replicas: 2, service: {port: 15684, loadBalancerSourceRanges: [10.0.0.0/8]}}
    """
    made = rendered(chart, values)
    assert [each.line() for each in check(made)] == []
    assert all(i.startswith("mirror.example.org/") for _, _, i in images.named(made))
    assert "AWS_ACCESS_KEY_ID" not in str(made.objects)
    pods = {each.name: each for each in made.pods}
    for name in ("devices-7", "devices-lab-tls", "store-gc"):
        spec = pods[name].spec
        account = find(made, f"ServiceAccount/{spec['serviceAccountName']}")["metadata"]
        assert account["annotations"]["eks.amazonaws.com/role-arn"].endswith(account["name"])
        assert "TINYMLAAS_CA_FILE" in str(spec)
        assert (spec["imagePullSecrets"], pods[name].labels["team"]) == (
            [{"name": "registry"}],
            "ml",
        )
    assert pods["store-gc"].spec["containers"][0]["args"] == ["store", "gc", "--older-than", "2w"]
    service = find(made, "Service/devices-lab-tls")["spec"]
    assert [(each["port"], each["protocol"]) for each in service["ports"]] == [(15684, "UDP")]
    assert service["loadBalancerSourceRanges"] == ["10.0.0.0/8"]
    assert "10.2.0.0/16" in str(find(made, "NetworkPolicy/outbound"))
    assert find(made, "ConfigMap/policy")["data"]["access.toml"] == "# tokens"


def test_the_test_pod_has_a_schedulers_access_but_none_of_its_traffic(chart):
    values = """
    components: {seaweedfs: false, external-s3: true, workload-identity: true, company-ca: true,
                 service-accounts: true}
    roleArnPrefix: "arn:aws:iam::1:role/x-"
    companyCa: pem
    network: {apiServer: {cidrs: [10.3.0.1/32], port: 6443}}
    test: {tenant: acme, timeout: 20m}
    """
    text = output("helm", "template", "farm", chart, "-f", "-", given=values)
    (hook,) = (each for each in yaml.load_all(text, yaml.CSafeLoader) if each["kind"] == "Pod")
    assert hook["metadata"]["annotations"]["helm.sh/hook"] == "test"
    made = rendered(chart, values)
    scheduler, (doctor,) = find(made, SCHEDULER), hook["spec"]["containers"]
    assert doctor["args"] == ["doctor", "--farm-only", "--tenant", "acme", "--timeout", "20m"]
    for field in ("image", "env", "envFrom", "volumeMounts", "securityContext"):
        assert doctor[field] == container(scheduler)[field]
    for field in ("volumes", "serviceAccountName", "securityContext", "nodeSelector"):
        assert hook["spec"][field] == pod(scheduler)[field]
    labels = hook["metadata"]["labels"]
    assert selects(find(made, "NetworkPolicy/to-s3")["spec"]["podSelector"], labels)
    assert not selects({"matchLabels": find(made, "Service/scheduler")["spec"]["selector"]}, labels)
    for owner in (SCHEDULER, "PodDisruptionBudget/scheduler"):
        assert not selects(find(made, owner)["spec"]["selector"], labels)
    (rule,) = find(made, "NetworkPolicy/to-api-server")["spec"]["egress"]
    assert (rule["to"], rule["ports"][0]["port"]) == ([{"ipBlock": {"cidr": "10.3.0.1/32"}}], 6443)


def test_every_process_can_use_the_proxy_with_a_password_from_a_secret(chart):
    values = """
    components: {outbound-proxy: true, store-gc: true}
    outboundProxy: {noProxy: [.example.org, 34.118.224.0/20]}
    network: {proxy: {cidrs: [10.4.0.1/32], port: 8080}}
    devices: {acme: {}}
    pools: {ethos-u: {}}
    """
    made = rendered(chart, values)
    assert [each.line() for each in check(made)] == []
    policy = find(made, "NetworkPolicy/to-proxy")["spec"]
    (rule,) = policy["egress"]
    assert (rule["to"], rule["ports"][0]["port"]) == ([{"ipBlock": {"cidr": "10.4.0.1/32"}}], 8080)
    pods = {each.name: each for each in made.pods}
    for name in ("scheduler", "worker-ethos-u", "devices-acme", "store-gc"):
        assert selects(policy["podSelector"], pods[name].labels)
        variables = environment_of(made, pods[name].spec["containers"][0])
        assert variables.secret["HTTPS_PROXY"] == ("outbound-proxy", "url")
        assert re.fullmatch(r"\.svc,.*,.example.org,34.118.224.0/20", variables.plain["NO_PROXY"])


@pytest.mark.parametrize("name", ["eks", "production"])
def test_objects_have_the_labels_that_helm_recommends_and_selectors_none(chart, name):
    """The labels are those of "Labels and Annotations" in Helm's Chart Best Practices."""
    values = VALUES[name] + "\nlabels: {app.kubernetes.io/managed-by: platform}"
    text = output("helm", "template", "blue", chart, "-f", "-", given=values)
    version = read_yaml(CHART / "Chart.yaml")["version"]
    for item in filter(None, yaml.load_all(text, yaml.CSafeLoader)):
        labels = item["metadata"]["labels"]
        assert labels["app.kubernetes.io/name"], title(item)
        assert {key: labels[key] for key in HELM_LABELS} == {
            "app.kubernetes.io/instance": "blue",
            "app.kubernetes.io/managed-by": "platform",
            "app.kubernetes.io/version": version,
            "helm.sh/chart": f"tinymlaas-{version}",
        }
        spec = item.get("spec", {})
        assert not [key for key in HELM_LABELS if key in str(spec.get("selector"))]
        if item["kind"] == "Deployment":
            assert spec["template"]["metadata"]["labels"]["app.kubernetes.io/instance"] == "blue"


def test_the_charts_version_is_not_in_the_pods_of_rabbitmq_and_seaweedfs(chart):
    for server in rendered(chart, "").of("StatefulSet"):
        assert not [key for key in HELM_LABELS if key in str(server["spec"])]


def test_an_upgrade_restarts_no_server_if_the_sidecars_image_is_pinned():
    pinning = (
        (CHART.parents[1] / "docs/farm/kubernetes-install.md")
        .read_text()
        .partition("\n### Upgrade\n")[2]
    )
    values = pinning.partition("```yaml\n")[2].partition("```")[0]
    old, new = ([*rendered(CHART, f"{values}tag: '{tag}'").of("StatefulSet")] for tag in (1, 2))
    assert len(old) == 2
    assert [server["spec"] for server in old] == [server["spec"] for server in new]


def pull_policies(overlay: Overlay) -> dict[str, set[str | None]]:
    policies: dict[str, set[str | None]] = {}
    for _, item in (pair for owner in overlay.pods for pair in owner.containers()):
        policies.setdefault(item["image"], set()).add(item.get("imagePullPolicy"))
    return policies


@pytest.mark.parametrize(
    ("values", "prefix"),
    [
        ("", "localhost/tinymlaas/"),
        (VALUES["dev"], "tinymlaas/"),
        ("tag: '7'", "localhost/tinymlaas/"),
        ("registry: docker.io/tinymlaas", "docker.io/tinymlaas/"),
    ],
)
def test_a_clones_chart_never_pulls_our_names_from_docker_hub(values, prefix):
    more = """
pools: {emx: {}, mine: {image: tinymlaas/mine:1}}
devices: {acme: {}}
components: {store-gc: true, node-seccomp: true}
"""
    policies = pull_policies(rendered(CHART, values + more))
    ours = {image: policy for image, policy in policies.items() if "tinymlaas/" in image}
    assert len([image for image in ours if image.startswith(prefix)]) >= 7
    assert all(policy == {"Never"} for policy in ours.values()), ours


def test_the_overlay_dev_leaves_no_pull_policy_for_other_overlays_to_inherit():
    for image, policy in pull_policies(render.render(FOLDERS["dev"])).items():
        assert policy == {None}, image


@pytest.mark.parametrize("is_release", [False, True])
def test_registry_and_tag_name_all_our_images_and_no_others(chart, is_release):
    values = "{registry: 'mirror.example.org:5000/ml', tag: '1.0', images: {worker-tvm: a/b:2}}"
    policies = pull_policies(rendered(chart if is_release else CHART, values))
    servers = {image for image in policies if "rabbitmq" in image or "seaweedfs" in image}
    assert [image.endswith(":1.0") for image in servers] == [False, False]
    names = ("scheduler", "worker-prepare", "worker-tflm", "worker-cmsis-nn")
    assert {*policies} - servers == {
        "a/b:2",
        *(f"mirror.example.org:5000/ml/{name}:1.0" for name in names),
    }
    assert all(policy == {None} for policy in policies.values())


def test_each_of_many_pools_and_tenants_gets_its_own_values(chart):
    numbers = range(1, 41)
    values = {
        "pools": {f"p{n}": {"image": f"example.org/p:{n}", "replicas": n} for n in numbers},
        "devices": {f"t{n}": {"service": {"port": n}} for n in numbers},
        "patches": [
            {"target": {"kind": "Service", "name": "devices-t4"}, "patch": {"$patch": "delete"}},
            {"target": {"name": "devices-t4"}, "patch": {"spec": {"paused": True}}},
        ],
    }
    made = rendered(chart, yaml.safe_dump(values))
    for n in numbers:
        worker = find(made, f"Deployment/worker-p{n}")
        assert (worker["spec"]["replicas"], container(worker)["image"]) == (n, f"example.org/p:{n}")
        assert find(made, f"Deployment/devices-t{n}")["spec"].get("paused", False) == (n == 4)
    services = (item for item in made.of("Service") if "devices" in title(item))
    assert sorted(item["spec"]["ports"][0]["port"] for item in services) == sorted({*numbers} - {4})


def test_a_setting_restarts_only_the_pods_that_read_it(chart):
    before, after = rendered(chart, ""), rendered(chart, "policy: '# changed'")
    assert find(before, WORKER) == find(after, WORKER)
    assert find(before, SCHEDULER)["spec"]["template"] != find(after, SCHEDULER)["spec"]["template"]


def test_render_script_lists_objects_and_shows_a_change(tmp_path):
    program("helm")
    changed = shutil.copytree(CHART, tmp_path / "chart", ignore=shutil.ignore_patterns("examples"))
    (changed / "examples").mkdir()
    shutil.copy(CHART / "examples" / "dev.yaml", changed / "examples")
    output("helm", "package", changed, "--destination", tmp_path)
    (package,) = tmp_path.glob("*.tgz")
    broker = changed / "generated" / "components" / "rabbitmq.yaml"
    broker.write_text(broker.read_text().replace("10Gi", "11Gi"))
    script = partial(output, "bash", "scripts/render-chart.sh", CHART=changed, OUT=tmp_path / "out")
    assert "  StatefulSet/rabbitmq\n" in script()
    differences = re.findall(r"^([-+]) +(.*)", script(package), re.MULTILINE)
    assert differences == [("-", "storage: 10Gi"), ("+", "storage: 11Gi")]


def test_volumes_have_their_size_and_class(chart):
    made = rendered(chart, "seaweedfs: {storage: 1Ti, storageClassName: fast}")
    (claim,) = find(made, "StatefulSet/seaweedfs")["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["resources"] == {"requests": {"storage": "1Ti"}}
    assert claim["spec"]["storageClassName"] == "fast"


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("components: {kdea: true}", "kdea"),
        ("components: {rabbitmq-operator: true}", "exactly one of rabbitmq"),
        ("components: {irsa: true}", "irsa needs external-s3"),
        ("components: {ingress: true}", "needs the value host"),
        ("tag: '0.6:latest'", "tag"),
        ("host: https://farm.example.org", "host"),
        ("pathPrefix: https://farm.example.org/ml", "pathPrefix"),
        ("settings: {TINYMLAAS_HTTP_PREFIX: /ml}", "by the value pathPrefix"),
        ("components: {outbound-proxy: true}", "network.proxy.cidrs"),
        ("outboundProxy: {url: 'http://proxy:3128'}", "needs the component outbound-proxy"),
        ("outboundProxy: {url: 'http://me:secret@proxy'}", "into the Secret outbound-proxy"),
        ("settings: {TINYMLAAS_LOG_LEVL: DEBUG}", "TINYMLAAS_LOG_LEVL"),
        ("settings: {TINYMLAAS_AMQP_URL: secret}", "TINYMLAAS_AMQP_URL"),
        ("settings: {TINYMLAAS_JOB_MEMORY: 5GiB}", "set it in env"),
        ("policy: build_seconds = 9000", "by the value buildSeconds"),
        ("network: {clients: []}", "clients"),
        ("pools: {tvm: {maxReplicas: 3}}", "need the component keda"),
        ("pools: {tmv: {replicas: 3}}", "no image is known for tmv"),
        ("pools: {Mine: {image: mine}}", "Mine"),
        ("pools: {prepare: {enabled: false}}", "every farm needs prepare"),
        ("pools: {native: {enabled: false}}", "every farm needs native"),
        ("storeGc: {olderThan: 30}", "olderThan"),
        ("patches: [{target: {name: nobody}, patch: {}}]", "no object matches"),
        ("patches: [{target: {}, patch: {$patch: remove}}]", "merge, replace or delete"),
        ("patches: [{target: {kind: Service}, patch: {spec: {ports: [80]}}}]", "must be a map"),
        ("patches: [{target: {kind: Service}, patch: {spec: {ports: [{name: x}]}}}]", "field port"),
    ],
)
def test_chart_refuses_invalid_values(chart, values, message):
    ran = run("helm", "template", "farm", chart, "-f", "-", given=values)
    assert ran.returncode == 1
    assert message in ran.stderr
