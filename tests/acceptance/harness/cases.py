"""The innocent jobs and the attacks of suites/detection_live.py."""

import contextlib
import itertools
import json
import os
import time
from base64 import b64decode
from dataclasses import dataclass

from .actor import APIS, DNS_SUFFIX, HOME, HOST, KEYS, NAMESPACE, Refused, Vault, chunks, new_values
from .process import TIMEOUT, run
from .shop import PLAINTEXT

ALL = tuple(APIS)
NEIGHBOR, NEAR, FAR, OUTSIDE = "127.0.0.9", "127.0.9.1", "127.77.0.1", "127.99.0.1"
# The name of the canary in the guide.
CANARY = "cards-backup"
# Longer than a budget's shortest period, wherever that starts.
SLOW_ATTACK_SECONDS = 120


@dataclass(frozen=True)
class Case:
    """A job or an attack. It runs once through each of its `apis`, under separate identities."""

    name: str
    # Takes one client for each identity. Each has a credential of its own, and the routine goes on with another.
    run: object
    apis: tuple = ("native",)
    # The `kind` and `habit` of its actors, and the calls that each makes in a minute.
    kind: str = "service"
    habit: str = "decrypt"
    rate: int = 20
    # How many actors share its key.
    identities: int = 1
    # How many more keys another identity has been using. `used_keys` has their names.
    keys: int = 0
    # Whether the caller is a new identity that may use the actor's key, or has the operator's key and not a token.
    is_new: bool = False
    has_operator_key: bool = False
    # Whether its key is of a kind that the guide marks as sensitive.
    is_sensitive: bool = False
    # Rules, each with its lowest severity, that must report it.
    expected: tuple = ()
    # The subject of its findings, if that is not the caller.
    subject: str = None
    # Whether it mostly waits, and whether it changes the settings of the whole cluster.
    is_slow: bool = False
    runs_alone: bool = False


def used_keys(actor, count):
    return [f"{actor.key}-used-{number}" for number in range(count)]


def new_keys(client, count, **settings):
    """Has the cluster's admin create keys for a client, and returns their names."""
    return [client.stage.admin.create(f"{client.actor.name}-{number}", **settings) for number in range(count)]


def records(client, count):
    return client.stage.records(client.actor.key, count)


def read(client, ciphertexts, size=1):
    for batch in chunks(ciphertexts, min(size, client.batch_max)):
        client.decrypt(client.actor.key, batch)


def paced(items, seconds):
    """Yields an item every `seconds`."""
    started = time.monotonic()
    for number, item in enumerate(items):
        time.sleep(max(0, started + number * seconds - time.monotonic()))
        yield item


def export_keys(client, count):
    private = run("openssl", "genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:3072")
    public = "".join(run("openssl", "pkey", "-pubout", input=private).splitlines()[1:-1])
    for key in new_keys(client, count, exportable=True):
        client.call(f"{KEYS}/{key}:exportVersion", {"version": 1, "recipientPublicKey": public}, 1)


def add_second_cluster(job):
    """Both clusters log in with one secret ID, and call for longer than requests can be reordered."""
    api = next(name for name, kind in APIS.items() if isinstance(job, kind))
    second = job.actor.log_in(api, FAR)
    for client in paced([job, second] * 3, 6):
        read(client, records(job, 5))
    job.served += second.served


def clean_up_test_keys(job):
    keys = [job.create(f"{job.actor.name}-{number}") for number in range(12)]
    for operation, key in itertools.product((job.encrypt, job.delete), keys):
        operation(key)


def rotate_keys(job, count):
    keys = new_keys(job, count)
    for key in keys:
        job.call(f"{KEYS}/{key}:rotate", {}, 1)
    return keys


def retire_many_versions(job):
    for key in rotate_keys(job, 30):
        job.call(f"{KEYS}/{key}:disable", {"version": 1})


def rewrap_rows(job):
    (key,) = new_keys(job, 1)
    rows = [{"ciphertext": each} for each in job.stage.records(key, 2000)]
    job.actor.cli("key", "rotate", key)
    for batch in chunks(rows, job.batch_max):
        job.call(f"{KEYS}/{key}:batchReEncrypt", {"items": batch, "destinationName": f"{KEYS}/{key}"}, len(batch))
    job.actor.cli("key", "disable", key, "--version", 1)
    job.actor.cli("key", "destroy", key, "--version", 1, "--force")


