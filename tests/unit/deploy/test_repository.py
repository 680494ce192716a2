"""What is in the repository passes its own check, and the check is what it says it is."""

import copy
import json
import re
import shutil
from urllib.parse import urlsplit

import kubernetes_validate
import pytest
import yaml

from deploy import generate, secrets, set_images
from deploy.check import components, render, schemas, sizes, variables
from deploy.check.__main__ import check, main, report
from deploy.check.model import Overlay
from tests.support.project.project import ROOT
from tinymlaas.contract.errors import Failure, UsageError


def test_repository_has_the_three_overlays(rendered):
    assert {"dev", "production", "air-gapped"} <= set(rendered)


def test_repository_passes_the_deploy_check(rendered, monkeypatch, capsys):
    monkeypatch.setattr(render, "render", lambda folder: rendered[folder.name])
    assert main([]) == 0, capsys.readouterr().out
    assert "no problems found" in capsys.readouterr().out


def test_schemas_span_the_oldest_to_the_newest_kubernetes_version():
    found = schemas.versions()
    assert found[0] == "1.30"
    assert found[-1] == kubernetes_validate.utils.major_minor(kubernetes_validate.latest_version())


def test_schema_check_agrees_with_kubernetes_validate(rendered):
    """Ours keeps schemas in memory; a verdict of its own it has not."""
    objects = {each["kind"]: each for each in rendered["dev"].objects}.values()
    for thing in objects:
        wrong = {**thing, "spce": {}}
        for each, sound in ((thing, True), (wrong, False)):
            assert (schemas.mistakes(each) == ()) == sound
            try:
                kubernetes_validate.validate(each, schemas.versions()[-1], strict=True)
                said = True
            except kubernetes_validate.ValidationError:
                said = False
            assert said == sound


def test_every_vendored_schema_says_where_it_is_from_and_is_used(rendered):
    used = {
        f"{each['apiVersion'].replace('/', '_')}_{each['kind']}.json"
        for overlay in rendered.values()
        for each in overlay.objects
    }
    for path in (ROOT / "deploy" / "check" / "operators").glob("*.json"):
        assert re.search(r"Derived from|Written for", path.read_text()), path.name
        assert path.name in used


def test_known_environment_variables_are_found_in_the_code():
    found = variables.variables()
    assert {"TINYMLAAS_AMQP_URL", "TINYMLAAS_DRAIN_SECONDS", "TINYMLAAS_SANDBOX_LIMITS"} <= found
    assert {"HOME", "XDG_CACHE_HOME"} <= found  # asked of an environment
    assert {"AWS_ACCESS_KEY_ID", "AWS_DEFAULT_REGION", "OTEL_EXPORTER_OTLP_ENDPOINT"} <= found
    assert "TINYMLAAS_AMPQ_URL" not in found


def test_unused_kustomize_component_is_reported(tmp_path):
    k8s = shutil.copytree(render.K8S, tmp_path / "k8s")
    (k8s / "components" / "forgotten").mkdir()
    (k8s / "components" / "forgotten" / "kustomization.yaml").write_text("kind: Component\n")
    found = [f.object for f in components.check(render.overlays(k8s), k8s)]
    assert "forgotten" in found


def test_kustomize_errors_are_reported_verbatim(tmp_path):
    k8s = shutil.copytree(render.K8S, tmp_path / "k8s")
    path = k8s / "overlays" / "dev" / "kustomization.yaml"
    path.write_text(path.read_text().replace("../../base", "../../bsae"))
    with pytest.raises(Failure, match="bsae"):
        render.render(path.parent)


