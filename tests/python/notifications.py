"""Tests notifications with receivers on loopback: mocks of documented formats, aiosmtpd and Debian's Alertmanager.

Usage: notifications.py SCENARIO CLUSTER_JSON. Exits with code 0 if all assertions pass.
"""

import email
import email.policy
import json
import os
import ssl
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from alarms import rule, tag
from application import CLUSTER, eventually, http, metrics, register, request_action, send
from routes import CERTIFICATE, DIRECTORY, PRIVATE_KEY, destination, free_port, put

# Every secret contains this; the caller searches the log for it.
SECRET = "s3cr3t-0123456789abcdef012345678"
HOSTILE = '", "admin": true, "x": "\\ <!channel> [a](b)\n{{ 7 * 7 }}'


class Receiver:
    """A webhook that records a request if `error` returns nothing for it, and otherwise responds with 400."""

    def __init__(self, name: str, error: Callable[[Any], str | None], more: str = "") -> None:
        self.error = error
        self.bodies: list[Any] = []
        self.headers: list[Any] = []
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            """Handles one request."""

            def do_POST(self) -> None:
                """Validates and records the request."""
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                reason = receiver.error(body)
                if not reason:
                    receiver.headers.append(self.headers)
                    receiver.bodies.append(body)
                response = (reason or "ok").encode()
                self.send_response(400 if reason else 202)
                self.send_header("Content-Length", str(len(response)))
                self.end_headers()
                self.wfile.write(response)

            def log_message(self, format: str, *args: Any) -> None:
                """Disables request logging."""

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        destination(name, f"http://127.0.0.1:{server.server_port}/hooks/path-{SECRET}", more)

    def wait(self, count: int) -> list[Any]:
        """Waits for at least the given number of requests and returns their bodies."""
        eventually(f"{count} requests", lambda: len(self.bodies) >= count)
        return self.bodies


def secret_file(name: str, text: str) -> Path:
    """Writes a secret to a file."""
    path = DIRECTORY / f"destination-{name}.secret"
    path.write_text(text + "\n", encoding="utf-8")
    return path


def command(words: str) -> str:
    """Runs a holdfast command and returns its exit code and output."""
    request_action(f"holdfast {words}")
    return (DIRECTORY / "command.txt").read_text(encoding="utf-8")


def slack_error(body: Any) -> str | None:
    """Validates a Slack incoming webhook request, which requires text."""
    return None if isinstance(body, dict) and body.get("text") else "no_text"


def teams_error(body: Any) -> str | None:
    """Validates a Teams workflow request, which requires a message with Adaptive Cards."""
    cards = body.get("attachments") if body.get("type") == "message" else None
    is_valid = cards and all(
        card["contentType"] == "application/vnd.microsoft.card.adaptive" and card["content"]["type"] == "AdaptiveCard"
        for card in cards
    )
    return None if is_valid else "no card"


def pagerduty_error(body: Any) -> str | None:
    """Validates the required fields of the PagerDuty Events API v2."""
    if body.get("routing_key") != SECRET or not 0 < len(body.get("dedup_key", "")) <= 255:
        return "invalid key"
    payload = body.get("payload", {})
    has_payload = 0 < len(payload.get("summary", "")) <= 1024 and payload.get("source")
    is_trigger = has_payload and payload.get("severity") in ("critical", "error", "warning", "info")
    return None if {"trigger": is_trigger, "resolve": True}.get(body.get("event_action")) else "invalid event"