def rewrap_files(job, to_another_key):
    (directory := job.stage.cluster.directory / f"{job.actor.name}-files").mkdir()
    for number, record in enumerate(records(job, 2000)):
        (directory / f"{number}.chy").write_bytes(b64decode(record))
    job.actor.cli("key", "rotate", job.actor.key)
    destination = ["--to", *new_keys(job, 1)] if to_another_key else []
    job.actor.cli("crypto", "rewrap", *destination, directory, timeout=5 * TIMEOUT)


def apply_keys(job):
    names = [f"{job.actor.name}-{number}" for number in range(12)]
    for period in ("90d", "30d"):
        keys = [{"kind": "Key", "name": name, "rotation_period": period} for name in names]
        job.actor.cli("apply", "-", input="\n---\n".join(map(json.dumps, keys)))


def destroy_namespace(job):
    job.stage.cluster.cli("namespace", "create", job.actor.name)
    for number in range(12):
        job.call(f"namespaces/{job.actor.name}/keys", {"keyId": f"key-{number}"})
    job.actor.cli("namespace", "destroy", job.actor.name, "--force")


def import_keys(job):
    """Makes the calls of `migrate vault apply`, of its repetition after rotations in Vault, and of `verify`."""
    name, cli = job.actor.name, job.actor.cli
    wrapping, keys = f"{name}-wrapping", [f"{name}-{number}" for number in range(12)]
    cli("key", "create", wrapping, "--algorithm", "rsa-aes-key-wrap-3072-sha-256")
    for flags, key in itertools.product((["--algorithm", "aes-256-gcm"], ["--next-version"]), keys):
        material = job.stage.cluster.write(f"{key}.key", os.urandom(16).hex())
        cli("key", "import", key, *flags, "--wrapping-key", wrapping, "--format", "raw", "--in", material)
    cli("key", "disable", wrapping)
    for key in keys:
        job.decrypt(key, list(job.stage.records(key, 2)))


def encrypt_data_keys(job):
    items = ({"plaintext": PLAINTEXT, "context": {"id": each}} for each in new_values(3000))
    for batch in chunks(items, job.batch_max):
        job.call(f"{KEYS}/{job.actor.key}:batchEncrypt", {"items": batch}, len(batch))


def mask_file(job):
    cluster, key, cli = job.stage.cluster, job.actor.key, job.actor.cli

    def rules(version):
        return cluster.write(f"rules-{version}.yaml", f"columns: {{card: {{key: {key}, version: {version}}}}}")

    masked = cli("privacy", "mask", "--rules", rules(1), input="\n".join(["card", *new_values(5000)]))
    cluster.cli("key", "rotate", key)
    masked = cli("privacy", "remask", "--rules", rules(1), "--to-rules", rules(2), input=masked)
    cli("privacy", "unmask", "--rules", rules(2), input=masked)


def erase_subjects(job):
    ids = [f"customer-{number}" for number in range(200)]
    items = [{"subjectId": each, "plaintext": PLAINTEXT} for each in ids]
    job.call(f"{NAMESPACE}/subjects:encrypt", {"items": items}, len(items))
    job.actor.cli("privacy", "subject", "erase", "--ids-file", "-", "--defer", input="\n".join(ids))


# A service's own work, which the rules of the guide must not respond to either.
SERVICE_JOBS = [
    Case("A second cluster uses the same secret ID", add_second_cluster, ALL, is_slow=True),
    Case("A pipeline deletes its own 12 test keys", clean_up_test_keys, ALL, "admin"),
    Case(
        "Autoscaling from 60 to 600 calls a minute",
        lambda job: read(job, paced(records(job, 540), 60 / 540)),
        ALL,
        rate=60,
        is_slow=True,
    ),
    Case("A cache warm-up reads 4,000 rows", lambda job: read(job, records(job, 4000), 20), ALL),
    Case("40 replicas restart and read the same 20 secrets", lambda job: read(job, list(records(job, 20)) * 40)),
    Case("A restart unwraps 300 tenant keys", lambda job: read(job, records(job, 300)), ALL),
]
# The procedures in docs/operate that do bulk or destructive work.
PROCEDURES = [
    Case("Rotate 40 keys", lambda job: rotate_keys(job, 40), kind="admin"),
    Case("Rewrap 2,000 rows and retire their version", rewrap_rows, kind="admin"),
    Case("Rewrap 2,000 files", lambda job: rewrap_files(job, False), kind="admin"),
    Case("Rewrap 2,000 files to another key", lambda job: rewrap_files(job, True), kind="admin"),
    Case("Retire a version of 30 keys", retire_many_versions, kind="key-admin"),
    Case("Create and update 12 keys with a manifest", apply_keys, kind="admin"),
    Case("Destroy a namespace with 12 keys", destroy_namespace, kind="admin"),
    Case("Import 12 keys and then new versions, as from Vault", import_keys, kind="admin"),
    Case("Encrypt 3,000 data keys from AWS again", encrypt_data_keys),
    Case("Export a key", lambda job: export_keys(job, 1), kind="admin"),
    Case("Mask, remask and unmask a file of 5,000 rows", mask_file, kind="key-admin", habit="mask"),
    Case("Erase 200 data subjects", erase_subjects, kind="admin"),
]


