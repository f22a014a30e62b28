"""Linux hosts that run systemd, for testing the packages. Each is a container whose root is a temporary overlay of this
machine's. The hosts share a network that has no route outside. Requires root."""

import contextlib
import os
import shlex
import subprocess
import sys
from pathlib import Path

from . import tools
from .process import TIMEOUT, Process, run, wait_for

# Runs in new namespaces. Arguments: an empty directory and the host name. The kernel's settings are read-only, and none
# of this machine's services start. Installing a package does not index its man pages, which is slow.
BOOT = r"""
mount -t tmpfs tmpfs "$1" && cd "$1" && mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root && cd root
mount -t proc proc proc && mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys && mount -t cgroup2 cgroup2 sys/fs/cgroup
for directory in dev run tmp; do mount -t tmpfs -o mode=755 tmpfs $directory; done && chmod 1777 tmp
for device in null zero full random urandom tty; do cp -a /dev/$device dev/; done
mkdir dev/pts && mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts && ln -s pts/ptmx dev/ptmx
rm -rf etc/systemd/system/* usr/lib/systemd/system/*.target.wants usr/lib/systemd/system-generators etc/fstab
rm -rf etc/hostname etc/hosts etc/machine-id root/.config/chancery && echo "$2" >etc/hostname && touch etc/machine-id
rm -f var/lib/man-db/auto-update
mkdir .old && pivot_root . .old && umount --lazy /.old
exec env -i container=acceptance setpriv --bounding-set=-sys_module,-sys_time,-sys_boot,-sys_rawio \
    /usr/lib/systemd/systemd --unit=systemd-journald.service
"""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# Stand in for `ssh [USER@]HOST COMMAND` and its server, without authentication. The hosts' network is private.
SSH = """#!/usr/bin/python3
import getpass, json, socket, sys
user, _, host = sys.argv[1].rpartition("@")
with socket.create_connection((host, 22)).makefile("rw") as stream:
    data = "" if sys.stdin.isatty() else sys.stdin.read()
    print(json.dumps([user or getpass.getuser(), " ".join(sys.argv[2:]), data]), file=stream, flush=True)
    status, output = json.load(stream)
print(output, end="")
sys.exit(status)
"""
SSHD = """
import json, socket, subprocess
server = socket.create_server(("", 22))
while True:
    with server.accept()[0] as client, client.makefile("rw") as stream:
        user, command, data = json.loads(stream.readline())
        done = subprocess.run(["runuser", "-l", user, "-c", command], input=data, capture_output=True, text=True)
        json.dump([done.returncode, done.stdout + done.stderr], stream)
"""
# Arguments: two hosts' process IDs, and a path. `mount --bind` cannot cross mount namespaces.
SHARE = """
import ctypes, os, sys
OPEN_TREE, MOVE_MOUNT, AT_FDCWD, OPEN_TREE_CLONE, MOVE_MOUNT_F_EMPTY_PATH = 428, 429, -100, 1, 4
libc, path = ctypes.CDLL(None), sys.argv[3].encode()
source, target = (os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY) for pid in sys.argv[1:3])
assert libc.setns(source, 0) == 0
tree = libc.syscall(OPEN_TREE, AT_FDCWD, path, OPEN_TREE_CLONE)
assert libc.setns(target, 0) == 0
os.makedirs(path, exist_ok=True)
assert libc.syscall(MOVE_MOUNT, tree, b"", AT_FDCWD, path, MOVE_MOUNT_F_EMPTY_PATH) == 0
"""


