"""Lists the environment variables, and writes their reference page."""

from __future__ import annotations

from typing import NamedTuple


class Variable(NamedTuple):
    """An environment variable: which processes read it, what it sets, and what holds without it."""

    name: str
    readers: str
    meaning: str
    default: str = "–"


def _secret_file(name: str, readers: str) -> Variable:
    meaning = f"a [file with the value](connections.md#secrets) of `{name}`"
    return Variable(f"{name}_FILE", readers, meaning)


_SPANS = (
    "where spans are sent, by OTLP over HTTP. OpenTelemetry's other variables work too: "
    "[traces](../farm/observability.md#traces)"
)
VARIABLES = (
    Variable("OTEL_EXPORTER_OTLP_ENDPOINT", "scheduler, workers", _SPANS, "no spans"),
    Variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "scheduler, workers", _SPANS, "no spans"),
    Variable(
        "TINYMLAAS_AMQP_URL",
        "clients, farm",
        "RabbitMQ: `amqp://user:secret@host:port/%2F` or `amqps://…`; several with commas",
    ),
    _secret_file("TINYMLAAS_AMQP_URL", "clients, farm"),
    Variable(
        "TINYMLAAS_API_ACCESS",
        "scheduler",
        "a TOML file of [tokens with scopes, and OIDC providers]"
        "(../farm/tenants.md#give-out-tokens)",
    ),
    Variable(
        "TINYMLAAS_API_AUDIENCE",
        "clients",
        "the audience of the tokens that a client gets from "
        "[GitHub Actions](../farm/sign-in.md#github-actions)",
        "the farm's URL",
    ),
    Variable("TINYMLAAS_API_TOKEN", "clients", "the tenant's token, from `farm up --private`"),
    Variable(
        "TINYMLAAS_API_TOKENS",
        "scheduler",
        "`TENANT=TOKEN` for each token of the [HTTP API](../farm/tenants.md#give-out-tokens), "
        "separated by commas "
        "or spaces; a token has 16 to 256 ASCII characters",
        "no API",
    ),
    _secret_file("TINYMLAAS_API_TOKENS", "scheduler"),
    Variable(
        "TINYMLAAS_API_TOKEN_FILE",
        "clients",
        "a file with the token, which is [read for each request](http.md#renewal-of-tokens); it "
        "takes "
        "precedence over `TINYMLAAS_API_TOKEN`",
    ),
    Variable(
        "TINYMLAAS_API_URL",
        "clients",
        "the address of the HTTP API, from `farm up`; "
        "`compile` [then uses that farm](../service/http-api.md#with-tinymlaas)",
    ),
    Variable(
        "TINYMLAAS_BOARDS",
        "command line",
        "folders with [board profiles](../models/choose-a-board.md#add-a-board) of your own, "
        "separated as in "
        "`PATH`",
    ),
    Variable(
        "TINYMLAAS_BOARD_POOLS",
        "scheduler",
        "[pools of real boards](../farm/run-a-farm.md#boards) as `POOL=BOARD`, separated by commas",
        "none",
    ),
    Variable(
        "TINYMLAAS_CA_FILE",
        "clients, farm",
        "[private CAs](connections.md#certificates), which every connection trusts beside the "
        "system's",
    ),
    Variable(
        "TINYMLAAS_CLIENT_CERT_FILE",
        "clients, farm",
        "client certificate in PEM, for RabbitMQ and for the HTTP API",
    ),
    Variable(
        "TINYMLAAS_CLIENT_KEY_FILE",
        "clients, farm",
        "key of the client certificate in PEM, without a passphrase",
        "the certificate's file",
    ),
    Variable(
        "TINYMLAAS_CMSIS_NN_ROOT",
        "command line, workers",
        "[Arm's CMSIS-NN sources](../models/choose-a-compiler.md#cmsis-nn-and-tflm), "
        "or an SDK that has them",
    ),
    Variable(
        "TINYMLAAS_COMPILERS",
        "command line, farm",
        "folders with [compilers](../models/add-a-compiler.md) of your own, separated as in `PATH`",
    ),
    Variable("TINYMLAAS_DEBUG", "command line", "if set, an internal error prints its traceback"),
    Variable(
        "TINYMLAAS_DEFECT_LOG",
        "command line, scheduler",
        "file that gets a line for each candidate of a built-in compiler that does not build "
        "or is wrong",
    ),
    Variable(
        "TINYMLAAS_DEVICES_ADDRESS",
        "device server",
        "`HOST[:PORT]` that devices contact, behind a load balancer or NAT (also `--address`)",
        "the address that was asked",
    ),
    Variable(
        "TINYMLAAS_DEVICES_HOST",
        "device server",
        "the address where devices reach it over DTLS (also `--host`)",
        "`127.0.0.1`",
    ),
    Variable(
        "TINYMLAAS_DEVICES_URL",
        "command line",
        "where `devices simulate` registers; `farm up` writes it",
        "`coap://127.0.0.1:5683`",
    ),
    Variable(
        "TINYMLAAS_DRAIN_SECONDS",
        "workers",
        "how long a task may go on after SIGTERM (also `--drain-seconds`)",
        "until it is done",
    ),
    Variable(
        "TINYMLAAS_HTTP_EARLY_ANSWER",
        "scheduler",
        "`1` [begins the answer](http.md#through-a-proxy) to a long `?wait=` after 45 seconds, for "
        "a proxy whose time limit you cannot raise",
        "`0`",
    ),
    Variable("TINYMLAAS_HTTP_HOST", "scheduler, workers", "address to listen on", "`127.0.0.1`"),
    Variable(
        "TINYMLAAS_HTTP_PORT",
        "scheduler, workers",
        "port of metrics, health checks and status page (also `--http-port`)",
        "a free one; the log names it",
    ),
    Variable(
        "TINYMLAAS_HTTP_PREFIX",
        "scheduler",
        "[path](../farm/network.md#a-path-prefix) at which a proxy serves the pages and the HTTP "
        "API, "
        "as in `/tinymlaas`",
        "the header `X-Forwarded-Prefix`, else none",
    ),
    Variable(
        "TINYMLAAS_JOB_MEMORY",
        "workers",
        "upper limit for the memory of every step in the sandbox, as in `4GiB`; it covers all "
        "processes and files of the step",
        "[each step's own limit](limits.md#limits-of-a-job)",
    ),
    Variable(
        "TINYMLAAS_KEYRING",
        "clients, command line, scheduler, workers",
        "the [keyring](../concepts/security-model.md#signing) that says whose modules and stored "
        "results are "
        "trusted; the scheduler reads there which modules need a new signature",
        "your own keys",
    ),
    Variable(
        "TINYMLAAS_KEYS",
        "command line, workers",
        "folder of the signing keys, and of the keyrings that a client has seen; a pool's key is "
        "made by its first signer",
        "`~/.config/tinymlaas`",
    ),
    Variable(
        "TINYMLAAS_LOG_FORMAT",
        "scheduler, workers, signer",
        "`console` for people, or `json`: [logs](../farm/observability.md#logs)",
        "`console`",
    ),
    Variable(
        "TINYMLAAS_LOG_LEVEL",
        "scheduler, workers",
        "`DEBUG`, `INFO`, `WARNING` or `ERROR`",
        "`INFO`",
    ),
    Variable(
        "TINYMLAAS_METRICS_<PROCESS>",
        "your own programs",
        "address of a process's metrics, as in `TINYMLAAS_METRICS_SCHEDULER`; `farm up` writes it "
        "into its `env` file",
    ),
    Variable(
        "TINYMLAAS_NO_SANDBOX",
        "command line, Python",
        "`1` runs parsers and compilers [without the "
        "sandbox](../concepts/security-model.md#without-a-sandbox), "
        "as `--no-sandbox` does; a farm ignores it",
        "`0`",
    ),
    Variable(
        "TINYMLAAS_POLICY",
        "scheduler",
        "TOML file with [limits and tenant classes](../farm/tenants.md#set-limits-and-shares)",
        "the defaults there",
    ),
    Variable(
        "TINYMLAAS_POOLS",
        "scheduler",
        "names of all worker pools, separated by commas",
        "`prepare` and the installed compilers",
    ),
    Variable(
        "TINYMLAAS_QUEUE_PREFIX",
        "clients, farm",
        "prefix for all names on RabbitMQ, so that several farms can share one broker",
        "none",
    ),
    Variable(
        "TINYMLAAS_RABBITMQ_SERVER",
        "`farm up`",
        "the program `rabbitmq-server` to start, with `rabbitmqctl` beside it; 3.10, 4.0 "
        "and 4.2 are tested",
        "Debian's",
    ),
    Variable(
        "TINYMLAAS_READDED_TENANTS",
        "scheduler",
        "when removed tenants were [added again](../farm/tenants.md#add-a-removed-tenant-again), "
        "as in "
        "`lab=2027-01-31T09:30:00Z`; earlier entries of the access file do not admit to them",
        "none",
    ),
    Variable(
        "TINYMLAAS_REMOVED_TENANTS",
        "scheduler",
        "[removed tenants](../farm/tenants.md), separated by commas or spaces; their "
        "tokens and jobs are refused, and their webhooks are not called",
        "none",
    ),
    Variable(
        "TINYMLAAS_S3_ACCESS_KEY_ID",
        "clients, farm",
        "key for the farm's store, so that AWS's variables stay free for a bucket of your own",
        "boto3's credentials",
    ),
    _secret_file("TINYMLAAS_S3_ACCESS_KEY_ID", "clients, farm"),
    Variable(
        "TINYMLAAS_S3_ADDRESSING",
        "clients, farm",
        "`virtual` puts the bucket into the host's name, `path` into the path",
        "the AWS profile's `addressing_style`, or `auto`: virtual on AWS, else path",
    ),
    Variable(
        "TINYMLAAS_S3_BUCKET",
        "clients, farm",
        "bucket, created if it does not exist; `BUCKET/PREFIX` keeps all objects under a prefix",
    ),
    Variable(
        "TINYMLAAS_S3_ENDPOINT",
        "clients, farm",
        "S3 server. By default, region and credentials are boto3's: `AWS_ACCESS_KEY_ID`, "
        "`AWS_SECRET_ACCESS_KEY`, `AWS_DEFAULT_REGION`, …",
        "`AWS_ENDPOINT_URL`, the AWS profile's, or AWS",
    ),
    Variable("TINYMLAAS_S3_REGION", "clients, farm", "region of the farm's store", "boto3's"),
    Variable(
        "TINYMLAAS_S3_SECRET_ACCESS_KEY", "clients, farm", "secret of `TINYMLAAS_S3_ACCESS_KEY_ID`"
    ),
    _secret_file("TINYMLAAS_S3_SECRET_ACCESS_KEY", "clients, farm"),
    Variable(
        "TINYMLAAS_S3_SESSION_TOKEN", "clients, farm", "token of that key, if it is temporary"
    ),
    _secret_file("TINYMLAAS_S3_SESSION_TOKEN", "clients, farm"),
    Variable(
        "TINYMLAAS_S3_SSE",
        "clients, farm",
        "server-side encryption that each upload asks for: `AES256`, `aws:kms` or `aws:kms:dsse`",
        "the bucket's own",
    ),
    Variable(
        "TINYMLAAS_S3_SSE_KMS_KEY_ID",
        "clients, farm",
        "the KMS key for it; implies `aws:kms`",
        "AWS's key for S3",
    ),
    Variable(
        "TINYMLAAS_SANDBOX_LIMITS",
        "command line, workers",
        "limits of sandbox steps, as in `compile.memory=2GiB, simulate.seconds=900`",
        "[the table](limits.md#limits-of-a-job)",
    ),
    Variable(
        "TINYMLAAS_SEAWEEDFS_MASTER",
        "command line",
        "URL of SeaweedFS's master, which `store erase` asks to "
        "[remove the deleted bytes](store-rules.md#erasure)",
        "they stay",
    ),
    Variable(
        "TINYMLAAS_SIGNER",
        "workers, clients",
        "socket of a signer that runs elsewhere (`python -m tinymlaas.signer --pool NAME --socket "
        "PATH`); for a client it stands for the own key, also for images",
        "the worker starts its own signer, which ends with it",
    ),
    Variable(
        "TINYMLAAS_SIMULATOR",
        "command line, workers",
        "`qemu` or `unicorn`: the [simulator](verification.md#choose-the-simulator) for Cortex-M "
        "and RV32",
        "QEMU if it is installed, else Unicorn",
    ),
    Variable(
        "TINYMLAAS_STATUS_PROXY_FROM",
        "scheduler",
        "networks from which the header of the next line is trusted, separated by commas, as in "
        "`10.1.0.0/16`",
    ),
    Variable(
        "TINYMLAAS_STATUS_PROXY_HEADER",
        "scheduler",
        "header in which an authenticating proxy names the user of the [status "
        "page](../farm/run-a-farm.md#status-page), as in `X-Forwarded-User`",
    ),
    Variable(
        "TINYMLAAS_STATUS_TOKEN",
        "scheduler",
        "token that opens the [status page](../farm/run-a-farm.md#status-page): 16 to 256 ASCII "
        "characters "
        "without spaces",
        "no page, unless a proxy is set",
    ),
    _secret_file("TINYMLAAS_STATUS_TOKEN", "scheduler"),
    Variable(
        "TINYMLAAS_STORE",
        "command line",
        "folder for finished work; a repeated request is answered from there without compiling",
        "`~/.local/share/tinymlaas/store`",
    ),
    Variable("TINYMLAAS_TENANT", "clients", "tenant whose jobs are sent and shown", "`default`"),
    Variable(
        "TINYMLAAS_TFLM_ROOT",
        "command line, workers",
        "[TensorFlow Lite Micro's sources](../models/choose-a-compiler.md#cmsis-nn-and-tflm), "
        "or an SDK that has them",
    ),
    Variable(
        "TINYMLAAS_TOOLCHAIN",
        "command line, workers",
        "`gcc` or `zig` to force one, or folders with "
        "[toolchains](toolchains.md) of your own, separated as in `PATH`",
        "the system's gcc, else zig",
    ),
    Variable(
        "TINYMLAAS_UNSAFE_NO_SANDBOX",
        "command line, workers",
        "as `TINYMLAAS_NO_SANDBOX`, and also for a farm's workers, as `--unsafe-no-sandbox` does",
        "`0`",
    ),
    Variable(
        "TINYMLAAS_UNSAFE_OLD_BROKER",
        "`farm up`, scheduler",
        "`1` lets several tenants share a RabbitMQ that "
        "[cannot keep them apart](../farm/tenants.md#several-tenants-need-a-recent-rabbitmq)",
        "`0`",
    ),
    Variable(
        "TINYMLAAS_WEBHOOK_HOSTS",
        "scheduler",
        "[hosts that webhooks may be sent to](../service/webhooks.md#allow-hosts), separated by "
        "commas",
        "none: webhooks are off",
    ),
    Variable(
        "TINYMLAAS_WEED",
        "`farm up`",
        "[your own SeaweedFS program](threats.md#whose-programs-we-run), 4.18 or newer",
        "the one that pip has installed",
    ),
)
HEAD = """\
# Environment variables

A process of a farm checks its environment when it starts.
It names everything that is wrong or missing, and ends with status 2.

`farm` stands for scheduler, workers and `tinymlaas farm`.
`XDG_CACHE_HOME`, `XDG_CONFIG_HOME` and `XDG_DATA_HOME` are honoured.
[Connections](connections.md) has the variables for proxies, and those of other programs for CAs.
Without a home folder that can be written, only `TINYMLAAS_KEYS` must name a folder that can.
Commands then do without their caches, and say so.

| variable | read by | meaning | default |
| --- | --- | --- | --- |
"""


def page() -> str:
    """Return the page."""
    return HEAD + "".join(
        f"| `{one.name}` | {one.readers} | {one.meaning} | {one.default} |\n" for one in VARIABLES
    )
