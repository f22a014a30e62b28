"""Writes tar archives whose bytes depend only on their contents."""

import gzip
import io
import os
import tarfile

# https://reproducible-builds.org/specs/source-date-epoch/
TIMESTAMP = int(os.environ.get("SOURCE_DATE_EPOCH", "0"))


def tar(files):
    """Returns a tar archive of `files`, which maps relative paths to (mode, content). Adds the parent directories."""
    directories = {path[:end] for path in files for end, character in enumerate(path) if character == "/"}
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w", format=tarfile.GNU_FORMAT) as archive:
        for path in sorted(directories | files.keys()):
            member = tarfile.TarInfo(path)
            member.mtime = TIMESTAMP
            if path in directories:
                member.type, member.mode = tarfile.DIRTYPE, 0o755
                archive.addfile(member)
            else:
                member.mode, content = files[path]
                member.size = len(content)
                archive.addfile(member, io.BytesIO(content))
    return output.getvalue()


def compress(content, level=9):
    """Compresses with gzip, without a timestamp."""
    return gzip.compress(content, level, mtime=0)
