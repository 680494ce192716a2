"""The chart's `patches` give the objects that kustomize gives.

PATCH_SEEDS=50 tries more seeds; the test's id, such as ``[7]``, repeats one.
"""

import json
import os
import random

import pytest
import yaml

from deploy.chart_data import CHART
from deploy.check import render
from deploy.check.model import title
from tests.integration.deploy.kubernetes.programs import output
from tests.integration.deploy.kubernetes.random_patches import patch_map
from tests.support.deploy.planting import SCHEDULER, WORKER, container, pod

pytestmark = pytest.mark.slow

PATCHES_PER_ROUND = 20
VALUES = {
    "components": {"store-gc": True, "ingress": True, "node-seccomp": True},
    "host": "farm.example.org",
    "registry": "registry.example.org",  # a clone's own images get a pull policy after all patches
    "imagePullSecrets": [{"name": "one"}],
    "devices": {"acme": {}},
}


def make_patch(target: str, patch: dict | str) -> dict:
    kind, name = target.split("/")
    content = yaml.safe_load(patch) if isinstance(patch, str) else patch
    return {"target": {"kind": kind, "name": name}, "patch": content}


def make_pod_patch(target: str, spec: str) -> dict:
    return make_patch(target, {"spec": {"template": {"spec": yaml.safe_load(spec)}}})


def without_noise(value):
    """Drop the checksums, which the chart adds after all patches, and empty sets of labels."""
    if not isinstance(value, dict):
        return value
    kept = {k: without_noise(v) for k, v in value.items() if not k.startswith("checksum/")}
    return {k: v for k, v in kept.items() if v or k not in ("annotations", "labels")}


def render_with_helm(patches: list[dict], **values) -> dict:
    given = json.dumps(VALUES | values | {"patches": patches})
    text = output("helm", "template", "farm", CHART, "--skip-tests", "-f", "-", given=given)
    return {title(x): without_noise(x) for x in yaml.load_all(text, yaml.CSafeLoader) if x}


def patch_with_kustomize(objects: dict, patches: list[dict], folder) -> dict:
    entries = []
    for each in patches:
        old = objects["{kind}/{name}".format(**each["target"])]
        patch = {"apiVersion": old["apiVersion"], "kind": old["kind"]} | each["patch"]
        if "name" in patch.get("metadata", {}):
            entries.append({"target": each["target"], "patch": json.dumps(patch)})
            continue
        # With a target, kustomize would turn a label's null into the text "null".
        identity = {k: v for k, v in old["metadata"].items() if k in ("name", "namespace")}
        patch["metadata"] = identity | patch.get("metadata", {})
        entries.append({"patch": json.dumps(patch)})
    (folder / "objects.yaml").write_text(yaml.dump_all(objects.values(), Dumper=yaml.CSafeDumper))
    kustomization = {"resources": ["objects.yaml"], "patches": entries}
    (folder / "kustomization.yaml").write_text(json.dumps(kustomization))
    return {title(each): without_noise(each) for each in render.objects(folder)}


def assert_same(ours: dict, theirs: dict) -> None:
    assert sorted(ours) == sorted(theirs)
    for name in (name for name in ours if ours[name] != theirs[name]):
        assert yaml.safe_dump(ours[name]) == yaml.safe_dump(theirs[name]), name


@pytest.fixture(scope="module")
def unpatched() -> dict:
    return render_with_helm([])


@pytest.mark.parametrize("seed", range(int(os.environ.get("PATCH_SEEDS", "3"))))
def test_generated_patches_merge_as_with_kustomize(unpatched, seed, tmp_path):
    rng = random.Random(seed)
    targets = rng.sample(sorted(unpatched), PATCHES_PER_ROUND)
    expected = unpatched
    patches = []
    for _ in range(2):  # the second round meets the lists that the first has added
        more = [make_patch(name, patch_map(expected[name], rng)) for name in targets]
        expected = patch_with_kustomize(expected, more, tmp_path)
        patches += more
    assert sum(expected[name] != unpatched[name] for name in targets) > len(targets) / 2
    assert_same(render_with_helm(patches), expected)


def test_usual_patches_merge_as_with_kustomize(unpatched, tmp_path):
    patches = [
        make_patch("Service/scheduler", "spec: {ports: [{port: 9100, nodePort: 30100}]}"),
        make_patch("Service/rabbitmq", "spec: {ports: [{port: 15672, $patch: delete}]}"),
        make_patch("Service/seaweedfs", "spec: {ports: [{port: 80, name: web}]}"),
        make_patch("Service/devices-acme", "spec: {ports: [{port: 5684, protocol: TCP, name: t}]}"),
        make_patch("PodDisruptionBudget/scheduler", "$patch: delete"),
        make_patch("ConfigMap/farm", "{metadata: {name: any, namespace: other}, data: {A: b}}"),
        make_patch("ServiceAccount/scheduler", "secrets: [{name: a}]"),
        make_patch("ServiceAccount/scheduler", "secrets: [{name: b}]"),
        make_pod_patch(SCHEDULER, "imagePullSecrets: [{name: two}]"),
        make_pod_patch(WORKER, "imagePullSecrets: [{name: two}, {$patch: replace}]"),
        make_pod_patch(WORKER, "volumes: []"),
    ]
    assert_same(render_with_helm(patches), patch_with_kustomize(unpatched, patches, tmp_path))


def test_a_port_with_a_name_matches_by_its_name():
    made = render_with_helm(
        [make_patch("Service/scheduler", "spec: {ports: [{name: http, port: 80}]}")]
    )
    (port,) = made["Service/scheduler"]["spec"]["ports"]
    assert port == {"name": "http", "port": 80, "targetPort": "http"}


def test_a_patch_keeps_the_orders_that_a_pod_depends_on():
    spec = """
    initContainers: [{name: signer, imagePullPolicy: Always}]
    containers: [{name: worker, env: [{name: COPY, value: $(TINYMLAAS_JOB_MEMORY)}]}]
    """
    worker = render_with_helm([make_pod_patch(WORKER, spec)])[WORKER]
    assert [each["name"] for each in pod(worker)["initContainers"]] == ["key", "signer"]
    assert container(worker)["env"][-1]["name"] == "COPY"


def test_containers_of_a_custom_resource_merge_by_name():
    inner = make_pod_patch(WORKER, "containers: [{name: rabbitmq, tty: true}]")["patch"]
    patch = make_patch("RabbitmqCluster/rabbitmq", {"spec": {"override": {"statefulSet": inner}}})
    made = render_with_helm([patch], components={"rabbitmq": False, "rabbitmq-operator": True})
    server = container(made["RabbitmqCluster/rabbitmq"]["spec"]["override"]["statefulSet"])
    assert set(server) == {"name", "securityContext", "tty"}