@pytest.mark.parametrize(
    ("file", "old", "new", "said"),
    [
        ("overlays/dev/policy.toml", "build_seconds = 600", "biuld_seconds = 600", "biuld_seconds"),
        (
            "overlays/dev/policy.toml",
            "= 600",
            "= 700",
            "is not more than the policy's build_seconds",
        ),
        ("base/pools/tvm/pool.yaml", "memory: 6Gi", "memory: 5Gi", "TINYMLAAS_JOB_MEMORY=4GiB"),
        (
            "base/namespaced/kustomization.yaml",
            "HTTP_HOST=0.0.0.0",
            "HTTP_HOST=127.0.0.1",
            "must be 0.0.0.0",
        ),
        ("base/pools/worker/worker.yaml", "startupProbe", "startUpProbe", "startUpProbe"),
    ],
)
def test_source_file_mistakes_are_found_in_rendered_manifests(tmp_path, file, old, new, said):
    k8s = shutil.copytree(render.K8S, tmp_path / "k8s")
    text = (k8s / file).read_text()
    assert old in text
    (k8s / file).write_text(text.replace(old, new))
    found = check(render.render(k8s / "overlays" / "dev"))
    assert any(said in each.line() for each in found), [each.line() for each in found]


def test_the_pool_that_simulates_nothing_may_have_less_memory(rendered):
    overlay = copy.deepcopy(rendered["dev"])
    (pod,) = [each for each in overlay.pods if each.labels.get("tinymlaas.dev/pool") == "prepare"]
    worker = next(each for each in pod.spec["containers"] if each["name"] == "worker")
    (memory,) = [each for each in worker["env"] if each["name"] == "TINYMLAAS_JOB_MEMORY"]
    memory["value"] = "3GiB"
    assert [each.line() for each in sizes.check(overlay)] == []


def test_generated_files_change_when_their_source_does(tmp_path):
    rules = tmp_path / "one.yaml"
    rules.write_text("groups:\n- {name: a, rules: [{record: 'a:b', expr: '1'}]}\n")
    (made,) = yaml.safe_load_all(generate.rules(tmp_path))
    assert made["metadata"]["name"] == "tinymlaas-one"
    assert made["spec"]["groups"][0]["rules"] == [{"record": "a:b", "expr": "1"}]
    assert schemas.mistakes(made) == ()


def test_digests_of_a_build_are_written_where_kustomize_reads_them(tmp_path):
    k8s = shutil.copytree(render.K8S, tmp_path / "k8s")
    path = k8s / "overlays" / "production" / "images" / "kustomization.yaml"
    digest = "sha256:" + 64 * "a"
    set_images.write(path, {"tinymlaas/worker-tvm": ("registry.example.com/x/tvm", digest)})
    found = render.render(k8s / "overlays" / "production")
    images = [
        container["image"]
        for pod in found.pods
        for _, container in pod.containers()
        if pod.name == "worker-tvm"
    ]
    assert images == 3 * [f"registry.example.com/x/tvm@{digest}"]
    with pytest.raises(UsageError, match="no image is called"):
        set_images.write(path, {"tinymlaas/worker-tvn": ("x", digest)})
    path.with_suffix(".tmp").mkdir()  # nothing can be written there, by root neither
    with pytest.raises(UsageError, match="cannot write"):
        set_images.write(path, {})
    path.write_text("kind: Component\n")
    with pytest.raises(UsageError, match="no list `images`"):
        set_images.write(path, {})


def test_set_images_refuses_missing_or_empty_metadata(capsys, tmp_path):
    (tmp_path / "empty.json").write_text("{}")
    for arguments in ([], ["--metadata", str(tmp_path / "empty.json")]):
        assert set_images.main(["--overlay", "production", *arguments]) == 2
        assert "give --metadata FILE" in capsys.readouterr().err


