"""What components do to the farm, beyond what `deploy.check` demands of every overlay."""

import json
import re
import subprocess

import pytest
import yaml
from botocore.utils import ContainerMetadataFetcher

from deploy import chart, secrets
from deploy.check import render
from deploy.check.__main__ import check
from deploy.check.model import name_of
from deploy.check.references import BY_HAND
from deploy.check.settings import environment_of
from tests.support.deploy.planting import SCHEDULER, WORKER, container, find, pod
from tests.support.project.project import ROOT

NODE = ROOT / "deploy" / "node"


def test_pruning_spares_what_running_pods_need(rendered):
    """Argo CD: "Sync Options", no prune. Flux: "Kustomization", prune."""
    for name in ("dev", "production", "air-gapped", "outside", "eks", "openshift"):
        for each in rendered[name].of("ConfigMap", "Namespace"):
            annotations = each["metadata"]["annotations"]
            assert "Prune=false" in annotations["argocd.argoproj.io/sync-options"]
            assert annotations["kustomize.toolkit.fluxcd.io/prune"] == "disabled"


def test_namespaced_base_has_no_cluster_scoped_objects():
    assert all("namespace" in o["metadata"] for o in render.objects(render.K8S / "base/namespaced"))


def test_route_and_ingress_publish_the_same_paths(rendered):
    (rule,) = find(rendered["production"], "Ingress/status-page")["spec"]["rules"]
    paths = {each["path"]: each["pathType"] for each in rule["http"]["paths"]}
    rules = find(rendered["eks"], "HTTPRoute/scheduler")["spec"]["rules"]
    matches = [each["path"] for rule in rules for each in rule["matches"]]
    assert paths == {each["value"]: each["type"].removeprefix("Path") for each in matches}
    assert paths["/v1"] == "Prefix"


def test_a_prefix_is_routed_whole_and_told_to_the_schedulers(rendered):
    company = rendered["company"]
    (rule,) = find(company, "Ingress/status-page")["spec"]["rules"]
    assert [(p["path"], p["pathType"]) for p in rule["http"]["paths"]] == [("/tinymlaas", "Prefix")]
    rules = find(company, "HTTPRoute/scheduler")["spec"]["rules"]
    routed = [each["path"]["value"] for rule in rules for each in rule["matches"]]
    assert routed == ["/tinymlaas", "/tinymlaas/v1"]
    variables = environment_of(company, container(find(company, SCHEDULER)))
    assert variables.plain["TINYMLAAS_HTTP_PREFIX"] == "/tinymlaas"


def test_only_schedulers_move_to_arm64(rendered):
    for title, wanted in ((SCHEDULER, "arm64"), (WORKER, "amd64")):
        assert pod(find(rendered["eks"], title))["nodeSelector"]["kubernetes.io/arch"] == wanted


def test_pod_identity_opens_addresses_that_botocore_accepts(rendered):
    (rule,) = find(rendered["eks"], "NetworkPolicy/to-pod-identity")["spec"]["egress"]
    opened = {re.sub("/(32|128)$", "", each["ipBlock"]["cidr"]) for each in rule["to"]}
    assert len(opened & set(ContainerMetadataFetcher._ALLOWED_HOSTS)) == len(opened) == 2


@pytest.mark.parametrize("name", ["eks", "openshift", "elsewhere"])
def test_pods_with_an_identity_have_no_keys(rendered, name):
    assert "ACCESS_KEY" not in str(rendered[name].pods)


def test_deploy_check_finds_misused_components(overlay):
    eks, openshift = overlay("eks"), overlay("openshift")
    find(eks, "HTTPRoute/scheduler")["spec"]["rules"][0]["backendRefs"][0]["port"] = 80
    eks.objects.remove(find(eks, "NetworkPolicy/to-s3"))
    pod(find(openshift, WORKER))["securityContext"]["runAsUser"] = 10001
    for each in openshift.of("ConfigMap"):
        each["data"].pop("ROLE_ARN_PREFIX", None)
    found = "\n".join(each.line() for each in (*check(eks), *check(openshift)))
    for words in ("port 80", "reach S3", "set by OpenShift", "$(ROLE_ARN_PREFIX) is not set"):
        assert words in found