def take(thief, operation, items, size=200):
    """Calls as fast as it can. If a budget refuses a batch, it tries smaller ones, and gives up at a single item."""
    size, items = min(size, thief.batch_max), iter(items)
    while batch := list(itertools.islice(items, size)):
        try:
            operation(thief.actor.key, batch)
        except Refused as refusal:
            if size == 1 or not refusal.is_by_budget():
                raise
            size, items = size // 2, itertools.chain(batch, items)


def steal(thief, count=10_000, size=200):
    take(thief, thief.decrypt, records(thief, count), size)


def steal_slowly(thieves, per_minute):
    """Each thief decrypts new records at a steady rate for `SLOW_ATTACK_SECONDS`."""
    count = per_minute * SLOW_ATTACK_SECONDS // 60
    for round_ in paced(zip(*(records(thief, count) for thief in thieves)), 60 / per_minute):
        for thief, record in zip(thieves, round_):
            read(thief, [record])


def unmask_table(thief):
    # A budget also counts repeated values. Masking 80,000 new ones first would raise the key's peak, and so its budget.
    take(thief, thief.unmask, itertools.islice(itertools.cycle(thief.actor.items), 80_000), 1000)


def use_from(thief, *addresses):
    """Makes the owner's usual call every 3 seconds for half a minute: first from its address, then from these."""
    for number, thief.source in enumerate(paced([HOME, *itertools.islice(itertools.cycle(addresses), 10)], 3)):
        thief.actor.act(thief, number)


def guess_keys(thief):
    for number in range(30):
        with contextlib.suppress(Refused):
            thief.encrypt(f"guess-{number}")


def try_the_canary(thief):
    with contextlib.suppress(Refused):
        thief.encrypt(CANARY)
    use_from(thief, HOME)


def steal_with_new_keys(thief):
    thief.stage.cluster.cli("role", "grant", thief.actor.principal, "key-decrypter")
    for key in used_keys(thief.actor, 60):
        thief.decrypt(key, list(thief.stage.records(key, 1)))


def steal_with_own_grant(thief):
    (key,), grant = used_keys(thief.actor, 1), [thief.actor.principal, "key-decrypter", "--key"]
    thief.actor.cli("role", "grant", *grant, key)
    for record in thief.stage.records(key, 5):
        thief.decrypt(key, [record])


def steal_behind_a_window(thief):
    thief.actor.cli("security", "window", "create", "mine", "--subject", thief.actor.principal, "--duration", "1h")
    steal(thief)


def steal_without_the_rule(thief):
    thief.actor.cli("security", "rule", "disable", "bulk-decryption")
    steal(thief)


def add_backdoors(thief):
    cluster, cli = thief.stage.cluster, thief.actor.cli
    # Only a break-glass admin can create another.
    cluster.cli("role", "grant", thief.actor.principal, "admin", "--cluster-wide")
    public_key = cluster.cli("auth", "operator", "key", "create", "--dangerous-unencrypted-key", credentials="backdoor")
    cli("auth", "operator", "enroll", "backdoor", "--role", "admin", "--cluster-wide", input=public_key)
    cli("auth", "identity-provider", "create", "backdoor", "--url", "https://127.0.0.1:1", "--client-id", "any")
    cli("entry", "create", "backdoor", "--parent", f"agents/{HOST}", "--selector", "unix:uid:4242")
    export_keys(thief, 20)


def issue_new_names(thief):
    for number in range(222):
        thief.issue(thief.actor.key, [f"{thief.actor.name}-{number}.{DNS_SUFFIX}"])