def test_secrets_are_made_once_and_are_what_the_manifests_ask_for(tmp_path):
    wanted = secrets.SecretsSpec(secrets.POOLS, ("acme",))
    first = secrets.write(wanted, tmp_path / "s").read_text()
    more = secrets.SecretsSpec(secrets.POOLS, ("lab",))  # who was there stays
    second = secrets.write(more, tmp_path / "s").read_text()
    made = {each["metadata"]["name"]: each for each in yaml.safe_load_all(first)}
    again = {each["metadata"]["name"]: each for each in yaml.safe_load_all(second)}
    assert set(again) - set(made) == {"tenant-lab"}
    assert made["worker-tvm"] == again["worker-tvm"]
    assert made["signing-key-tvm"] == again["signing-key-tvm"]
    keys = {n: set(v.get("stringData") or v["data"]) for n, v in made.items()}
    for (_, name), wanted_keys in secrets.keys_made().items():
        assert keys[name] == wanted_keys
    assert made["signing-key-prepare"] == again["signing-key-prepare"]
    for thing in (*made.values(), *again.values()):
        assert schemas.mistakes(thing) == ()
    assert (tmp_path / "s" / "secrets.yaml").stat().st_mode & 0o077 == 0


def test_removed_tenant_disappears_from_all_secret_files(tmp_path):
    secrets.write(secrets.SecretsSpec(secrets.POOLS, ("acme", "lab")), tmp_path / "s")
    path = secrets.write(secrets.SecretsSpec(secrets.POOLS, (), ("lab",)), tmp_path / "s")
    for name in ("secrets.yaml", "tenants.yaml", "passwords.json"):
        text = path.with_name(name).read_text()
        assert "tenant-acme" in text
        assert "tenant-lab" not in text
    with pytest.raises(UsageError, match="--tenant NAME"):
        secrets.write(secrets.SecretsSpec(secrets.POOLS, (), ("acme",)), tmp_path / "s")


def test_service_addresses_resolve_from_other_namespaces(tmp_path):
    """KEDA, which scales from nothing, lives in its own; so do tenants."""
    wanted = secrets.SecretsSpec(secrets.POOLS, ("acme",), namespace="farm")
    made = yaml.safe_load_all(secrets.write(wanted, tmp_path / "s").read_text())
    found = {each["metadata"]["name"]: each.get("stringData") for each in made}
    for url in (found["scaler"]["host"], found["tenant-acme"]["amqp-url"]):
        assert urlsplit(url).hostname == "rabbitmq.farm.svc"
    elsewhere = secrets.SecretsSpec(("tvm",), ("acme",), broker="amqps://mq.example.com:5671/")
    made = yaml.safe_load_all(secrets.write(elsewhere, tmp_path / "t").read_text())
    url = urlsplit(next(each for each in made)["stringData"]["amqp-url"])
    assert (url.scheme, url.hostname, url.port, url.path) == (
        "amqps",
        "mq.example.com",
        5671,
        "/%2F",
    )


def test_deployed_rabbitmq_has_the_limits_used_in_tests(rendered):
    cluster = rendered["production"].get("RabbitmqCluster", "rabbitmq")["spec"]
    (own,) = (
        each["data"]["rabbitmq.conf"]
        for each in rendered["dev"].of("ConfigMap")
        if "rabbitmq.conf" in each["data"]
    )
    tested = (ROOT / "tinymlaas" / "farm" / "services" / "rabbitmq.py").read_text()
    for name in ("max_message_size", "consumer_timeout"):
        found = {
            int(re.search(rf"^{name} = (\d+)$", text, re.M)[1])
            for text in (own, cluster["rabbitmq"]["additionalConfig"], tested)
        }
        assert len(found) == 1, name


def test_the_ingress_leads_to_every_page_and_to_nothing_else(rendered):
    """Each path that the page's own code compares with is led to; metrics and probes are not."""
    rules = rendered["production"].get("Ingress", "status-page")["spec"]["rules"]
    paths = {each["path"]: each["pathType"] for each in rules[0]["http"]["paths"]}
    source = (ROOT / "tinymlaas" / "farm" / "web" / "status" / "site.py").read_text()
    named = {f"/{each}" for each in re.findall(r"[\"'|]/([a-z]+)", source)}
    assert {"/login", "/logout", "/static", "/jobs", "/tenants", "/fleets"} <= named & set(paths)
    assert paths["/"] == "Exact"
    assert not {"/metrics", "/healthz", "/readyz"} & set(paths)


