"""Runs the commands of docs/operate/pki.md, and checks the result with real servers. Part of the `pki` suite."""

import os
import pwd
import re
import shlex
import shutil
import signal
import ssl
import textwrap

from harness import tools
from harness.acme import start_load_balancer
from harness.cluster import DAY, ClusterCase
from harness.nginx import start_nginx
from harness.pki import validity, x509
from harness.postgresql import PostgreSQL
from harness.process import TIMEOUT, CommandFailed, free_port, run, step, wait_for

HOST = "www.pay.example.org"
GUIDE = (tools.REPOSITORY / "docs/operate/pki.md").read_text()


class Guide(ClusterCase):
    @classmethod
    def prepare(cls):
        for tool in (tools.nginx, tools.haproxy):
            tool()
        cls.cluster.form()
        cls.cluster.add_history()
        cls.cluster.add_operator("alice", "key-user")
        cls.work = cls.cluster.directory / "work"
        (cls.work / "bin").mkdir(parents=True)
        (cls.work / "bin/chancery").symlink_to(tools.chancery())
        cls.listeners = {node: f"127.0.0.1:{free_port()}" for node in cls.cluster.nodes}
        cls.url = f"http://127.0.0.1:{start_load_balancer(cls.cluster, cls.listeners.values())}"
        cls.address = f"127.0.0.1:{free_port()}"

    def test_nginx_is_accepted_until_its_certificate_is_revoked(self):
        cluster, certificate = self.cluster, self.work / "tls/cert.pem"
        self.follow("Create an issuer")
        self.follow("Let a namespace request certificates")
        self.follow("Issue a certificate for nginx", credentials="alice")
        self.assertRegex(x509(certificate, "-text"), r"rsaEncryption\s+Public-Key: \(2048 bit\)")
        start, end = validity(certificate)
        self.assertEqual(end - start + 1, 90 * DAY)
        self.assertEqual((self.work / "tls/key.pem").stat().st_mode & 0o777, 0o600)
        site = blocks("Issue a certificate for nginx", "nginx")[0][0].replace("443", self.address)
        nginx = start_nginx(cluster, cluster.write("site.conf", site.replace("/etc/nginx", str(self.work))))

        for node, address in self.listeners.items():
            node.config = blocks("Publish CRLs", "toml")[0][0].replace("0.0.0.0:8080", address)
            node.restart()
        self.follow("Publish CRLs")

        step("the client accepts nginx, with the CRL from the certificate's URL and from every node")
        self.assertIn(f"URI:{self.url}/pki/corp/1.crl", x509(certificate, "-ext", "crlDistributionPoints"))
        wait_for("nginx", self.connect)
        for options in self.crl_sources():
            self.connect("-crl_check", *options)
        self.assertRaisesRegex(CommandFailed, "unable to get certificate CRL", self.connect, "-crl_check")
        issuer_url = x509(certificate, "-ext", "authorityInfoAccess").split("CA Issuers - URI:")[1]
        self.assertEqual(self.download(issuer_url).read_bytes(), der(self.work / "corp.pem"))
        for address in self.listeners.values():
            self.assertRaisesRegex(CommandFailed, "error: 404", self.download, f"http://{address}/v1/whoami")

        self.follow("Find certificates that expire soon", credentials="alice")
        listing = ["ca", "certificate", "list", "--namespace", "pay", "--expires-within"]
        self.assertEqual(cluster.json(*listing, "30d"), [])
        requesters = sorted(row["requester"] for row in cluster.json(*listing, "91d"))
        self.assertEqual(requesters, ["operators/alice", "operators/root"])

        with self.assertRaisesRegex(CommandFailed, "exited with 4:"):
            self.follow("Revoke a certificate", credentials="alice")
        self.follow("Revoke a certificate")
        step("the client rejects nginx at once, with each of the CRLs")
        for options in self.crl_sources():
            self.assertRaisesRegex(CommandFailed, "certificate revoked", self.connect, "-crl_check", *options)

        step("renew the issuer and the certificate, and reload nginx")
        renew, import_chain = blocks("Renew the issuer", "sh")
        for block in (renew, blocks("Create an issuer", "sh")[2], import_chain):
            self.run_block(*block)
        self.assertRaisesRegex(CommandFailed, "certificate revoked", self.connect, "-crl_check", "-crl_download")
        issue, output = blocks("Issue a certificate for nginx", "sh")[0]
        self.assertRaisesRegex(CommandFailed, "already exists", self.run_block, issue, output, "alice")
        revoke = "`chancery ca certificate revoke … --reason superseded --namespace pay`\n"
        self.run_block(f"{issue.strip()} --replace-key", revoke + output, "alice")
        self.assertIn("/pki/corp/2.crl", x509(certificate, "-ext", "crlDistributionPoints"))
        nginx.child.send_signal(signal.SIGHUP)
        wait_for("the new certificate", lambda: self.connect("-crl_check", "-crl_download"))

    def follow(self, section, credentials="root"):
        step(f"{section}, as {credentials}")
        for script, output in blocks(section, "sh"):
            self.run_block(script, output, credentials)

    def run_block(self, script, expected, credentials="root"):
        """Runs a block of commands, and compares its output with the guide's."""
        env = self.cluster.cli_environment(credentials) | {"PATH": f"{self.work}/bin:{os.environ['PATH']}"}
        env["no_proxy"] = "*"
        script = "exec 2>&1\n" + script.replace("http://pki.example.org", self.url)
        command = ["bash", "-e", "-o", "pipefail", "-c", script]
        if re.search("^error", expected, re.MULTILINE):
            with self.assertRaises(CommandFailed) as caught:
                run(*command, env=env, cwd=self.work)
            output = caught.exception.done.stdout
        else:
            output = run(*command, env=env, cwd=self.work)
        if expected:
            self.assertIn(without_serials_and_dates(expected), without_serials_and_dates(output))

    def connect(self, *options):
        """Completes a TLS handshake with nginx, as a client that trusts only the company's root."""
        trust = ["-CAfile", self.work / "root.pem", "-no-CApath", "-no-CAstore", "-x509_strict"]
        checks = ["-verify_return_error", "-verify_hostname", HOST, "-servername", HOST]
        output = run("openssl", "s_client", "-connect", self.address, *trust, *checks, *options, env={"no_proxy": "*"})
        self.assertIn("Verification: OK", output)
        return True

    def crl_sources(self):
        """Yields the client's options for the distribution point, and then for both ports of every node."""
        yield ["-crl_download"]
        for node, address in self.listeners.items():
            yield ["-CRLform", "DER", "-CRL", self.download(f"http://{address}/pki/corp/1.crl")]
            yield ["-CRL", self.download(f"https://{node.address}/pki/corp/crls.pem")]

    def download(self, url):
        path, ca_file = self.work / "download", self.cluster.write("api-ca.pem", self.cluster.cli("ca", "root"))
        run("curl", "--silent", "--show-error", "--fail", "--noproxy", "*", "--cacert", ca_file, "--output", path, url)
        return path