def test_secrets_support_an_external_store_and_the_operator(rendered, tmp_path):
    folder = tmp_path / "secrets"
    secrets.write(secrets.SecretsSpec(secrets.POOLS, ("acme", "lab")), folder)
    path = secrets.write(secrets.SecretsSpec(secrets.POOLS, (), ("lab",)), folder)
    made = {name_of(each): each for each in yaml.safe_load_all(path.read_text())}
    stored = {each.stem: json.loads(each.read_text()) for each in (folder / "store").iterdir()}
    assert stored == {name: each["stringData"] for name, each in made.items() if name != "keyring"}
    assert set(stored) == {"tenant-acme", *map(name_of, rendered["eks"].of("ExternalSecret"))}
    tokens = f"acme={stored['tenant-acme']['api-token']}"
    assert stored["api-tokens"] == {"tokens": tokens, "removed": "lab", "readded": ""}
    # From 1.20 the Messaging Topology Operator refuses other Secrets: its docs/examples/users.
    for name in ("tenant-acme", *map(name_of, rendered["production"].of("User"))):
        assert made[name]["metadata"]["labels"] == {"rabbitmq.com/topology-operator": "true"}


def test_secrets_table_lists_every_secret_with_its_keys():
    page = (ROOT / "docs" / "reference" / "kubernetes.md").read_text()
    rows = [line.split("|") for line in page.splitlines() if line.startswith("| `")]
    for (_, name), keys in (secrets.keys_made(["tvm"]) | dict.fromkeys(BY_HAND, ())).items():
        row = next(each for each in rows if f"`{name}`".replace("tvm", "POOL") in each[1])
        assert all(f"`{key}`".replace("tvm", "POOL") in row[2] for key in keys), name


def test_the_chart_and_the_manual_have_every_component(tmp_path):
    assert chart.main(["--out", str(tmp_path)]) == 0
    ours = {each.stem for each in (tmp_path / "generated" / "components").iterdir()}
    there = {each.name for each in (render.K8S / "components").iterdir()}
    values = {"devices", "path-prefix"}
    assert there - ours == {"namespace", "gvisor", "no-s3-keys", *values}
    page = (ROOT / "docs/reference/kubernetes.md").read_text()
    assert [name for name in there | ours if f"`{name}`" not in page] == []


def test_the_chart_overwrites_no_other_files(tmp_path, capsys):
    (tmp_path / "values.yaml").write_text("mine")
    assert chart.main(["--out", str(tmp_path)]) == 2
    assert "choose another --out" in capsys.readouterr().err


def test_daemonsets_install_the_profile_where_workers_expect_it(rendered, tmp_path):
    for name in ("seccomp", "apparmor"):  # the second finds no AppArmor in this folder
        subprocess.run(["sh", NODE / name / "install.sh", tmp_path], check=True)
    (made,) = tmp_path.iterdir()
    assert made.read_bytes() == (NODE / "seccomp" / made.name).read_bytes()
    node = pod(find(rendered["nodes"], "DaemonSet/tinymlaas-seccomp"))["volumes"][-1]["hostPath"]
    (worker,) = pod(find(rendered["dev"], WORKER))["containers"]
    named = worker["securityContext"]["seccompProfile"]["localhostProfile"]
    assert f"{node['path']}/{made.name}" == f"/var/lib/kubelet/seccomp/{named}"


def test_both_kinds_of_broker_are_scraped_as_in_the_tested_example(rendered):
    """The operator names its port in internal/resource/statefulset.go."""
    example = yaml.safe_load((ROOT / "deploy/prometheus/prometheus.yml").read_text())
    jobs = {each["job_name"]: each for each in example["scrape_configs"]}
    monitor = find(rendered["production"], "PodMonitor/tinymlaas-rabbitmq")
    scraped = set()
    for endpoint in monitor["spec"]["podMetricsEndpoints"]:
        job = jobs[endpoint["relabelings"][0]["replacement"]]
        scraped.add((endpoint["port"], job["job_name"]))
        assert endpoint["path"] == job.get("metrics_path", "/metrics")
        assert endpoint.get("params") == job.get("params")
        filters = [(x["action"], x["regex"]) for x in endpoint.get("metricRelabelings", ())]
        assert filters == [(x["action"], x["regex"]) for x in job.get("metric_relabel_configs", ())]
    names = ("tinymlaas-rabbitmq", "tinymlaas-queues")
    assert scraped == {(port, name) for port in ("metrics", "prometheus") for name in names}
