"""Installs Kubernetes, Helm and a container runtime under target/acceptance. No service is started on the host."""

import functools

from . import tools

KUBERNETES_VERSION = "1.34.3"
HELM_VERSION = "3.19"
PROMETHEUS_OPERATOR_VERSION = "v0.85.0"
RUNTIME_PACKAGES = ["containerd", "runc", "containernetworking-plugins", "catatonit", "busybox", "iptables"]


@functools.cache
def kubernetes():
    """The directory with the programs of Kubernetes, etcd and CoreDNS."""
    packages = [f"kubernetes-{part}={KUBERNETES_VERSION}" for part in ("server", "node", "client")]
    return _conda(f"kubernetes-{KUBERNETES_VERSION}", [*packages, "etcd", "coredns"])


@functools.cache
def helm():
    return _conda(f"helm-{HELM_VERSION}", [f"kubernetes-helm={HELM_VERSION}"]) / "helm"


@functools.cache
def runtime():
    """The root under which the container runtime, the network plugins and iptables are unpacked."""
    root = tools._unpack_debian("container-runtime", RUNTIME_PACKAGES)
    libraries = next(root.glob("usr/lib/*-linux-gnu"))
    (root / "wrappers").mkdir(exist_ok=True)
    for name in (f"{family}tables{suffix}" for family in ("ip", "ip6") for suffix in ("", "-save", "-restore")):
        wrapper = root / "wrappers" / name
        variables = f"LD_LIBRARY_PATH={libraries} XTABLES_LIBDIR={libraries}/xtables"
        wrapper.write_text(f'#!/bin/sh\n{variables} exec {root}/usr/sbin/xtables-nft-multi {name} "$@"\n')
        wrapper.chmod(0o755)
    return root


@functools.cache
def service_monitor_crd():
    """The Prometheus Operator's definition of a ServiceMonitor. Go downloads the module, and compiles nothing."""
    module = f"github.com/prometheus-operator/prometheus-operator@{PROMETHEUS_OPERATOR_VERSION}"
    tools._go("mod", "download", module, module=tools.TARGET)
    directory = tools.TARGET / "go/mod" / module / "example/prometheus-operator-crd"
    return directory / "monitoring.coreos.com_servicemonitors.yaml"


def _conda(name, packages):
    return tools.conda(name, *packages) / "bin"
