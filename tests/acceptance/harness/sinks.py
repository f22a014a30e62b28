"""Receivers for audit sinks. Each one appends the events that it receives to a file, one per line."""

import json
import os
import socket
from base64 import b64encode

from . import tools
from .process import free_port, run, wait_for


class Sink:
    """A file sink, and the base of the network sinks."""

    name = "file"

    def __init__(self, cluster):
        self.output = cluster.directory / f"{self.name}-events.jsonl"

    def config(self):
        """The sink's table in the nodes' configuration file."""
        settings = {"name": self.name, "type": self.name} | self._settings()
        return "[[audit.sinks]]\n" + "".join(f'{key} = "{value}"\n' for key, value in settings.items())

    def events(self):
        """The events received so far, without lines that a crash has cut short."""
        lines = self.output.read_text().splitlines() if self.output.exists() else []
        return [event for event in map(_parse, lines) if event]

    def _settings(self):
        return {"path": self.output}


class NetworkSink(Sink):
    def __init__(self, cluster):
        super().__init__(cluster)
        self.process = None
        self._cluster = cluster
        self._port = free_port()

    def _start(self, command, **options):
        self.process = self._cluster.spawn(self.name, command, **options)
        wait_for(self.name, lambda: self.process.assert_running() or self._is_listening())

    def _is_listening(self):
        with socket.create_connection(("127.0.0.1", self._port)):
            return True


class OtlpReceiver(NetworkSink):
    """The OpenTelemetry Collector's OTLP/HTTP receiver."""

    name = "otlp"

    def start(self):
        self._start([tools.audit_client("otlp"), f"127.0.0.1:{self._port}", self.output])

    def url(self):
        return f"http://127.0.0.1:{self._port}"

    def _settings(self):
        return {"endpoint": f"{self.url()}/v1/logs"}


class Rsyslog(NetworkSink):
    """rsyslog, accepting only RFC 5424 messages over TLS. The file `hosts` gets the host name of each."""

    name = "syslog"

    def __init__(self, cluster, **settings):
        super().__init__(cluster)
        self.hosts, self._extra_settings = cluster.directory / "syslog-hosts", settings
        counts_octets = "off" if settings.get("framing") == "newline" else "on"
        self._directory = cluster.directory / "rsyslog"
        self._directory.mkdir()
        request = [tools.require("openssl"), "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "group:P-256"]
        run(*request, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.pem", cwd=self._directory)
        server = ["-subj", "/CN=rsyslog", "-CA", "ca.pem", "-CAkey", "ca.key", "-keyout", "tls.key", "-out", "tls.pem"]
        extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
        run(*request, *server, *extensions, cwd=self._directory)
        (self._directory / "rsyslog.conf").write_text(
            f"""
            global(
                maxMessageSize="128k"
                defaultNetstreamDriverCAFile="{self._directory}/ca.pem"
                defaultNetstreamDriverCertFile="{self._directory}/tls.pem"
                defaultNetstreamDriverKeyFile="{self._directory}/tls.key"
            )
            module(load="imtcp" streamDriver.name="ossl" streamDriver.mode="1" streamDriver.authMode="anon")
            template(name="message" type="string" string="%msg%\\n")
            template(name="host" type="string" string="%hostname%\\n")
            ruleset(name="audit" parser="rsyslog.rfc5424") {{
                action(type="omfile" file="{self.output}" template="message")
                action(type="omfile" file="{self.hosts}" template="host")
            }}
            input(type="imtcp" address="127.0.0.1" port="{self._port}" ruleset="audit"
                  supportOctetCountedFraming="{counts_octets}")
            *.* action(type="omfile" file="{self._directory}/own.log")
            """
        )

    def start(self):
        root = tools.rsyslog()
        modules = next(root.glob("usr/lib/*/rsyslog"))
        files = ["-f", self._directory / "rsyslog.conf", "-i", "NONE", "-M", modules]
        self._start([root / "usr/sbin/rsyslogd", "-n", *files], env={"LD_LIBRARY_PATH": modules.parent})

    def _settings(self):
        return {"address": f"127.0.0.1:{self._port}", "ca_file": self._directory / "ca.pem"} | self._extra_settings


class WebhookReceiver(NetworkSink):
    """The Standard Webhooks library. Its events also have the fields `verifies` and `altered_verifies`."""

    name = "webhook"

    def __init__(self, cluster):
        super().__init__(cluster)
        self._secret = cluster.write("webhook-secret", f"whsec_{b64encode(os.urandom(32)).decode()}\n")
        self._secret.chmod(0o600)

    def start(self):
        self._start([*tools.detection_client("webhook"), self._port, self._secret, self.output])

    def _settings(self):
        return {"endpoint": f"http://127.0.0.1:{self._port}/", "secret_file": self._secret}


def _parse(line):
    try:
        return json.loads(line)
    except json.JSONDecodeError:
        return None