class PostgreSQLGuide(ClusterCase):
    """Replaces the guide's paths, port and Unix users, so that it needs no root and leaves the host unchanged."""

    SECTION = "Get a certificate for PostgreSQL"

    @classmethod
    def prepare(cls):
        cls.cluster.init()
        cls.database = PostgreSQL(cls.cluster)
        cls.database.start_without_tls()
        cls.env = cls.cluster.cli_environment() | cls.database.environment()
        work, server = cls.cluster.directory, pwd.getpwuid(cls.database.uid).pw_name
        client = pwd.getpwuid(os.geteuid()).pw_name
        cls.replacements = {
            "/etc/ssl": f"{work}/ssl",
            "/run/chancery/": f"{work}/run-",
            "/var/lib/postgresql/15/main": str(cls.env["PGHOST"]),
            ":5432 ": f":{cls.env['PGPORT']} ",
            "-o postgres": f"-o {server}",
            "user:postgres": f"user:{server}",
            "user:reports": f"user:{client}",
            'user = "postgres"': f'user = "{server}"',
            'user = "reports"': f'user = "{client}"',
            "runuser -l postgres -c psql": "psql -X -U postgres -v ON_ERROR_STOP=1",
            "runuser -u reports -- psql": "psql -X -U reports",
        }
        if server == client:
            # Without root, both workloads have the same user, so each program must name its identity.
            for name in ("postgresql", "reports"):
                cls.replacements[f'run-{name}"'] = f'run-{name}"\nspiffe_id = "spiffe://example.org/ns/default/{name}"'

    def test_from_the_first_certificate_to_a_login(self):
        cluster, identity = self.cluster, self.cluster.directory / "run-postgresql/identity.pem"
        *by_hand, check, register, switch, revoke, register_client, trust, log_in = self.blocks("sh")
        (server_program, _), (client_program, _) = self.blocks("toml")
        step("issue a certificate by hand")
        for block in by_hand:
            self.run_block(*block)
        wait_for("TLS", lambda: self.run_block(*check))

        step("have the agent deliver the certificate")
        cluster.add_agent("db-1", config="\n")
        self.run_block(*register)
        self.restart_agent(server_program)
        wait_for("the server's file", identity.exists)
        self.run_block(*switch)
        wait_for("the agent's certificate", lambda: self.database.certificate() in identity.read_text())
        self.run_block(*check)
        expiring = cluster.json("ca", "certificate", "list", "--expires-within", "30d", "--filter", "renewed = false")
        self.assertEqual(len(expiring), 1, "the older certificate does not renew the agent's")
        self.run_block(*revoke)

        step("the drop-in's command waits until the agent has filled an empty /run, and the agent reloads PostgreSQL")
        variables = register[0].partition("chancery entry")[0]
        self.run_block(variables + register_client[0], "")
        cluster.agents["db-1"].stop()
        shutil.rmtree(identity.parent)
        waiting = cluster.spawn("wait", shlex.split(re.search("ExecStartPre=(.*)", self.blocks("ini")[0][0])[1]))
        self.restart_agent(server_program + client_program)
        self.assertEqual((waiting.child.wait(TIMEOUT), identity.exists()), (0, True))
        wait_for("the next certificate", lambda: self.database.certificate() in identity.read_text())

        step("log in with a certificate")
        rules = self.env["PGHOST"] / "pg_hba.conf"
        rules.write_text(re.search("hostssl .*\n", GUIDE)[0] + rules.read_text())
        self.run_block(*trust)
        wait_for("the login", lambda: self.run_block(*log_in))

    def blocks(self, language):
        found = blocks(self.SECTION, language)
        for old, new in self.replacements.items():
            found = [(code.replace(old, new), output) for code, output in found]
        return found

    def run_block(self, script, expected):
        script = f'exec 2>&1\nchancery() {{ "{tools.chancery()}" "$@"; }}\n{script}'
        output = run("bash", "-e", "-o", "pipefail", "-c", script, env=self.env, cwd=self.cluster.directory)
        self.assertIn(expected, without_serials_and_dates(output))
        return True

    def restart_agent(self, config):
        cluster, agent = self.cluster, self.cluster.agents["db-1"]
        agent.stop()
        cluster.write("db-1.toml", config)
        cluster.agents["db-1"] = cluster.spawn("db-1", agent.child.args, env=cluster.env)


def blocks(section, language):
    """The code blocks of a section in one language, each with the output that follows it or an empty string."""
    text = GUIDE.split(f"\n## {section}\n")[1].split("\n## ")[0]
    found = re.findall(rf"```{language}\n(.*?) *```(?:\s*```text\n(.*?) *```)?", text, re.DOTALL)
    assert found, f"`{section}` has no {language} block"
    return [(textwrap.dedent(code), textwrap.dedent(output)) for code, output in found]


def without_serials_and_dates(text):
    return re.sub(r"\b[0-9a-f]{40}\b|\d{4}-\d\d-\d\d(T\d\d:\d\dZ)?", "…", text)


def der(path):
    return ssl.PEM_cert_to_DER_cert(path.read_text())
