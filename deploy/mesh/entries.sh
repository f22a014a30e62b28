#!/bin/sh
# Registers the workloads of the example. Each runs on its own host, whose agent has the same name as the workload.
# Usage: entries.sh ENVOY_UID NGINX_UID FRONTEND_UID
set -eu

register() {
    name=$1 uid=$2
    shift 2
    chancery entry create "$name" --namespace shop --parent "agents/$name" --selector "unix:uid:$uid" "$@"
}

# With --mesh, a process that matches the entry may ask about traffic to the entry's SPIFFE ID.
register gateway "$1" --mesh enforce
register orders "$1" --mesh enforce
register inventory "$1" --mesh enforce
register reports "$2" --mesh enforce
# A client needs only an identity.
register frontend "$3"
