"""A real API server admits the manifests, also over those of the first released version."""

import json

import pytest
import yaml

from deploy.chart_data import CHART
from deploy.check import render
from deploy.check.model import title
from tests.integration.deploy.kubernetes.api_server import api_server
from tests.integration.deploy.kubernetes.programs import output, run
from tests.support.farms.versions.released import released

pytestmark = pytest.mark.slow

OF_OPERATORS = {path.stem.split("_")[-1] for path in render.VARIANTS.parent.glob("operators/*")}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with api_server(tmp_path_factory.mktemp("cluster")) as config:
        yield config


def apply(cluster, objects, *options) -> str:
    """Return errors and warnings, among them those of Pod Security."""
    own = [each for each in objects if each["kind"] not in OF_OPERATORS]
    own.sort(key=lambda each: each["kind"] != "Namespace")
    text = yaml.safe_dump_all(own)
    ran = run("kubectl", "apply", *options, "-f", "-", given=text, KUBECONFIG=cluster)
    assert ran.stderr or len(ran.stdout.splitlines()) == len(own)
    return ran.stderr


def moved(objects, namespace):
    for each in objects:
        if each["kind"] == "Namespace":
            each["metadata"]["name"] = namespace
        elif each["metadata"].get("namespace") == "tinymlaas":
            each["metadata"]["namespace"] = namespace
    return objects


@pytest.mark.parametrize("folder", render.overlays(), ids=lambda folder: folder.name)
def test_api_server_admits_each_overlay(cluster, folder):
    assert apply(cluster, moved(render.render(folder).objects, folder.name)) == ""


@pytest.mark.parametrize("name", ["dev", "production", "air-gapped"])
def test_an_upgrade_changes_nothing_immutable_and_prunes_nothing(cluster, name):
    with released("0f2ca88") as checkout:
        old = moved(render.objects(checkout / "deploy/k8s/overlays" / name), f"old-{name}")
    new = moved(render.objects(render.K8S / "overlays" / name), f"old-{name}")
    for objects in (old, new, old):
        assert apply(cluster, objects) == ""
    now = {title(each): each for each in new}
    # What the webhooks and controllers of RabbitMQ's operators refuse to change.
    fixed = ("persistence", "vhost", "userReference", "rabbitmqClusterReference")
    for each in (each for each in old if each["kind"] != "ConfigMap"):
        before, after = each.get("spec", {}), now[title(each)].get("spec", {})
        assert [*map(before.get, fixed)] == [*map(after.get, fixed)]


def test_api_server_rejects_invalid_manifests(cluster):
    objects = moved(render.objects(render.K8S / "overlays" / "dev"), "wrong")
    assert apply(cluster, objects) == ""
    one, other, *_ = (each["spec"] for each in objects if each["kind"] == "Deployment")
    one["selector"]["matchLabels"].popitem()
    other["template"]["spec"]["hostPID"] = True
    refused = apply(cluster, objects)
    assert "field is immutable" in refused
    assert "would violate PodSecurity" in refused


def test_helm_installs_upgrades_and_rolls_back(tmp_path, chart):
    with api_server(tmp_path) as config:

        def ask(name, *arguments):
            return output(name, "-n", "farm", *arguments, KUBECONFIG=config)

        def replicas(pool="tvm"):
            found = json.loads(ask("kubectl", "get", f"deployment/worker-{pool}", "-o", "json"))
            return found["spec"]["replicas"]

        ask("helm", "install", "farm", chart, "--create-namespace")
        assert replicas("prepare") == 2
        ask(
            "helm",
            "upgrade",
            "farm",
            chart,
            "--set=workers.replicas=3,components.node-seccomp=true",
        )
        assert replicas() == 3
        ask("helm", "rollback", "farm")
        assert replicas() == 1
        ask("kubectl", "scale", "deployment/worker-tvm", "--replicas", "5")
        more = "pools.gpu.replicas=2,devices.acme.enabled=true,components.store-gc=true"
        ask("helm", "upgrade", "farm", chart, f"--set={more}")
        assert replicas() == 5
        ask("kubectl", "scale", "deployment/worker-tvm", "--replicas", "4")
        ask("helm", "rollback", "farm")
        assert replicas() == 4
        ask("kubectl", "scale", "deployment/worker-prepare", "--replicas", "6")
        ask("helm", "upgrade", "farm", chart)
        assert replicas("prepare") == 6


def test_a_farm_from_a_clone_keeps_the_images_that_were_loaded_into_its_node(cluster):
    def image_after(*arguments):
        output("helm", "-n", "kind", *arguments, "--set=components.priorities=false", **access)
        path = "jsonpath={.spec.template.spec.containers[0].image}"
        return output("kubectl", "-n", "kind", "get", "deployment/worker-tvm", "-o", path, **access)

    access = {"KUBECONFIG": cluster}
    install = ("install", "farm", CHART, "--create-namespace", "-f", CHART / "examples/dev.yaml")
    assert image_after(*install) == "tinymlaas/worker-tvm:dev"
    upgrade = ("upgrade", "farm", CHART, "--reset-values")
    assert image_after(*upgrade) == "tinymlaas/worker-tvm:dev"
    assert image_after(*upgrade, "--set=registry=example.org") == "example.org/worker-tvm:dev"