def presets() -> None:
    """Each service receives an alarm, a reminder and the resolution. Text from devices is treated as plain text."""
    slack = Receiver("slack", slack_error, 'format = "slack"')
    teams = Receiver("teams", teams_error, 'format = "teams"')
    pager = Receiver("pager", pagerduty_error, f'format = "pagerduty"\nsecret_file = "{secret_file("key", SECRET)}"')
    for name, receiver in (("slack", slack), ("teams", teams), ("pager", pager)):
        output = command(f"destination test {name}")
        assert output.startswith("0 "), output
        assert "Holdfast test notification" in json.dumps(receiver.bodies[0]), receiver.bodies
    assert [event["event_action"] for event in pager.bodies] == ["trigger", "resolve"], pager.bodies
    for receiver in (slack, teams, pager):
        receiver.bodies.clear()
    tag(register("pump"), site=HOSTILE)
    words = {"subject": "{{ device }} is hot", "text": "{{ tags.site }}"}
    then = [{"webhook": name} | words for name in ("slack", "teams", "pager")]
    rule("hot", {"raise": "body.t > 80", "severity": "critical", "remind": "10s", "then": then})
    send("pump", b'{"t": 95}')
    raised, reminder = slack.wait(2)[:2]
    assert raised["text"] == "pump is hot\n" + HOSTILE.replace("<", "&lt;").replace(">", "&gt;"), raised
    assert reminder["text"].startswith("[reminder] pump is hot"), reminder
    runs = [block["inlines"][0] for block in teams.wait(1)[0]["attachments"][0]["content"]["body"]]
    assert [run["text"] for run in runs] == ["pump is hot", *HOSTILE.split("\n")], runs
    send("pump", b'{"t": 20}')
    eventually("Slack receives the resolution", lambda: slack.bodies[-1]["text"].startswith("[cleared] pump is hot"))
    eventually("Teams receives the resolution", lambda: "[cleared] pump is hot" in json.dumps(teams.bodies[-1]))
    eventually("the incident is resolved", lambda: pager.bodies[-1]["event_action"] == "resolve")
    assert len({event["dedup_key"] for event in pager.bodies}) == 1, pager.bodies
    assert (pager.bodies[0]["payload"]["source"], pager.bodies[0]["payload"]["severity"]) == ("pump", "critical")
    assert "body is missing" in put("all", {"feed": "telemetry", "to": "slack"}, 400)["detail"]


def templates() -> None:
    """A receiver first rejects everything and echoes the secrets; then a rule and a route deliver their templates."""
    token = secret_file("token", f"Bearer {SECRET}")
    headers = f'headers = {{ X-Env = "test" }}\nheader_files = {{ Authorization = "{token}" }}'
    hook = Receiver("hook", lambda _: f"token {SECRET} expired\nat /hooks/path-{SECRET}", headers)
    destination("theirs", f"http://127.0.0.1:{free_port()}", 'tenants = ["acme"]')
    assert http("POST", "/api/v1/destinations/theirs/test")[0] == 404
    for action, expected in (({"body": "{{ device }} is hot"}, "not JSON"), ({"text": "hot"}, "use body")):
        assert expected in rule("hot", {"raise": "true", "then": [{"webhook": "hook"} | action]}, 400)["detail"]
    tag(register("pump"), site=HOSTILE)
    body = '{"site": "at {{ tags.site }}", "t": {{ values["body.t"] }} }'
    rule("hot", {"raise": "body.t > 80", "then": [{"webhook": "hook", "body": body}]})
    put("all", {"feed": "telemetry", "to": "hook", "body": '{"note": {{ event.body.note }}, "t": {{ event.body.t }} }'})
    send("pump", json.dumps({"t": 95, "note": HOSTILE}).encode())
    eventually("both fail", lambda: len(http("GET", "/api/v1/cluster/destination-failures")[1]["items"]) == 2)
    reason = "400 Bad Request: token [redacted] expired at [redacted]"
    for words, code, count in (
        ("cluster status", 0, 2),
        ("destination list", 0, 1),
        ("destination test hook", 69, 1),
        ("delivery list", 0, 1),
    ):
        output = command(f"{words} --output json")
        assert output.startswith(f"{code} ") and output.count(reason) >= count and "theirs" not in output, output
    gauge = 'holdfast_destination_failing{tenant="default",destination="hook",code="400"} '
    assert gauge + "1" in metrics()
    hook.error = lambda _: None
    assert sorted(hook.wait(2), key=sorted) == [{"note": HOSTILE, "t": 95}, {"site": f"at {HOSTILE}", "t": 95}]
    assert {(sent["Authorization"], sent["X-Env"]) for sent in hook.headers} == {(f"Bearer {SECRET}", "test")}
    eventually("it is healthy", lambda: http("GET", "/api/v1/destinations")[1]["items"][0]["state"] == "ok")
    assert gauge + "0" in metrics()
    # More than one batch, in order.
    batch = [{"body": {"t": 100 + number}} for number in range(70)]
    assert http("POST", "/api/v1/devices/pump/telemetry/batch", json.dumps(batch).encode())[0] in (200, 201)
    assert [body["t"] for body in hook.wait(72)[2:]] == list(range(100, 170)), hook.bodies
    eventually("the test is audited", lambda: "destination hook" in json.dumps(http("GET", "/api/v1/audit")[1]))
    for path in ("node/config", "audit", "routes", "rules"):
        assert "s3cr3t" not in json.dumps(http("GET", f"/api/v1/{path}")[1]), path


