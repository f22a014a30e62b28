"""Runs nginx as the current user, with all its files in a cluster's directory."""

import grp
import os
import pwd

from . import tools


def start_nginx(cluster, site):
    """Starts nginx with the `server` blocks in the file `site`, and returns its process."""
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = " ".join(f"{kind}_temp_path {cluster.directory}/nginx-temp;" for kind in kinds)
    config = f"""
        user {pwd.getpwuid(os.getuid()).pw_name} {grp.getgrgid(os.getgid()).gr_name};
        daemon off; pid {cluster.directory}/nginx.pid; error_log stderr;
        events {{}}
        http {{ access_log off; {temporary} include {site}; }}
    """
    return cluster.spawn("nginx", [tools.nginx(), "-e", "stderr", "-c", cluster.write("nginx.conf", config)])