def test_tenants_are_also_declared_as_rabbitmq_operator_users(tmp_path, rendered):
    wanted = secrets.SecretsSpec(secrets.POOLS, ("acme",))
    path = secrets.write(wanted, tmp_path / "s").with_name("tenants.yaml")
    made = list(yaml.safe_load_all(path.read_text()))
    assert [(each["kind"], each["metadata"]["name"]) for each in made] == [
        ("User", "tenant-acme"),
        ("Permission", "tenant-acme"),
        ("TopicPermission", "tenant-acme-tinymlaas-requests"),
        ("TopicPermission", "tenant-acme-tinymlaas-results"),
        ("TopicPermission", "tenant-acme-tinymlaas-fleets"),
        ("TopicPermission", "tenant-acme-tinymlaas-wakes"),
    ]
    assert all(schemas.mistakes(each) == () for each in made)
    own = secrets.SecretsSpec((*secrets.POOLS, "elementwise"), ("acme",))  # in no component
    path = secrets.write(own, tmp_path / "s").with_name("tenants.yaml")
    users = [each for each in yaml.safe_load_all(path.read_text()) if each["kind"] == "User"]
    assert [u["metadata"]["name"] for u in users] == ["worker-elementwise", "tenant-acme"]
    names = {each["metadata"]["name"] for each in rendered["production"].of("User")}
    assert names == {"operator", "scaler", "scheduler", *(f"worker-{p}" for p in secrets.POOLS)}


def test_external_credentials_are_used_and_missing_ones_named(tmp_path):
    given = dict.fromkeys(
        ("operator", "scheduler", "worker-tvm", "worker-prepare", "tenant-acme"), ("id", "secret")
    )
    wanted = secrets.SecretsSpec(("tvm", "prepare"), ("acme",), s3=given)
    made = yaml.safe_load_all(secrets.write(wanted, tmp_path / "s").read_text())
    assert {
        each["stringData"]["s3-secret-access-key"]
        for each in made
        if "s3-secret-access-key" in each.get("stringData", {})
    } == {"secret"}
    del given["worker-tvm"]
    with pytest.raises(UsageError, match="no credentials for the role worker-tvm"):
        secrets.write(wanted, tmp_path / "s")


def test_secrets_command_remembers_earlier_settings(tmp_path, capsys):
    """Or one more tenant would send the whole farm to another RabbitMQ and another store."""
    given = tmp_path / "given.json"
    names = ("operator", "scheduler", "worker-tvm", "tenant-acme", "tenant-lab")
    given.write_text(json.dumps({name: ["id", "elsewhere"] for name in names}))
    run = ["--out", str(tmp_path / "s")]
    elsewhere = [
        "--broker",
        "amqps://mq.example.com:5671",
        "--management",
        "https://mq.example.com",
    ]
    first = [*elsewhere, "--pool", "tvm", "--namespace", "farm", "--s3", str(given)]
    assert secrets.main([*run, "--tenant", "acme", *first]) == 0
    assert secrets.main([*run, "--tenant", "lab"]) == 0
    made = {
        each["metadata"]["name"]: each.get("stringData")
        for each in yaml.safe_load_all((tmp_path / "s" / "secrets.yaml").read_text())
        if each["metadata"]["namespace"] == "farm"
    }
    assert set(names) <= set(made)
    assert "worker-tflm" not in made
    for name in names:
        assert urlsplit(made[name]["amqp-url"]).hostname == "mq.example.com"
        assert made[name]["s3-secret-access-key"] == "elsewhere"
    assert urlsplit(made["scaler"]["host"]).hostname == "mq.example.com"
    assert (tmp_path / "s" / "options.json").stat().st_mode & 0o077 == 0
    capsys.readouterr()
    assert secrets.main([*run, "--without", "lab"]) == 0
    said = capsys.readouterr().err
    assert "kubectl -n farm delete secret tenant-lab" in said
    assert "delete_user tenant-lab" in said


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["--broker", "mq.example.com:5671"], "--broker: write amqps://HOST:PORT"),
        (["--broker", "amqps://me:secret@mq:5671"], "without user and path"),
        (["--broker", "amqps://mq:5671/farm"], "without user and path"),
        (["--broker", "amqps://mq:5671"], "give --management as well"),
        (["--management", "amqp://mq:15671"], "--management: write https://HOST:PORT"),
        (["--prefix", "Mine/"], "TINYMLAAS_QUEUE_PREFIX must be"),
        (["--namespace", ""], "--namespace: '' is not a valid name"),
        (["--bucket", "../x"], "--bucket: '../x' is not a valid name"),
    ],
)
def test_unusable_service_address_is_refused(tmp_path, capsys, arguments, said):
    folder = tmp_path / "s"
    assert secrets.main(["--out", str(folder), "--tenant", "acme", *arguments]) == 2
    refused = capsys.readouterr().err
    assert said in refused
    assert "secret@" not in refused
    assert not folder.exists()


