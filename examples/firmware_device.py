#!/usr/bin/env python3
"""Reference device for the firmware protocol (docs/devices/firmware-updates.md). Needs paho-mqtt 2.

A directory stands in for flash memory: `staged.bin` is the downloaded image, `firmware.bin` the running one, and
`state.json` what a boot loader would keep. A new MQTT connection stands in for the reboot.
"""

import argparse
import hashlib
import http.client
import itertools
import json
import logging
import queue
import subprocess
import threading
import time
import urllib.error
import urllib.request
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import paho.mqtt.client as mqtt
from paho.mqtt.enums import CallbackAPIVersion

Json = dict[str, Any]
TIMEOUT_SECS = 30
DOWNLOAD_ATTEMPTS = 5
log = logging.getLogger("device")


class UpdateError(Exception):
    """The update failed; the message is reported as `error`."""


@dataclass
class State:
    """Survives reboots. All fields but `staged` are the members of `reported.firmware`."""

    version: str
    job: str | None = None
    state: str = "idle"
    error: str | None = None
    staged: str | None = None  # the version that the next boot tries


class Twin:
    """One MQTT connection. Its methods raise ConnectionError when it has to be replaced."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.prefix = f"devices/{options.id}/twin"
        self.changed = threading.Event()
        self.answers: queue.Queue[mqtt.MQTTMessage] = queue.Queue()
        self.request_ids = itertools.count(1)
        self.client = mqtt.Client(CallbackAPIVersion.VERSION2, client_id=options.id, reconnect_on_failure=False)
        if options.password_file:
            self.client.username_pw_set(options.id, options.password_file.read_text().strip())
        if options.ca:
            self.client.tls_set(options.ca)
        self.client.on_message = self.on_message
        self.client.on_disconnect = lambda *_: self.changed.set()
        self.client.connect(options.host, options.port)
        self.client.subscribe([(f"{self.prefix}/res/#", 1), (f"{self.prefix}/desired", 1)])
        self.client.loop_start()

    def on_message(self, _client: mqtt.Client, _data: object, message: mqtt.MQTTMessage) -> None:
        if message.topic.endswith("/desired"):
            self.changed.set()
        else:
            self.answers.put(message)

    def request(self, operation: str, body: str = "") -> Json:
        sent = self.client.publish(f"{self.prefix}/{operation}/{next(self.request_ids)}", body, qos=1)
        if sent.rc != mqtt.MQTT_ERR_SUCCESS:
            raise ConnectionError(mqtt.error_string(sent.rc))
        try:
            answer: Json = json.loads(self.answers.get(timeout=TIMEOUT_SECS).payload)
        except queue.Empty:
            raise ConnectionError(f"no answer to twin/{operation}") from None
        if answer["status"] >= 300:
            raise ConnectionError(f"twin/{operation} was refused: {answer}")
        return answer

    def order(self) -> Json:
        """The current order; empty if there is none. Reading the twin is simpler than merging patches."""
        order = self.request("get")["desired"].get("firmware")
        return order if isinstance(order, dict) else {}

    def close(self) -> None:
        self.client.disconnect()
        self.client.loop_stop()


class Device:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.flash: Path = options.dir
        self.flash.mkdir(parents=True, exist_ok=True)
        stored = self.flash / "state.json"
        self.state = State(**json.loads(stored.read_text())) if stored.exists() else State(options.version)

    def set_state(self, state: str, error: str | None = None) -> None:
        self.state.state, self.state.error = state, error
        draft = self.flash / "state.new"
        draft.write_text(json.dumps(asdict(self.state)))
        draft.replace(self.flash / "state.json")
        log.info("version %s, %s%s", self.state.version, state, f": {error}" if error else "")

    def report(self, twin: Twin) -> None:
        members = {name: value for name, value in asdict(self.state).items() if name != "staged"}
        twin.request("reported", json.dumps({"firmware": members}))

    def boot(self) -> None:
        """Activates a staged image if it passes the self-test. Otherwise the old version keeps running."""
        version, self.state.staged = self.state.staged, None
        if version is None:
            return
        image = self.flash / "staged.bin"
        if not self.options.self_test or subprocess.run([self.options.self_test, image], check=False).returncode == 0:
            image.replace(self.flash / "firmware.bin")
            self.state.version = version
        self.set_state("idle")

    def session(self, twin: Twin) -> None:
        """Returns when the device has to reboot, or may sleep."""
        while True:
            twin.changed.clear()
            self.report(twin)
            order = twin.order()
            # A job is tried once. An update that a power failure interrupted starts again.
            is_new = order.get("job") != self.state.job or self.state.state == "downloading"
            if order and is_new and order["version"] != self.state.version:
                self.update(twin, order)
                self.report(twin)
            if self.state.staged or self.options.sleep:
                return
            twin.changed.wait(self.options.report_every)

    def update(self, twin: Twin, order: Json) -> None:
        self.state.job = order.get("job")
        self.set_state("downloading")
        self.report(twin)
        try:
            download(order, self.flash / "staged.bin")
        except UpdateError as error:
            return self.set_state("failed", str(error))
        # The job may have been stopped during the download.
        if twin.order().get("job") != self.state.job:
            self.state.job = None
            return self.set_state("idle")
        self.state.staged = order["version"]
        self.set_state("installing")

    def run(self) -> None:
        while True:
            self.boot()
            try:
                twin = Twin(self.options)
                try:
                    self.session(twin)
                finally:
                    twin.close()
            except OSError as error:
                log.warning("the connection failed: %s", error)
                time.sleep(2)
            if not self.state.staged:
                time.sleep(self.options.sleep)


def download(order: Json, image: Path) -> None:
    """Fetches the image, resumes an interrupted transfer, and verifies the digest."""
    image.write_bytes(b"")
    for attempt in range(DOWNLOAD_ATTEMPTS):
        offset = image.stat().st_size
        request = urllib.request.Request(order["url"], headers={"Range": f"bytes={offset}-"} if offset else {})
        try:
            with (
                urllib.request.urlopen(request, timeout=TIMEOUT_SECS) as response,
                image.open("ab" if response.status == 206 else "wb") as file,
            ):
                while chunk := response.read(65536):
                    file.write(chunk)
            if image.stat().st_size >= order.get("size", 0):
                break
        except urllib.error.HTTPError as error:
            if error.code not in (429, 503):
                raise UpdateError(f"download refused with HTTP {error.code}") from None
        except (OSError, http.client.HTTPException) as error:
            log.warning("the download was interrupted: %s", error)
        time.sleep(2**attempt)
    else:
        raise UpdateError(f"download failed {DOWNLOAD_ATTEMPTS} times")
    with image.open("rb") as staged:
        if hashlib.file_digest(staged, "sha256").hexdigest() != order["sha256"]:
            raise UpdateError("the image has another digest")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("id", help="device id")
    parser.add_argument("--dir", type=Path, required=True, help="where the device keeps its state and images")
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, default=18830, help="default: that of `holdfast dev`")
    parser.add_argument("--ca", help="use TLS, and trust the authority in this file")
    parser.add_argument("--password-file", type=Path, help="contains the output of `holdfast device token ID`")
    parser.add_argument("--version", default="1.0.0", help="factory version")
    parser.add_argument("--self-test", help="command that checks a new image at boot; failure rolls the image back")
    parser.add_argument("--report-every", type=float, default=60, metavar="SECS")
    parser.add_argument("--sleep", type=float, default=0, metavar="SECS", help="disconnect between reports")
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    Device(parser.parse_args()).run()


if __name__ == "__main__":
    main()
