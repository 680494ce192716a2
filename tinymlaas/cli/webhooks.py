"""The commands `tinymlaas webhooks …`."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli.arguments import FarmOption, JsonOption
from tinymlaas.cli.output import Output

if TYPE_CHECKING:
    from tinymlaas.client.jobs.http.webhooks import HttpWebhooks
    from tinymlaas.contract.webhooks import Webhook, WebhookDelivery

app = typer.Typer(
    help="Have a farm call your server when a job or rollout ends.",
    no_args_is_help=True,
    add_completion=False,
)

Id = Annotated[str, typer.Argument(metavar="ID", help="As 'tinymlaas webhooks list' shows it.")]
_SHOWN_ONCE = "keep the secret: it is not shown again"


@app.command("add")
def add(
    url: Annotated[str, typer.Argument(metavar="URL", help="Your server's address.")],
    event: Annotated[
        list[str] | None,
        typer.Option(metavar="TYPE", help="job.ended or rollout.ended; repeatable. Default: both."),
    ] = None,
    farm: FarmOption = None,
    as_json: JsonOption = False,
) -> None:
    """Register a webhook, and print the secret that signs its requests."""
    events = " ".join(event or ()).lower().replace(",", " ").split()
    output = Output(as_json)
    webhook = _open_webhooks_client(farm).add(url, events)
    if as_json:
        output.json(webhook)
        return
    output.columns([("id", webhook.id), ("secret", webhook.secret)])
    output.notices([_SHOWN_ONCE])


@app.command("list")
def list_webhooks(farm: FarmOption = None, as_json: JsonOption = False) -> None:
    """List your webhooks, each with the problem of its last attempt."""
    output = Output(as_json)
    webhook_list = _open_webhooks_client(farm).list()
    if as_json:
        output.json(webhook_list)
    elif webhook_list.webhooks:
        output.columns(
            (w.id, w.url, ",".join(w.events), _format_state(w)) for w in webhook_list.webhooks
        )
    else:
        output.line("you have no webhooks")


@app.command("deliveries")
def deliveries(
    webhook_id: Id,
    limit: Annotated[
        int, typer.Option(min=1, max=100, metavar="N", help="How many attempts to list.")
    ] = 20,
    farm: FarmOption = None,
    as_json: JsonOption = False,
) -> None:
    """List the latest attempts to call a webhook, and how each ended."""
    output = Output(as_json)
    history = _open_webhooks_client(farm).deliveries(webhook_id, limit)
    if as_json:
        output.json(history)
    elif history.deliveries:
        output.columns(
            (
                _format_utc(d.time),
                d.event,
                d.subject or "",
                f"attempt {d.attempt}",
                _format_outcome(d),
            )
            for d in history.deliveries
        )
    else:
        output.line("no attempt is recorded for this webhook")


@app.command("rotate")
def rotate(
    webhook_id: Id,
    overlap: Annotated[
        str,
        typer.Option(
            metavar="TIME", help="How long deliveries are also signed with the old secret: 0 to 7d."
        ),
    ] = "24h",
    farm: FarmOption = None,
    as_json: JsonOption = False,
) -> None:
    """Give a webhook a new secret, and print it."""
    output = Output(as_json)
    rotated = _open_webhooks_client(farm).rotate(webhook_id, overlap)
    if as_json:
        output.json(rotated)
        return
    output.columns([("secret", rotated.secret)])
    output.notices(
        [
            _SHOWN_ONCE,
            "deliveries are also signed with the old secret until "
            f"{_format_utc(rotated.overlap_ends)}",
        ]
    )


@app.command("remove")
def remove(webhook_id: Id, farm: FarmOption = None, as_json: JsonOption = False) -> None:
    """Delete a webhook, and the events that wait to be sent to it."""
    output = Output(as_json)
    left = _open_webhooks_client(farm).remove(webhook_id)
    if as_json:
        output.json(left)
    else:
        output.line(f"removed {webhook_id}")


def _open_webhooks_client(farm: str | None) -> HttpWebhooks:
    from tinymlaas.client.jobs.http.client import HttpClient

    return HttpClient(farm).webhooks


def _format_state(webhook: Webhook) -> str:
    return f"disabled: {webhook.problem}" if webhook.disabled else webhook.problem


def _format_outcome(delivery: WebhookDelivery) -> str:
    if not delivery.problem:
        return "delivered"
    if delivery.next_attempt is None:
        return f"abandoned: {delivery.problem}"
    return f"{delivery.problem}; next attempt at {_format_utc(delivery.next_attempt)}"


def _format_utc(time: datetime) -> str:
    return f"{time.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"