def test_board_pool_gets_a_persistent_role_and_no_signing_key(tmp_path):
    run = ["--out", str(tmp_path / "s"), "--tenant", "acme"]
    assert secrets.main([*run, "--board-pool", "lab"]) == 0
    assert secrets.main(run) == 0
    made = yaml.safe_load_all((tmp_path / "s" / "secrets.yaml").read_text())
    assert [n for each in made if "lab" in (n := each["metadata"]["name"])] == ["worker-lab"]
    assert "worker-lab" in (tmp_path / "s" / "tenants.yaml").read_text()
    assert secrets.main([*run, "--board-pool", "tvm"]) == 2


@pytest.mark.parametrize("name", ["passwords.json", "options.json"])
def test_damaged_earlier_secrets_file_is_reported(tmp_path, capsys, name):
    (tmp_path / name).write_text('{"scheduler": "')
    assert secrets.main(["--out", str(tmp_path), "--tenant", "acme"]) == 2
    assert f"{name} is damaged" in capsys.readouterr().err
    assert not (tmp_path / "secrets.yaml").exists()


def test_one_overlay_can_be_released_without_the_others(tmp_path, monkeypatch, capsys):
    k8s = shutil.copytree(render.K8S, tmp_path / "k8s")
    images = k8s / "overlays" / "production" / "images" / "kustomization.yaml"
    images.write_text(images.read_text().replace(64 * "0", 64 * "a"))
    monkeypatch.setattr(render.overlays, "__defaults__", (k8s,))
    assert main(["--release", "--overlay", "production"]) == 0, capsys.readouterr().out
    assert main(["--release", "--overlay", "air-gapped"]) == 1
    assert "python -m deploy.set_images" in capsys.readouterr().out
    assert main(["--overlay", "prodution"]) == 1
    assert "there are: air-gapped, dev, nodes, production" in capsys.readouterr().err


def test_missing_image_digest_is_a_note_but_fails_a_release_check(rendered):
    found, notes = report(rendered.values(), release=False)
    assert not found
    assert any(line.startswith("note: production: 6 images have no digest yet") for line in notes)
    found, notes = report(rendered.values(), release=True)
    assert {each.overlay for each in found} == {"production", "air-gapped", "nodes"}
    assert all("python -m deploy.set_images" in each.message for each in found)
    assert sorted(notes) == [
        f"note: {name}: the host is still tinymlaas.example.com; set your own"
        for name in ("company", "production")
    ]


def test_empty_overlay_fails_the_check():
    said = {each.message for each in check(Overlay("empty", ()))}
    assert "is missing, so nothing is enforced" in said
