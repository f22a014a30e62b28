# Functions for the scripts that run Kubernetes. They expect STATE, the directory for all files, and NODES.
set -euo pipefail

SCRIPTS=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
# The control plane's address. Node N has 10.99.0.1N, and its pods have 10.244.N.0/24.
CONTROL_PLANE=10.99.0.1
export KUBECONFIG=$STATE/admin.conf

# Repeats a command until it succeeds.
await() {
  local deadline=$((SECONDS + 300))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "timed out: $*" >&2; return 1; }
    sleep 0.5
  done
}

# start LOG COMMAND...: runs a command in the background.
start() {
  "${@:2}" >"$STATE/log/$1.log" 2>&1 &
}

# init_of MACHINE: prints the PID of a machine's first process, as seen by the process that started the machine.
init_of() {
  pgrep --oldest --parent "$(cat "$STATE/$1.pid")"
}
