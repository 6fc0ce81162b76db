"""A mock Kafka broker with one topic that serves a producer and reproduces real limits and failures."""

import base64
import hashlib
import hmac
import io
import socketserver
import struct
import threading
from typing import Any

PRODUCE, METADATA, SASL_HANDSHAKE, SASL_AUTHENTICATE = 0, 3, 17, 36
USER, PASSWORD, SALT = "holdfast", "lake-password", b"pepper"


def text(value: str) -> bytes:
    """Encodes a Kafka STRING."""
    return struct.pack(">h", len(value)) + value.encode()


def array(items: list[bytes]) -> bytes:
    """Encodes a Kafka ARRAY."""
    return struct.pack(">i", len(items)) + b"".join(items)


class Decoder(io.BytesIO):
    """Reads Kafka's primitive types."""

    def integer(self, size: int) -> int:
        """Reads a signed big-endian integer."""
        return int.from_bytes(self.read(size), "big", signed=True)

    def sized(self, size: int) -> bytes:
        """Reads bytes with a length prefix of the given size."""
        return self.read(max(self.integer(size), 0))

    def varint(self) -> int:
        """Reads a zigzag-encoded varint."""
        value = 0
        for shift in range(0, 70, 7):
            byte = self.read(1)[0]
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                break
        return (value >> 1) ^ -(value & 1)


class MockKafka(socketserver.ThreadingTCPServer):
    """The mock broker. Tests change its attributes while it runs."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Session)
        self.port = self.server_address[1]
        self.partitions = 2
        # A larger request closes the connection.
        self.request_bytes_max = 1_046_528
        self.request_sizes: list[int] = []
        # Error codes for the next produce requests; the last one repeats.
        self.errors = [0]
        self.mechanism = ""
        self.forges_signature = False
        self.records: list[tuple[int, str, bytes]] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Session(socketserver.StreamRequestHandler):
    """One connection."""

    server: Any
    transcript = ""
    is_authenticated = False

    def handle(self) -> None:
        """Responds to requests in order."""
        while size := int.from_bytes(self.rfile.read(4), "big"):
            self.server.request_sizes.append(size)
            if size > self.server.request_bytes_max:
                return
            request = Decoder(self.rfile.read(size))
            api, _, correlation, _ = request.integer(2), request.integer(2), request.read(4), request.sized(2)
            if api in (PRODUCE, METADATA) and self.server.mechanism and not self.is_authenticated:
                return
            answers = {
                PRODUCE: self.produce,
                METADATA: self.metadata,
                SASL_HANDSHAKE: self.handshake,
                SASL_AUTHENTICATE: self.authenticate,
            }
            answer = correlation + answers[api](request)
            self.wfile.write(struct.pack(">i", len(answer)) + answer)

    def handshake(self, request: Decoder) -> bytes:
        """Handles SaslHandshake version 1."""
        is_offered = request.sized(2).decode() == self.server.mechanism
        return struct.pack(">h", 0 if is_offered else 33) + array([text(self.server.mechanism)])

    def authenticate(self, request: Decoder) -> bytes:
        """Handles SaslAuthenticate version 0, as a SCRAM server (RFC 5802)."""
        message, algorithm = request.sized(4).decode(), "sha" + self.server.mechanism[-3:]
        if not self.transcript:
            bare = message.removeprefix("n,,")
            assert bare.startswith(f"n={USER},r="), message
            reply = f"r={bare.split(',r=')[1]}broker,s={base64.b64encode(SALT).decode()},i=4096"
            self.transcript = f"{bare},{reply}"
        else:
            without_proof, proof = message.split(",p=")
            signed = f"{self.transcript},{without_proof}".encode()
            salted = hashlib.pbkdf2_hmac(algorithm, PASSWORD.encode(), SALT, 4096)
            key = hmac.digest(salted, b"Client Key", algorithm)
            signature = hmac.digest(hashlib.new(algorithm, key).digest(), signed, algorithm)
            if base64.b64decode(proof) != bytes(a ^ b for a, b in zip(key, signature, strict=True)):
                return struct.pack(">hhi", 58, -1, 0)
            self.is_authenticated = True
            server_key = b"?" if self.server.forges_signature else hmac.digest(salted, b"Server Key", algorithm)
            reply = "v=" + base64.b64encode(hmac.digest(server_key, signed, algorithm)).decode()
        return struct.pack(">hhi", 0, -1, len(reply)) + reply.encode()

    def metadata(self, _: Decoder) -> bytes:
        """Handles Metadata version 4."""
        broker = struct.pack(">i", 1) + text("127.0.0.1") + struct.pack(">ih", self.server.port, -1)
        partitions = [struct.pack(">hiiii", 0, number, 1, 0, 0) for number in range(self.server.partitions)]
        topic = bytes(2) + text("fleet") + bytes(1) + array(partitions)
        return bytes(4) + array([broker]) + text("mock") + struct.pack(">i", 1) + array([topic])

    def produce(self, request: Decoder) -> bytes:
        """Handles Produce version 3."""
        _ = request.sized(2), request.read(10), request.sized(2)
        errors = self.server.errors
        error, results = errors.pop(0) if len(errors) > 1 else errors[0], []
        for _partition in range(request.integer(4)):
            partition, batch = request.integer(4), Decoder(request.sized(4))
            batch.seek(57)
            for _record in range(0 if error else batch.integer(4)):
                record = Decoder(batch.read(batch.varint()))
                _header = record.read(1), record.varint(), record.varint()
                key = record.read(record.varint()).decode()
                self.server.records.append((partition, key, record.read(record.varint())))
            results.append(struct.pack(">ihqq", partition, error, 0, -1))
        return array([text("fleet") + array(results)]) + bytes(4)