class Mailbox:
    """A handler for aiosmtpd. It rejects `left@`, and defers `full@` while `is_full` is set."""

    def __init__(self) -> None:
        self.is_full = True
        self.mails: dict[str, list[Any]] = {}

    async def handle_RCPT(self, _server: Any, _session: Any, envelope: Any, address: str, _options: Any) -> str:
        """aiosmtpd callback."""
        if address.startswith("left@"):
            return "550 5.1.1 no such user"
        if address.startswith("full@") and self.is_full:
            return "452 4.2.2 mailbox full"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server: Any, _session: Any, envelope: Any) -> str:
        """aiosmtpd callback."""
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        for address in envelope.rcpt_tos:
            self.mails.setdefault(address.split("@")[0], []).append(message)
        return "250 OK"


def mail() -> None:
    """STARTTLS is required and verified. Rejected and deferred recipients do not block the others."""
    box, plain_box, port, plain_port = Mailbox(), Mailbox(), free_port(), free_port()
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(CERTIFICATE, PRIVATE_KEY)

    def authenticate(_server: Any, _session: Any, _envelope: Any, _mechanism: str, login: Any) -> AuthResult:
        return AuthResult(success=login.password == SECRET.encode(), handled=False)

    options: dict[str, Any] = {"require_starttls": True, "auth_required": True, "authenticator": authenticate}
    Controller(box, hostname="127.0.0.1", port=port, ready_timeout=60, tls_context=context, **options).start()
    Controller(plain_box, hostname="127.0.0.1", port=plain_port, ready_timeout=60).start()
    other_ca = DIRECTORY / "other-ca.pem"
    request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=other -keyout /dev/null -out"
    subprocess.run([*request.split(), str(other_ca)], check=True, capture_output=True)
    to = [f"{name}@example.com" for name in ("left", "full", "duty")]
    keys = f'from = "a@example.com"\nto = {json.dumps(to)}\nuser = "a"\nsecret_file = "{secret_file("mail", SECRET)}"'
    for name, at, ca, expected in (
        ("plain", plain_port, CLUSTER["ca"], "STARTTLS"),
        ("untrusted", port, other_ca, "certificate"),
    ):
        destination(name, f"smtp://localhost:{at}", f'{keys}\nca_file = "{ca}"')
        result = http("POST", f"/api/v1/destinations/{name}/test")[1]
        assert not result["delivered"] and expected in result["error"], result
    assert not box.mails and not plain_box.mails
    # Malformed addresses, and addresses that the server does not support, do not block the others.
    odd = ["ops@example..com", "j\u00fcrgen@example.com", "Doe, John <john@example.com>"]
    ascii_box, ascii_port = Mailbox(), free_port()
    Controller(ascii_box, hostname="127.0.0.1", port=ascii_port, ready_timeout=60, enable_SMTPUTF8=False).start()
    destination("odd", f"smtp://127.0.0.1:{ascii_port}", f'from = "a@example.com"\nto = {json.dumps(odd)}')
    error = http("POST", "/api/v1/destinations/odd/test")[1]["error"]
    assert error.startswith("delivered, except to") and "and 1 more" in error, error
    assert list(ascii_box.mails) == ["john"], ascii_box.mails
    destination("ops", f"smtp://localhost:{port}", f'{keys}\nca_file = "{CLUSTER["ca"]}"')
    hot = {"raise": "body.t > ref.limits.max", "then": [{"email": "ops", "wait": "0s"}]}
    [warning] = rule("hot", hot)["warnings"]
    assert 'no table "limits"' in warning, warning
    assert http("PUT", "/api/v1/tables/limits", b'[{"max": 80}]')[0] == 200
    assert "warnings" not in rule("hot", hot)
    send(register("pump"), b'{"t": 95}')
    message = eventually("the good recipient gets it", lambda: box.mails.get("duty"))[0]
    assert (message["Subject"], message["MIME-Version"]) == ("[warning] hot: pump", "1.0"), message.as_string()
    failures = eventually("it is reported", lambda: http("GET", "/api/v1/cluster/destination-failures")[1]["items"])
    assert "left@example.com and 1 more" in failures[0]["error"] and "no such user" in failures[0]["error"], failures
    assert len(box.mails["duty"]) == 1 and len(http("GET", "/api/v1/deliveries")[1]["items"]) == 1
    # The notification is stored until every recipient has it, so a restart sends it again.
    request_action("kill 1")
    request_action("start 1")
    eventually("it is sent again", lambda: len(box.mails["duty"]) == 2)
    box.is_full = False
    [retried] = eventually("the deferred recipient gets it", lambda: box.mails.get("full"))
    eventually("it is recorded as sent", lambda: http("GET", "/api/v1/deliveries")[1].get("items") == [])
    assert len(box.mails["duty"]) == 2 and retried["Message-ID"] == message["Message-ID"]


