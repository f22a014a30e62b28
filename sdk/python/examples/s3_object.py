"""Streams a file of any size to or from S3. S3 sees only ciphertext, and Chancery only the data key of a large file.

usage: s3_object.py upload|download FILE BUCKET OBJECT

Needs the key `orders`. boto3 reads its own settings, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL.
"""

import contextlib
import os
import shutil
import sys
import tempfile
from pathlib import Path

import boto3

import chancery

client = chancery.Client()
s3 = boto3.client("s3")


def upload(path: Path, bucket: str, name: str) -> None:
    # With its address in the context, one object cannot be substituted for another.
    with path.open("rb") as file:
        s3.upload_fileobj(client.encrypt_stream("orders", file, context={"object": f"{bucket}/{name}"}), bucket, name)


def download(path: Path, bucket: str, name: str) -> None:
    body = s3.get_object(Bucket=bucket, Key=name)["Body"]
    # The object may turn out to be truncated, so the file gets its name only after the last read has succeeded.
    with contextlib.closing(body), tempfile.TemporaryDirectory(dir=path.parent) as directory:
        partial = Path(directory, path.name)
        with partial.open("wb") as file:
            shutil.copyfileobj(client.decrypt_stream(body, context={"object": f"{bucket}/{name}"}), file)
        os.replace(partial, path)


if __name__ == "__main__":
    command, file_name, bucket, name = sys.argv[1:]
    {"upload": upload, "download": download}[command](Path(file_name), bucket, name)