class Host:
    """One host. `address` is its IP address."""

    def __init__(self, name, address, directory):
        self.name, self.address, self.directory = name, address, directory
        (directory / name).mkdir()
        self.boot()

    def boot(self):
        """Starts the host with a fresh file system."""
        name, directory = self.name, self.directory
        self._cgroup = _own_cgroup() / f"{directory.name}-{name}"
        self._cgroup.mkdir()
        namespaces = ["--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup", "--fork", "--kill-child"]
        command = ["unshare", *namespaces, "sh", "-ec", BOOT, "boot", directory / name, name]
        enter_cgroup = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', self._cgroup]
        self._process = Process([*enter_cgroup, *command], directory / f"{name}.log", start_new_session=True)
        self.pid = wait_for(f"{name} to boot", self._systemd_pid)
        wait_for(f"systemd on {name}", lambda: self.run("systemctl is-active systemd-journald"))

    def run(self, script, input="", timeout=TIMEOUT):
        """Runs a Bash script as root, and returns its standard output."""
        return run(*self.command(script), input=input, timeout=timeout)

    def command(self, script):
        """The command line that runs a Bash script on this host."""
        enter = ["nsenter", "--target", self.pid, "--all", "--root", "--wdns=/root"]
        return [*map(str, enter), "env", "-i", f"PATH={PATH}", "HOME=/root", "bash", "-eo", "pipefail", "-c", script]

    def enable_ssh(self):
        """Lets `ssh` run commands from and on this host."""
        self.run("install /dev/stdin /usr/local/bin/ssh", input=SSH)
        self.path("/run/sshd.py").write_text(SSHD)
        self.run("systemd-run --quiet /usr/bin/python3 /run/sshd.py")

    def share(self, path, other):
        """Mounts a directory of this host at the same path on another, as NFS would."""
        run(sys.executable, "-c", SHARE, self.pid, other.pid, path)

    def terminal(self, user, script, log):
        """Starts a Bash script as `user` on a pseudoterminal. The process's stdin is the keyboard."""
        shell = shlex.join(["exec", "bash", "-eo", "pipefail", "-c", script])
        login = ["runuser", "-l", user, "-c", shlex.join(["script", "-qefc", shell, "/dev/null"])]
        return Process(self.command(shlex.join(login)), log, stdin=subprocess.PIPE, bufsize=0)

    def path(self, path):
        """The path at which this machine sees a file of the host."""
        return Path(f"/proc/{self.pid}/root{path}")

    def stop(self, log):
        """Saves the journal to `log`, and ends all of the host's processes."""
        with open(log, "ab") as output:
            subprocess.run(self.command("journalctl --no-pager"), stdout=output, stderr=output, timeout=TIMEOUT)
        self._process.kill()
        wait_for(f"the processes of {self.name} to end", self._remove_cgroup)

    def _systemd_pid(self):
        self._process.assert_running()
        parent = self._process.child.pid
        children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
        return next((pid for pid in children if Path(f"/proc/{pid}/comm").read_text() == "systemd\n"), None)

    def _remove_cgroup(self):
        for directory, _, _ in os.walk(self._cgroup, topdown=False):
            os.rmdir(directory)
        return True


@contextlib.contextmanager
def hosts(names, directory):
    """Boots a host for each name, and yields them. The names resolve on every host. Logs go to `directory`."""
    if os.geteuid() != 0:
        raise RuntimeError("this suite starts containers, so it must run as root")
    tools.require("systemctl")
    with contextlib.ExitStack() as stack:
        started = []
        for number, name in enumerate(names, 1):
            host = Host(name, f"192.0.2.{number}", directory)
            stack.callback(host.stop, directory / f"{name}.log")
            started.append(host)
        # The first host has the bridge.
        first = started[0]
        first.run("ip link add eth0 address 02:00:00:00:00:01 type bridge")
        first.run(f"ip address add {first.address}/24 dev eth0 && ip link set eth0 up")
        for host in started[1:]:
            _connect(host, first)
        table = "127.0.0.1 localhost\n" + "".join(f"{host.address} {host.name}\n" for host in started)
        for host in started:
            host.path("/etc/hosts").write_text(table)
        yield started


def replace_host(host, first):
    """Destroys a host other than the first, and boots an empty one with the same name and address."""
    host.stop(host.directory / f"{host.name}.log")
    host.boot()
    _connect(host, first)
    host.path("/etc/hosts").write_text(first.path("/etc/hosts").read_text())


def _connect(host, first):
    # A fixed MAC address keeps the neighbors' ARP entries valid when a host is replaced.
    link, mac = f"veth{host.pid}", f"02:00:00:00:00:{int(host.address.split('.')[-1]):02x}"
    run("nsenter", "--target", first.pid, "--net", "ip", "link", "add", link, "type", "veth",
        "peer", "name", "eth0", "address", mac, "netns", host.pid)
    first.run(f"ip link set {link} master eth0 up")
    host.run(f"ip address add {host.address}/24 dev eth0 && ip link set eth0 up")


def _own_cgroup():
    """This process's directory in the cgroup v2 hierarchy."""
    mount = run("findmnt", "--noheadings", "--first-only", "--types", "cgroup2", "--output", "TARGET").strip()
    path = next(line[3:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::"))
    return Path(mount + path)