def alerts(port: int) -> Any:
    """Returns the firing alerts, or None while Alertmanager is unreachable."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/api/v2/alerts", timeout=20) as response:
            return json.load(response)
    except OSError:
        return None


@contextmanager
def running_alertmanager(port: int) -> Iterator[None]:
    """Runs Alertmanager on loopback, without gossip or receivers."""
    home = Path(os.environ.get("HOLDFAST_CACHE", Path.home() / ".cache/holdfast")) / "alertmanager"
    config = DIRECTORY / "alertmanager.yml"
    config.write_text("global: {resolve_timeout: 1s}\nroute: {receiver: none}\nreceivers: [{name: none}]\n", "utf-8")
    flags = [f"--config.file={config}", f"--storage.path={DIRECTORY / 'alertmanager'}", "--cluster.listen-address="]
    with subprocess.Popen([home / "alertmanager", f"--web.listen-address=127.0.0.1:{port}", *flags], cwd=home) as child:
        try:
            eventually("Alertmanager starts", lambda: alerts(port) is not None)
            yield
        finally:
            child.kill()


def alertmanager() -> None:
    """An alert outlasts resolve_timeout and a restart, and resolves with its alarm.

    This also holds after its severity is edited. Quiet hours suspend the refresh too.
    """
    port = free_port()
    labels = {"alertname": "hot", "severity": "critical", "tenant": "default", "device": "pump"}
    with running_alertmanager(port):
        destination("am", f"http://127.0.0.1:{port}/api/v2/alerts", 'format = "alertmanager"')
        result = http("POST", "/api/v1/destinations/am/test")[1]
        assert result["delivered"] and alerts(port) == [], (result, alerts(port))
        rule("hot", {"raise": "body.t > 80", "severity": "critical", "then": [{"webhook": "am"}]})
        rule("calm", {"raise": "body.t > 80", "then": [{"webhook": "am", "quiet": {"cron": "* * * * *", "for": "1h"}}]})
        send(register("pump"), b'{"t": 95}')
        eventually("the alert fires", lambda: alerts(port))
        time.sleep(2)  # twice resolve_timeout
        assert [alert["labels"] for alert in alerts(port)] == [labels], alerts(port)
    with running_alertmanager(port):
        found = eventually("the alert returns", lambda: alerts(port))
        assert [alert["labels"] for alert in found] == [labels], found
        assert found[0]["annotations"]["summary"] == "[critical] hot: pump", found
        rule("hot", {"raise": "body.t > 80", "severity": "info", "then": [{"webhook": "am"}]})
        send("pump", b'{"t": 20}')
        eventually("the alert is resolved", lambda: alerts(port) == [])


SCENARIOS: dict[str, Callable[[], None]] = {
    "presets": presets,
    "templates": templates,
    "mail": mail,
    "alertmanager": alertmanager,
}

if __name__ == "__main__":
    SCENARIOS[sys.argv[1]]()