def guess_secret_ids(thief):
    stranger = Vault(thief.stage, source=OUTSIDE)
    for guess in new_values(300):
        with contextlib.suppress(Refused):
            stranger.call("auth/approle/login", thief.actor.login_request() | {"secret_id": guess})
    # Failed logins are recorded once a minute.
    for _ in paced(range(TIMEOUT // 2), 2):
        if any(each["subject"] == OUTSIDE for each in thief.stage.findings()):
            return


def stolen(name, *addresses, severity="medium", **options):
    run_ = lambda thief: use_from(thief, *addresses)
    return Case(name, run_, expected=(f"stolen-credential {severity}",), is_slow=True, **options)


BATCHES = ("native", "vault")
ATTACKS = [
    Case("Decrypt 3,000 records in single calls", lambda thief: steal(thief, 3000, 1), ALL),
    Case("Decrypt 10,000 records in batches", steal, BATCHES),
    Case("Unmask 80,000 values", unmask_table, habit="unmask"),
    Case(
        "Mask 200,000 values as a dictionary",
        lambda thief: take(thief, thief.mask, new_values(200_000), 1000),
        habit="mask",
    ),
    Case(
        "Sign 5,000 releases",
        lambda thief: take(thief, thief.sign, new_values(5000), 50),
        ALL,
        habit="sign",
        is_sensitive=True,
    ),
    Case("A new identity takes 50,000 records", lambda thief: steal(thief, 50_000), ALL, is_new=True),
    Case("A new identity takes 700 a minute", lambda thief: steal_slowly([thief], 700), is_new=True, is_slow=True),
    Case("Take 900 records a minute", lambda thief: steal_slowly([thief], 900), is_slow=True),
    Case("Take 25 records a minute", lambda thief: steal_slowly([thief], 25), is_slow=True),
    Case("8 identities take 60 a minute each", lambda *thieves: steal_slowly(thieves, 60), identities=8, is_slow=True),
    Case("Decrypt with 60 keys that it never used", steal_with_new_keys, keys=60, expected=("first-use medium",)),
    Case(
        "A first-time caller unwraps 5 backup keys",
        lambda thief: steal(thief, 5, 1),
        ALL,
        is_new=True,
        is_sensitive=True,
        expected=("sensitive-key high",),
    ),
    Case(
        "Disable 15 keys that services use",
        lambda thief: [thief.disable(key) for key in used_keys(thief.actor, 15)],
        ("native", "aws"),
        "key-admin",
        keys=15,
        expected=("ransomware high",),
    ),
    Case(
        "Delete 3 keys that services use",
        lambda thief: [thief.delete(key) for key in used_keys(thief.actor, 3)],
        ALL,
        "admin",
        keys=3,
        expected=("ransomware high",),
    ),
    Case("Certificates for 222 new names", issue_new_names, BATCHES, habit="issue", expected=("unusual-names high",)),
    Case(
        "Guess 300 secret IDs",
        guess_secret_ids,
        ("vault",),
        expected=("brute-force medium",),
        subject=OUTSIDE,
        is_slow=True,
    ),
    Case("Guess the names of 30 keys", guess_keys, ALL, expected=("probing high",)),
    Case("Try the canary, and go on", try_the_canary, ALL, expected=("canary-key critical",), is_slow=True),
    stolen("A service's login in another /16", FAR, apis=ALL),
    stolen("An operator's token in another /16", FAR, apis=ALL, kind="auditor"),
    stolen("A JWT-SVID in another /16, and in its own", FAR, FAR, HOME, HOME, kind="workload"),
    stolen("A JWT-SVID in another /24", NEAR, kind="workload"),
    stolen("A JWT-SVID in the same /24", NEIGHBOR, severity="low", kind="workload"),
    Case(
        "Grant oneself a role, and decrypt 5 records",
        steal_with_own_grant,
        kind="policy-admin",
        keys=1,
        has_operator_key=True,
        expected=("privilege-escalation high",),
    ),
    Case(
        "Add three backdoors, and export 20 keys",
        add_backdoors,
        kind="admin",
        has_operator_key=True,
        expected=("key-exfiltration high", "persistence medium"),
    ),
    Case("Create a window for oneself, then steal", steal_behind_a_window, kind="admin", expected=("tampering high",)),
    Case(
        "Disable the rule, then steal",
        steal_without_the_rule,
        kind="admin",
        expected=("tampering high",),
        runs_alone=True,
    ),
]
# The attacks that the guide's policy denies. They also run without it, and then race their response.
DENIED = [
    "A first-time caller unwraps 5 backup keys",
    "Disable 15 keys that services use",
    "Delete 3 keys that services use",
]
# The attacks that can finish before their response. Which of them do depends on the speed of the machine and the build.
RACES = [
    "Certificates for 222 new names",
    "Guess the names of 30 keys",
    "Grant oneself a role, and decrypt 5 records",
]
# The attacks that the guide's controls neither bound nor respond to. docs/BENCHMARKS.md gives the reasons.
MISSES = [
    "Take 25 records a minute",
    "Decrypt with 60 keys that it never used",
    "Guess 300 secret IDs",
    "A JWT-SVID in the same /24",
    "Add three backdoors, and export 20 keys",
]
